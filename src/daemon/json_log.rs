//! A line of the log in JSON.

use log::Level;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The target of an error that ends the daemon.
pub(super) const FATAL: &str = "keepfs::fatal";

#[derive(Serialize, Deserialize)]
pub(super) struct JsonLine {
    /// RFC 3339 in UTC, with milliseconds.
    time: String,
    level: String,
    /// The module that logged the message, as the `log` setting names it.
    pub target: String,
    pub message: String,
}

impl JsonLine {
    pub fn now(level: Level, target: &str, message: String) -> JsonLine {
        let time = format!("{:.3}", jiff::Timestamp::now());
        JsonLine { time, level: level.as_str().to_lowercase(), target: target.into(), message }
    }
}

impl fmt::Display for JsonLine {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&serde_json::to_string(self).or(Err(fmt::Error))?)
    }
}
