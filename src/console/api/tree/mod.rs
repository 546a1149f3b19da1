//! The API of the Tree page.
//!
//! Reads use a frozen copy of the tree. A path reaches an inode only through [`view::View`], which
//! applies the rule for viewers. Each change has a preview, which the user confirms.

mod content;
mod edit;
mod entry;
mod history;
mod list;
mod pattern;
mod search;
mod stat;
mod undo;
mod view;

use crate::console::route::Route;

pub(super) const ROUTES: &[Route] = &[
    Route::read("tree/list", list::list),
    Route::read("tree/stat", stat::stat),
    Route::read("tree/content", content::content),
    Route::download("tree/download", content::download),
    Route::slow("tree/search", search::search),
    Route::slow("tree/history", history::history),
    Route::change("tree/edit/preview", edit::preview),
    Route::change("tree/edit", edit::edit),
    Route::change("tree/undo/preview", undo::preview),
    Route::change("tree/undo", undo::undo),
];
