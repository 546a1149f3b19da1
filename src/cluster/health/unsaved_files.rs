//! Files in atomic directories whose new version was lost after their writer's last `write`.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UnsavedFile {
    pub path: String,
    pub why: String,
}

impl fmt::Display for UnsavedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a new version of {} was not saved: {}", self.path, self.why)
    }
}
