//! Patterns that select the entries of a snapshot for a restore or a search.

use crate::backup::strategy::path_pattern;
use crate::error::Error;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::path::{Path, PathBuf};

/// A list of `.gitignore` patterns, of which the last one that matches decides.
///
/// A relative pattern matches at any depth. An absolute one starts at the host's root or at `top`.
pub(crate) struct Patterns {
    matcher: Gitignore,
    top: PathBuf,
}

impl Patterns {
    /// Compiles patterns for the entries in and below `top`, the PATH of a target.
    pub fn new(patterns: &[String], top: &Path, ignores_case: bool) -> Result<Patterns, Error> {
        let invalid = |error: ignore::Error| Error::Backup(format!("invalid pattern: {error}"));
        let mut builder = GitignoreBuilder::new("/");
        builder.case_insensitive(ignores_case).map_err(invalid)?;
        let base = globset::escape(top.to_string_lossy().trim_end_matches('/'));
        let base = base.replace('\\', "\\\\");
        for pattern in patterns {
            path_pattern::check(pattern).map_err(Error::Backup)?;

            let (sign, body) = pattern.split_at(usize::from(pattern.starts_with('!')));
            let rules = match body.strip_prefix("./") {
                _ if body.trim().is_empty() => {
                    return Err(Error::Backup("invalid pattern: it is empty".into()));
                }
                Some(rest) => vec![format!("{base}/{rest}")],
                None if body.starts_with('/') => vec![body.to_owned(), format!("{base}{body}")],
                None => vec![format!("**/{}", body.trim_start_matches("**/"))],
            };
            for rule in rules {
                builder.add_line(None, &format!("{sign}{rule}")).map_err(invalid)?;
            }
        }
        Ok(Patterns { matcher: builder.build().map_err(invalid)?, top: top.to_owned() })
    }

    pub fn is_empty(&self) -> bool {
        self.matcher.is_empty()
    }

    /// Returns whether the entry itself matches.
    pub fn matches(&self, path: &Path, is_directory: bool) -> bool {
        self.matcher.matched(path, is_directory).is_ignore()
    }

    /// Returns whether the entry matches, or else the nearest directory up to `top` that any
    /// pattern names.
    pub fn covers(&self, path: &Path, is_directory: bool) -> bool {
        let steps = path.ancestors().take_while(|it| it.starts_with(&self.top));
        let mut verdicts = steps.map(|it| self.matcher.matched(it, is_directory || it != path));
        verdicts.find(|verdict| !verdict.is_none()).is_some_and(|verdict| verdict.is_ignore())
    }
}
