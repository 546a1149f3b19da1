//! The rules by which a walk leaves out entries, besides a strategy's `exclude` patterns.

use crate::backup::strategy::{WalkSettings, restic_pattern};

/// A task's [`WalkSettings`], with the contents of its exclude files.
#[derive(Clone, Debug, Default)]
pub(crate) struct WalkRules {
    pub settings: WalkSettings,
    /// The patterns of all exclude files, in order.
    pub patterns: Vec<String>,
}

impl WalkRules {
    /// Returns one of the task's `exclude` patterns in the syntax of `.gitignore`.
    pub fn translate(&self, pattern: &str) -> String {
        match self.settings.has_restic_syntax {
            true => restic_pattern::with_classes(pattern),
            false => pattern.to_owned(),
        }
    }
}
