//! The API of the Tree page.
//!
//! Small reads use the live tree, and others a frozen copy. A path reaches an inode only through
//! [`view::View`], which applies the rule for viewers. An edit or undo has a preview, which the
//! user confirms.

mod content;
mod edit;
mod entry;
mod history;
mod list;
mod names;
mod pattern;
mod search;
mod stat;
mod undo;
mod view;

use crate::console::route::Route;

/// Every route takes `path`. It starts at the tree's root with `/`, has at most 16 KiB, and
/// contains no `..`. Symbolic links are not followed. `limit` is 100 by default and at most 1,000.
/// A zxid is a string of decimal digits.
///
/// # Entries
///
/// Fields:
///
/// - `path`: The full path
/// - `kind`: `file`, `directory`, `symlink`, `fifo`, `socket`, `device`, or `stream` for backup
///   data
/// - `mode`, `uid`, `gid`: The mode in octal, the owner and the group
/// - `size`: Bytes, or the number of a directory's entries
/// - `mtime`: The modification time; null outside the years 0 to 9999
/// - `role`: A directory's role, or null
/// - `atomic`: Whether it is an atomic directory, by its own setting or by one above it
/// - `ephemeral`: Whether it ends with a session, or is claimed by one
/// - `ticket`: Whether it is a place in the queue of a lock or barrier
/// - `readable`: Whether the caller may read it
/// - `target`: The target of a symbolic link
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
    Route::change("tree/create", names::create),
    Route::change("tree/rename", names::rename),
    Route::change("tree/remove", names::remove),
];
