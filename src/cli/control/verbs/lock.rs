//! `lock.break`: an operator takes a lock from whoever holds it.

use super::Asked;
use crate::client::{Files, Owner};
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct One {
    /// The same in every mount, as a path is not.
    ino: u64,
    /// Where it is asked for, if that is a host without a vote, by its own word.
    host: Option<String>,
}

/// Answers with all who had it, `HOST:PID` each.
pub fn break_lock(asked: &Asked<'_>) -> Result<Value, String> {
    let One { ino, host } = asked.arguments()?;
    let owner = Owner { uid: asked.uid, gid: 0, umask: 0 };
    let files = Files::new(asked.cluster(), owner);
    let (path, had) = files.break_lock(ino).map_err(|error| format!("cannot break it: {error}"))?;
    if !had.is_empty() {
        let who = host.map_or_else(|| format!("user {}", asked.uid), |it| format!("host {it:?}"));
        log::warn!("{who} has broken the lock of {}, which {} had", path.display(), had.join(", "));
    }
    Ok(Value::from(had))
}
