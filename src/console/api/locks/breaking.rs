//! Breaks a lock, unless it has passed to a holder that the administrator has not seen.

use super::queue::{LISTED_REQUESTS_MAX, LockReader, Queue};
use crate::cluster::Failure;
use crate::console::call::Call;
use crate::console::error::ApiError;
use crate::console::reply::{self, Reply};
use crate::tree::{ConditionalBreak, Ino, Refusal, Zxid};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    inode: u64,
    token: Zxid,
}

/// Takes a lock from all of its holders, like `keepfs unlock --break`. The next holder can start
/// before the previous one has stopped. The body has two fields of the listed lock:
///
/// ```json
/// {"inode": 4711, "token": 1234}
/// ```
///
/// The reply is the lock as it was before. The status is 409, and nothing changes, if the lock's
/// `token` differs or nobody holds it. One log entry compares and breaks, so a later holder never
/// loses the lock.
pub(super) fn break_lock(call: &Call) -> Reply {
    let Body { inode, token } = call.body()?;
    let (ino, reader) = (Ino(inode), LockReader::of(call));
    if !reader.may_see(ino) {
        return Err(ApiError::NotFound(format!("there is no lock with the inode {inode}")));
    }
    let lock = reader.queue(ino, LISTED_REQUESTS_MAX);
    let name = lock.path.as_ref().map_or_else(|| format!("inode {inode}"), ToString::to_string);
    let holders = holders(&lock);
    call.logged(
        format_args!("break the lock on {name} (token {token}, held by {holders})"),
        || {
            let (cluster, command) = (call.cluster(), ConditionalBreak { ino, token }.to_command());
            cluster.submit_and_wait(cluster.wait_for_session()?, command).map_err(explain)
        },
    )?;
    reply::json(&lock)
}

fn explain(failure: Failure) -> ApiError {
    let reason = match failure {
        Failure::Refused(Refusal::NotFound) => "it is no longer held",
        Failure::Refused(Refusal::Stale) => "its holders have changed",
        other => return other.into(),
    };
    ApiError::Conflict(format!("the lock was not broken: {reason}"))
}

/// Names the holders for the log, as `HOST:PID`.
fn holders(lock: &Queue) -> String {
    let names = lock.holders.iter().map(|holder| match &holder.process {
        Some(process) => format!("{}:{}", holder.host, process.pid),
        None => holder.host.to_string(),
    });
    let names = names.collect::<Vec<_>>().join(", ");
    match lock.holder_count - lock.holders.len() {
        0 if names.is_empty() => "nobody".to_owned(),
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
