//! The settings of the tree's history and of its automatic backup, and their validation.

use super::validate::check_range;
use super::{Config, Problems, Size, Span};
use crate::node::HistoryLimits;

impl Config {
    pub(crate) fn history_limits(&self) -> HistoryLimits {
        HistoryLimits { age: self.history.0, bytes: self.history_size.0 }
    }

    pub(super) fn check_history(&self, problems: &mut Problems) {
        let age = check_range("history", self.history, Span::secs(0), Span::secs(366 * 24 * 3600));
        problems.check(&["history"], age);
        let size = check_range("history_size", self.history_size, Size(1 << 20), Size(64 << 30));
        problems.check(&["history_size"], size);
        if !self.tree_backup.0.is_zero() {
            let (min, max) = (Span::secs(1), Span::secs(366 * 24 * 3600));
            let period = check_range("tree_backup", self.tree_backup, min, max);
            problems.check(&["tree_backup"], period);
        }
    }
}
