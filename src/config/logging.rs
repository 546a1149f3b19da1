//! The format of the daemon's log.

use super::schema::{Group, Setting, settings};
use serde::{Deserialize, Serialize};

settings! {
    /// The settings of the log, apart from its filter.
    pub(crate) struct LoggingConfig;

    /// The format of standard error: `text`, or `json` for one object per line, with the fields
    /// `time`, `level`, `target` and `message`.
    log_format: LogFormat = LogFormat::Text;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl LoggingConfig {
    /// Returns the names of the settings that differ in `other`.
    pub fn differences(&self, other: &LoggingConfig) -> Vec<String> {
        self.changed_in(other)
    }
}
