//! The API of the page "Locks and sessions".

mod breaking;
mod filter;
mod jobs;
mod list;
mod queue;
mod sessions;

use crate::console::route::Route;

pub(super) const ROUTES: &[Route] = &[
    Route::read("locks", list::list),
    Route::read("locks/queue", list::one),
    Route::change("locks/break", breaking::break_lock),
    Route::read("elections", jobs::elections),
    Route::read("jobs", jobs::once_jobs),
    Route::read("sessions", sessions::list),
];
