//! The API of the page "Locks and sessions".
//!
//! # Lists
//!
//! A route that lists takes the parameter `filter`, of at most 4,096 bytes. It selects the items
//! that contain its text, in any case. A pid or a session id must be given whole.
//!
//! | Field | Meaning |
//! |---|---|
//! | `items` | The first matching items |
//! | `total`, `truncated` | The number of matching items, and whether `items` has fewer |
//! | `hidden` | The number of items that a viewer may not see, whatever the filter |
//!
//! A viewer sees a lock only if every user can list the directories above it. The names of tickets
//! also need a lock directory that every user can list. An election or a job needs a file that
//! every user can read. A viewer never sees a command line, and the filter ignores what is hidden.
//!
//! # `GET /api/v1/locks`
//!
//! Lists up to 100 locks that are held or waited for, each with its first 10 holders and 10
//! waiters. Locks with waiters come first, and each group is sorted by path. A truncated list keeps
//! the locks with waiters, and then the oldest. `filter` matches the path, and the host, pid,
//! session, command or ticket of any holder or waiter.
//!
//! A ZooKeeper client's lock is listed only in a directory with the role `lock`.
//!
//! Fields of a lock:
//!
//! - `inode`, `path`: The locked file or directory. `path` is null if it has been deleted.
//! - `kind`: `file`, `directory` or `barrier`. The holders of a barrier have passed it.
//! - `slots`: How many can hold a directory at once, or must arrive at a barrier; null for a file
//! - `token`: The largest fencing token of the holders; null if there is no holder
//! - `holders`, `waiters`: The first requests. Waiters are in the order of arrival.
//! - `holder_count`, `waiter_count`: The numbers of all requests. Each byte range counts.
//!
//! Fields of a request:
//!
//! - `kind`: `flock`, `fcntl` or `ticket`. An `fcntl` lock on the whole file counts as `flock`.
//! - `shared`: False for an exclusive lock
//! - `range`: For `fcntl`, the inclusive offsets `start` and `end` as strings. A null `end` is the
//!   end of the file.
//! - `ticket`: The ticket's name, or null
//! - `host`, `session`: The host's name, or a ZooKeeper client's address; the id of its session
//! - `process`: `pid`, `uid` and `command`; null for a ZooKeeper client
//! - `requested`, `age_seconds`: The time of the request, and the time since. A holder's age
//!   includes its wait.
//! - `token`: The fencing token; null for a waiter
//!
//! # `GET /api/v1/locks/queue`
//!
//! Returns the lock with the parameter `inode`, with up to 1,000 holders and 1,000 waiters. The
//! status is 404 if the inode does not exist or is hidden.
//!
//! # `POST /api/v1/locks/break`
//!
//! Takes a lock from all of its holders, like `keepfs unlock --break`. The next holder can start
//! before the previous one has stopped. The body has two fields of the listed lock:
//!
//! ```json
//! {"inode": 4711, "token": 1234}
//! ```
//!
//! The reply is the lock as it was before. The status is 409, and nothing changes, if the lock's
//! `token` differs or nobody holds it. One log entry compares and breaks, so a later holder never
//! loses the lock. The status is also 409 below feature level 3.
//!
//! # `GET /api/v1/elections`
//!
//! Lists up to 200 files in `/elect` by name, each with `name` and `lock`. The lock's holder is the
//! leader, and its waiters stand by. `filter` matches as for locks. An election or a job whose file
//! is in another directory appears only among the locks.
//!
//! # `GET /api/v1/jobs`
//!
//! Lists up to 200 files in `/once` by name, each with `name`, `lock` and `runs`. `filter` matches
//! as for locks. `runs` has the last 20 runs within the last 4 KiB of the file, newest first.
//!
//! Fields of a run:
//!
//! - `state`: `running`, `succeeded`, `failed`, or `interrupted` if its host died or lost the lock
//! - `host`, `started`: Where and when it started
//! - `ended`, `code`: Its end and exit code; null unless it succeeded or failed
//!
//! # `GET /api/v1/sessions`
//!
//! Returns three lists of up to 200 sessions each, sorted by host: `replicas`, `observers` and
//! `zookeeper`. Commands that run with `--cluster` count as observers. `filter` matches `host`,
//! `via` and `id`. Viewers see all sessions.
//!
//! Fields of a session:
//!
//! - `id`: The id, in hexadecimal
//! - `host`: The host's name, or a ZooKeeper client's address
//! - `client`: The client's name on its host; empty for a replica's own mount
//! - `via`: The host that it last connected to; null if that host is gone
//! - `opened`, `timeout_seconds`: When it began, and how long it lasts without contact
//! - `locks`, `ephemerals`: How many locks it holds or waits for, and how many ephemeral entries it
//!   owns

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
