//! The result of a watcher's command, which may run several times for one change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Default)]
pub struct Outcome {
    /// The exit code, or `None` until the command has run.
    pub code: Option<u8>,
    /// The paths that changed together with the one whose command failed. A success for one of
    /// them does not make up for that.
    companions: BTreeSet<PathBuf>,
    /// The path of a failure whose companions are not known yet.
    new_failure: Option<PathBuf>,
}

impl Outcome {
    /// Notes a run for the path `part`. A failure stays while a retry is outstanding.
    pub fn note(&mut self, part: &Path, code: u8, has_retries: bool) {
        let is_companion = self.companions.remove(part);

        if code != 0 && !is_companion {
            self.new_failure = Some(part.to_owned());
        }
        if code != 0 || !(is_companion || has_retries) {
            self.code = Some(code);
        }
    }

    /// Returns whether [`Outcome::note_pending`] needs all changes that have been made so far.
    pub fn has_new_failure(&self) -> bool {
        self.new_failure.is_some()
    }

    /// Notes the paths for which the command has yet to run.
    pub fn note_pending<'a>(&mut self, pending: impl ExactSizeIterator<Item = &'a PathBuf>) {
        if let Some(failed) = self.new_failure.take() {
            self.companions = pending.filter(|part| **part != failed).cloned().collect();
        } else if pending.len() == 0 {
            self.companions.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_change_ends_a_failure() {
        // A run is its path, its exit code, and the paths that are pending after it.
        type Run = (&'static str, u8, &'static str);
        let cases: [(&[Run], u8); 6] = [
            (&[("a", 3, "b"), ("b", 0, "")], 3),
            (&[("a", 0, "b"), ("b", 3, "")], 3),
            (&[("a", 3, "b c"), ("b", 4, "c"), ("c", 0, "")], 4),
            (&[("a", 3, ""), ("b", 0, "")], 0),
            (&[("a", 3, "a b"), ("a", 0, "b"), ("b", 0, "")], 0),
            (&[("a", 3, "b"), ("b", 0, ""), ("b", 0, "")], 0),
        ];
        for (runs, expected) in cases {
            let mut outcome = Outcome::default();
            for (part, code, pending) in runs {
                outcome.note(Path::new(part), *code, false);
                let pending = Vec::from_iter(pending.split_whitespace().map(PathBuf::from));
                outcome.note_pending(pending.iter());
            }
            assert_eq!(outcome.code, Some(expected), "{runs:?}");
        }
    }

    #[test]
    fn a_failure_stays_until_its_retry_succeeds() {
        let mut outcome = Outcome::default();
        outcome.note(Path::new("a"), 3, true);
        outcome.note(Path::new("b"), 0, true);
        assert_eq!(outcome.code, Some(3));

        outcome.note(Path::new("a"), 0, false);
        assert_eq!(outcome.code, Some(0));
    }
}
