//! Wildcards in a strategy's `path`. Each component of a pattern matches one name.

use crate::util::panics::contained;
use globset::{Glob, GlobMatcher};
use std::ffi::OsStr;
use std::path::Path;

/// The most `{` in one pattern. The glob parser recurses into each, and a stack overflow would
/// abort the process.
const BRACES_MAX: usize = 100;

/// Checks that a pattern of any kind is safe to parse.
pub(crate) fn check(pattern: &str) -> Result<(), String> {
    if pattern.matches('{').count() > BRACES_MAX {
        return Err(format!("a pattern has at most {BRACES_MAX} `{{`"));
    }
    Ok(())
}

/// Compiles one component. Returns `None` if it has no wildcard or is not a valid pattern.
pub(crate) fn wildcard(component: &OsStr) -> Option<GlobMatcher> {
    let text = component.to_str().filter(|text| text.contains(['*', '?', '[', '{']))?;
    check(text).ok()?;

    let glob = Glob::new(text).ok()?;
    contained(|| glob.compile_matcher()).ok()
}

/// Returns whether `path` matches `pattern`, is above a possible match, or is below a match.
pub(crate) fn overlaps(pattern: &Path, path: &Path) -> bool {
    let matches = |(part, name)| part == name || wildcard(part).is_some_and(|it| it.is_match(name));
    pattern.iter().zip(path).all(matches)
}

/// Returns whether `path` matches `pattern` or is below a match.
pub(crate) fn covers(pattern: &Path, path: &Path) -> bool {
    pattern.iter().count() <= path.iter().count() && overlaps(pattern, path)
}
