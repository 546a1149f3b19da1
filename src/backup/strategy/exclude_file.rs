//! Parses the file that `exclude_file` names: one pattern per line.
//!
//! Messages name a line by its number only. Every user can read them, but maybe not the file.

use super::path_pattern;
use super::{Fault, restic_pattern, syntax};
use ignore::gitignore::GitignoreBuilder;

/// The patterns of an exclude file, and the first line that probably does not work as intended.
#[derive(Debug, Default)]
pub(crate) struct ExcludeFile {
    pub patterns: Vec<String>,
    pub warning: Option<Fault>,
}

impl ExcludeFile {
    /// Starts a pattern that is anchored only at the root directory. Snapshots record their
    /// patterns, so it must not change.
    pub const ABSOLUTE: &str = restic_pattern::ABSOLUTE;

    /// Like [`ExcludeFile::parse`], for a file that was written for restic.
    pub fn parse_restic(text: &[u8]) -> Result<ExcludeFile, Fault> {
        ExcludeFile::parse_with(text, restic_pattern::from_line)
    }

    /// Parses a file. Skips empty lines and comments, and trims the other lines.
    pub fn parse(text: &[u8]) -> Result<ExcludeFile, Fault> {
        ExcludeFile::parse_with(text, |pattern| vec![pattern.to_owned()])
    }

    fn parse_with(text: &[u8], translate: fn(&str) -> Vec<String>) -> Result<ExcludeFile, Fault> {
        let mut file = ExcludeFile::default();
        for line in syntax::lines(text)? {
            // borg's shell style is the syntax that applies anyway.
            let pattern = line.text.strip_prefix("sh:").unwrap_or(line.text);
            path_pattern::check(pattern).map_err(|why| Fault::new(line.number, why))?;

            let translated = translate(pattern);
            if translated.iter().any(|it| GitignoreBuilder::new("/").add_line(None, it).is_err()) {
                return Err(Fault::new(line.number, "this is not a valid .gitignore pattern"));
            }
            let warning = || likely_mistake(pattern).map(|why| Fault::new(line.number, why));
            file.warning = file.warning.or_else(warning);
            file.patterns.extend(translated);
        }
        Ok(file)
    }
}

/// Returns a hint if the pattern is written in the syntax of another program.
fn likely_mistake(pattern: &str) -> Option<&'static str> {
    let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| pattern.starts_with(prefix));
    let is_variable = |part: &str| part.starts_with('$') && !part.contains('.');
    if starts(&["re:", "fm:", "pp:", "pf:", "- ", "+ ", "--exclude"]) {
        Some("its prefix is taken as part of the name; write a .gitignore pattern")
    } else if starts(&["~/"]) || pattern.split('/').any(is_variable) {
        Some("`~` and variables are not expanded")
    } else if starts(&["\"", "'", "“", "‘"]) {
        Some("quotes are taken as part of the name")
    } else if pattern.contains(" # ") || pattern.contains("\t#") {
        Some("a comment needs a line of its own")
    } else {
        None
    }
}
