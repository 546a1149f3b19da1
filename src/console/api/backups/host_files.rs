//! Schedules a backup of files on this replica's host, and restores files there. Both do what a
//! write to the node's `strategy` or `restore` does.

use super::params;
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError, name::Name};
use crate::util::oneshot;
use crossbeam_channel::RecvTimeoutError;
use serde::Deserialize;
use serde_json::json;
use shell_words::quote;
use std::path::Path;
use std::time::Duration;

const VALUE_BYTES_MAX: usize = 4096;
/// How long a request waits for its restore, which then goes on without it.
const RESTORE_WAIT: Duration = Duration::from_secs(20);

/// `host` is the one that the user saw. A load balancer may pass the request to another.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Schedule {
    host: String,
    path: String,
    period: String,
    keep: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Restore {
    host: String,
    node: Name,
    snapshot: Name,
    path: Option<Name>,
    to: String,
}

/// Takes `{"host", "path", "period", "keep"}`, adds that task to the node that is named after this
/// replica, and returns the `node`. `period` and `keep` are written as in a strategy. Each value is
/// one line of at most 4,096 bytes.
///
/// | Status | Cause |
/// |---|---|
/// | 400 | `host` is not this replica, `path` does not exist on it, or the task is invalid. |
/// | 403 | This host is an observer. |
/// | 409 | The node backs up another host's files. |
pub fn schedule(call: &Call) -> Reply {
    let Schedule { host, path, period, keep } = call.body()?;
    check_host(call, &host)?;

    let mut line = String::from("auto");
    for (key, value) in [("path", &path), ("period", &period), ("keep", &keep)] {
        line += &format!(" {key}={}", word(key, value)?);
    }
    if !path.starts_with('/') || !Path::new(&path).exists() {
        return Err(ApiError::Invalid(format!("{path} is no absolute path that exists on {host}")));
    }

    call.logged(format_args!("schedule backup {line}"), || add_task(call, &host, &line))?;
    reply::json(&json!({"node": host}))
}

/// Adds `line` to the strategy of the node that is named after this host.
fn add_task(call: &Call, host: &str, line: &str) -> Result<(), ApiError> {
    let directory = format!("/backup/node/{host}");
    let file = format!("{directory}/strategy");

    let owner = read(call, &format!("{directory}/host"));
    if !owner.is_empty() && !owner.lines().any(|name| name.trim() == host) {
        return Err(ApiError::Conflict(format!("the node {host} backs up another host's files")));
    }

    let old = read(call, &file);
    let gap = if old.is_empty() || old.ends_with('\n') { "" } else { "\n" };
    let added = format!("{gap}{line}\n");
    let new = old + &added;
    if let Some(fault) = call.host().streams.strategy_fault(&call.tree(), &file, new.as_bytes()) {
        return Err(ApiError::Invalid(format!("invalid backup strategy, {fault}")));
    }

    call.change_files(|files| {
        files.make_directory(directory.as_ref(), 0o755)?;
        files.append(file.as_ref(), added.as_bytes())
    })
}

/// Takes `{"host", "node", "snapshot", "path", "to"}`, and restores `path` (default `/`) to `to`,
/// which is a new place on this replica's host. `host` must name this replica, as for a schedule.
///
/// The reply has `finished`, and in `report` the path of the file that gets the result. A restore
/// that takes over 20 seconds goes on after a reply with `finished: false`. One that fails before
/// then gives status 400, with the reason.
pub fn restore(call: &Call) -> Reply {
    let Restore { host, node, snapshot, path, to } = call.body()?;
    check_host(call, &host)?;

    let node = params::name("node", &node)?;
    let mut source = params::name("snapshot", &snapshot)?.to_owned();
    let not_text = |_| ApiError::Invalid("path is not UTF-8: restore its directory".into());
    let path = String::from_utf8(params::path(path)?).map_err(not_text)?;
    if path != "/" {
        source += &format!(":{path}");
    }
    if !to.starts_with('/') {
        return Err(ApiError::Invalid("the destination must be an absolute path".into()));
    }

    let request = format!("{} {}", word("path", &source)?, word("to", &to)?);
    let report = format!("/backup/node/{node}/restore");
    let is_finished = call.logged(format_args!("restore of {node}: {request}"), || {
        let ended = oneshot::call(|done| call.host().backups.restore(node, &request, done));
        match ended.recv_timeout(RESTORE_WAIT) {
            Ok(result) => result.map(|()| true).map_err(ApiError::from),
            Err(RecvTimeoutError::Timeout) => Ok(false),
            Err(_) => Err(ApiError::Internal("the restore was aborted; see the log".into())),
        }
    })?;
    reply::json(&json!({"finished": is_finished, "report": Name(report.into())}))
}

fn check_host(call: &Call, host: &str) -> Result<(), ApiError> {
    let name = &call.status().name;
    if call.status().is_of_observer() {
        Err(ApiError::Forbidden(format!("{name} is an observer: use `keepfs backup` on it")))
    } else if name != host {
        Err(ApiError::Invalid(format!("this request reached {name}: open the console of {host}")))
    } else {
        Ok(())
    }
}

/// Quotes the value of a parameter as one word.
fn word(parameter: &str, value: &str) -> Result<String, ApiError> {
    if value.is_empty() || value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
        let message = format!("{parameter} must be one line of 1 to {VALUE_BYTES_MAX} bytes");
        return Err(ApiError::Invalid(message));
    }
    Ok(quote(value).into_owned())
}

/// Returns a file's current text, which is empty if the file is missing.
fn read(call: &Call, path: &str) -> String {
    let tree = call.cluster().tree();
    let bytes = tree.at_path(path.as_bytes()).and_then(|ino| tree.read(ino, 0, usize::MAX).ok());
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}
