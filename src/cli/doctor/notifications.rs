//! Says where the messages about problems go, and has a test sent.

use super::{Finding, Severity};
use crate::admin::Verb;
use crate::cli::at::AtArgs;
use crate::cluster::Status;
use crate::cluster::notifications::Route;
use crate::error::Error;
use serde_json::Value;
use std::path::Path;

/// Many hosts have no mail server and are monitored otherwise, so no answer is a warning.
pub fn examine(at: &Path, status: &Status) -> Finding {
    let finding = |says: String| Finding::new("notify", at, Severity::Ok, says);
    let Some((sender, route)) = status.notifying_replica() else {
        if status.is_of_observer() {
            return finding(
                "the replicas send all messages; `keepfs doctor` there says where".into(),
            );
        }
        return finding("messages about problems go nowhere".into()).with_remedy(
            "to get them, install /usr/sbin/sendmail on the replicas, or set `notify` to a command",
        );
    };

    let target = match route {
        Route::Mail => "by mail to root",
        Route::Command => "to the `notify` command",
    };
    let is_mute =
        !status.is_of_observer() && !status.health.notify_routes.contains_key(&status.name);
    let own = if is_mute { "; this replica cannot report its own loss of the quorum" } else { "" };
    finding(format!("messages about problems go {target} on {sender}{own}"))
}

/// Has the daemon send the test, because its user and its environment decide whether that works.
pub fn test(at: &AtArgs) -> Result<Finding, Error> {
    let daemon = at.daemon()?;
    let (state, says) = match daemon.request::<Value>(Verb::NotifyTest, Value::Null) {
        Ok(_) => (Severity::Ok, "a test message was sent; check that it arrives".to_owned()),
        Err(error) => (Severity::Wrong, format!("no test message was sent: {error}")),
    };

    Ok(Finding::new("notify test", daemon.to_string(), state, says))
}
