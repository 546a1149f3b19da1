//! The API of the page "Locks and sessions".

mod breaking;
mod filter;
mod jobs;
mod list;
mod queue;
mod sessions;

use crate::console::route::Route;

/// # Lists
///
/// A route that lists takes the parameter `filter`, of at most 4,096 bytes. It selects the items
/// that contain its text, in any case. A pid or a session id must be given whole.
///
/// | Field | Meaning |
/// |---|---|
/// | `items` | The first matching items |
/// | `total`, `truncated` | The number of matching items, and whether `items` has fewer |
/// | `hidden` | The number of items that a viewer may not see, whatever the filter |
///
/// A viewer sees a lock only if every user can list the directories above it. The names of tickets
/// also need a lock directory that every user can list. An election or a job needs a file that
/// every user can read. A viewer never sees a command line, and the filter ignores what is hidden.
pub(super) const ROUTES: &[Route] = &[
    Route::read("locks", list::list),
    Route::read("locks/queue", list::one),
    Route::change("locks/break", breaking::break_lock),
    Route::read("elections", jobs::elections),
    Route::read("jobs", jobs::once_jobs),
    Route::read("sessions", sessions::list),
];
