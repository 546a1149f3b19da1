//! The meaning of `exclude` patterns.
//!
//! A pattern has the syntax of a `.gitignore` line. It is expanded to one rule for each way in
//! which users of git, restic and tar anchor such a pattern, and matches if any rule does.

use crate::backup::model::origin::{Root, Scope};
use crate::backup::model::walk_notes::Notes;
use crate::backup::model::walk_rules::WalkRules;
use crate::backup::strategy::{ExcludeFile, path_pattern};
use crate::error::Error;
use crate::util::panics::contained;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::path::{Path, PathBuf};

/// A strategy's patterns, compiled for the entries below one root.
pub(crate) struct Excludes {
    all: Gitignore,
    /// The same, if a leading `/` stood only for the root directory. `None` if it does.
    absolute: Option<Gitignore>,
    each: Vec<(String, Gitignore)>,
}

impl Excludes {
    /// `named` holds all paths of the strategy, including those nested in `root`. The patterns of
    /// the exclude files in `walk` come first, and their matches are not reported.
    pub fn new(
        walk: &WalkRules,
        patterns: &[String],
        root: &Path,
        named: &[PathBuf],
    ) -> Result<Excludes, Error> {
        let root = Root { path: root.to_owned(), real: real_path(root) };
        Excludes::compile(walk, patterns, &root, named)
    }

    /// Compiles the patterns as a recorded walk did, whatever is on this host's disk.
    pub fn of_scope(scope: &Scope, root: &Root) -> Result<Excludes, Error> {
        let walk = WalkRules { patterns: scope.patterns.clone(), ..WalkRules::default() };
        Excludes::compile(&walk, &[], root, &scope.named)
    }

    fn compile(
        walk: &WalkRules,
        patterns: &[String],
        root: &Root,
        named: &[PathBuf],
    ) -> Result<Excludes, Error> {
        let (mut all, mut each) = (Vec::new(), Vec::new());
        let mut absolute = Vec::new();
        let from_files = walk.patterns.iter().map(|it| (it.clone(), None));
        let own = patterns.iter().map(|it| (walk.translate(it), Some(it)));
        for (pattern, written) in from_files.chain(own) {
            path_pattern::check(&pattern).map_err(Error::Backup)?;

            let (sign, body) =
                pattern.strip_prefix('!').map_or(("", &*pattern), |rest| ("!", rest));
            let normal = normalized(body);
            let rules = match body.starts_with(ExcludeFile::ABSOLUTE) {
                true => vec![normal.clone()],
                false => rules(&normal, root, named)?,
            };

            let strict = match normal.starts_with('/') {
                true => through_link(&normal, root).into_iter().chain([normal]).collect(),
                false => rules.clone(),
            };
            absolute.extend(strict.iter().map(|rule| format!("{sign}{rule}")));
            if let Some(written) = written {
                each.push((written.clone(), compile(&rules)?));
            }
            all.extend(rules.iter().map(|rule| format!("{sign}{rule}")));
        }

        let absolute = (absolute != all).then(|| compile(&absolute)).transpose()?;
        Ok(Excludes { all: compile(&all)?, absolute, each })
    }

    /// Returns whether an excluded entry would stay if a leading `/` meant only the root directory.
    pub fn is_reanchored(&self, path: &Path, is_directory: bool) -> bool {
        self.absolute.as_ref().is_some_and(|it| !it.matched(path, is_directory).is_ignore())
    }

    /// Returns whether the entry is left out, and passes each matching pattern to `matched`.
    pub fn excludes(&self, path: &Path, is_directory: bool, mut matched: impl FnMut(&str)) -> bool {
        let verdict = self.all.matched(path, is_directory);
        if !verdict.is_none() {
            let hits = self
                .each
                .iter()
                .filter(|(_, matcher)| !matcher.matched(path, is_directory).is_none());
            hits.for_each(|(pattern, _)| matched(pattern));
        }
        verdict.is_ignore()
    }
}

/// Returns where the symbolic links in `root` lead, if it has any.
pub(crate) fn real_path(root: &Path) -> Option<PathBuf> {
    root.canonicalize().ok().filter(|real| real != root)
}

/// Removes the empty and `.` components inside a pattern, as in `$DIR//cache` and `a/./b`.
fn normalized(pattern: &str) -> String {
    let shorter = pattern.replace("//", "/").replace("/./", "/");
    if shorter == pattern { shorter } else { normalized(&shorter) }
}

/// Expands a pattern to `.gitignore` lines that are relative to `/`.
fn rules(pattern: &str, root: &Root, named: &[PathBuf]) -> Result<Vec<String>, Error> {
    let linked = through_link(pattern, root);
    let root = root.path.as_path();
    let top = escaped(root);
    let nested = named.iter().filter(|path| path.starts_with(root) && *path != root);
    if let Some(rest) = pattern.strip_prefix("./") {
        let bases = nested.map(|path| escaped(path)).chain([top]);
        return Ok(bases.map(|base| format!("{base}/{rest}")).collect());
    }
    if pattern.starts_with('/') {
        let mut rules = vec![format!("{top}{pattern}")];
        // With `path = /` and `path = /home`, `/tmp` does not mean `/home/tmp`.
        if !named.iter().any(|path| Path::new(pattern).starts_with(path)) {
            rules.extend(nested.map(|path| format!("{}{pattern}", escaped(path))));
        }
        // With `path = /var/www`, `/var/**` cannot be meant as an absolute path.
        let absolute = [pattern.to_owned()];
        if compile(&absolute)?.matched(root, true).is_none() {
            rules.extend(absolute);
        }
        rules.extend(linked);
        return Ok(rules);
    }
    if !pattern.trim_end_matches('/').contains('/') {
        let escape = if pattern.starts_with(['#', '!']) { "\\" } else { "" };
        return Ok(vec![format!("{escape}{pattern}")]);
    }
    let mut rules = vec![format!("{top}/**/{}", pattern.trim_start_matches("**/"))];
    // The pattern may begin with the last components of the root: `app/cache` in `/srv/app`.
    let (names, parts) = (Vec::from_iter(root.iter().skip(1)), Vec::from_iter(pattern.split('/')));
    for shared in 1..=names.len().min(parts.len() - 1) {
        let mut pairs = names[names.len() - shared..].iter().zip(&parts);
        let rest = parts[shared..].join("/");
        let is_everything = rest.chars().all(|character| matches!(character, '*' | '/'));
        if pairs.all(|(name, part)| *part == "*" || name == part) && !is_everything {
            rules.push(format!("{top}/{rest}"));
        }
    }
    Ok(rules)
}

/// Returns the rule for a pattern that names an entry by the target of the root's link.
fn through_link(pattern: &str, root: &Root) -> Option<String> {
    let rest = pattern.strip_prefix(&format!("{}/", root.real.as_ref()?.display()))?;
    Some(format!("{}/{rest}", escaped(&root.path)))
}

/// Returns a glob that matches exactly this directory, without a trailing slash.
fn escaped(directory: &Path) -> String {
    let mut glob = String::new();
    for character in directory.to_string_lossy().trim_end_matches('/').chars() {
        if "*?[]{}\\".contains(character) {
            glob.push('\\');
        }
        glob.push(character);
    }
    glob
}

fn compile(rules: &[String]) -> Result<Gitignore, Error> {
    let invalid = |error: ignore::Error| Error::Backup(format!("exclude: {error}"));
    let mut builder = GitignoreBuilder::new("/");
    for rule in rules {
        builder.add_line(None, rule).map_err(invalid)?;
    }
    contained(|| builder.build()).map_err(Error::Backup)?.map_err(invalid)
}

/// Returns a warning for each pattern that matched nothing and is probably mistyped. It is normal
/// for a wildcard pattern such as `*.tmp` to match nothing.
pub(crate) fn warnings(patterns: &[String], notes: &Notes) -> Vec<String> {
    let warning = |pattern: &String| {
        let mut outside_braces = pattern.split(['{', '}']).step_by(2);
        let hint = if outside_braces.any(|part| part.contains([',', ' ', '\t', '"', '\''])) {
            "; it is one pattern: for several, write `exclude` once for each"
        } else if pattern.starts_with(['~', '$']) {
            "; `~` and variables are not expanded"
        } else if pattern.contains(['*', '?', '[', '{']) {
            return None;
        } else {
            ""
        };
        Some(format!("exclude `{pattern}` matches nothing{hint}"))
    };
    patterns
        .iter()
        .filter(|unmatched| !notes.matches.contains_key(*unmatched))
        .filter_map(warning)
        .chain(anchor_warnings(notes))
        .collect()
}

/// Names what a pattern has removed, although restic and borg would have saved it.
pub(crate) fn anchor_warnings(notes: &Notes) -> Vec<String> {
    let is_own = |path: &&PathBuf| notes.matches.values().any(|list| list.first.contains(path));
    let (own, from_files): (Vec<_>, Vec<_>) = notes.reanchored.first.iter().partition(is_own);

    let of_files = anchor_warning("exclude_file", &from_files, "set");
    let of_own = anchor_warning("exclude", &own, "move it to an exclude_file with");
    of_files.into_iter().chain(of_own).collect()
}

fn anchor_warning(key: &str, paths: &[&PathBuf], remedy: &str) -> Option<String> {
    const NAMED_MAX: usize = 5;
    let named = Vec::from_iter(paths.iter().take(NAMED_MAX).map(|path| path.to_string_lossy()));
    let more = if paths.len() > NAMED_MAX { " and more" } else { "" };

    (!paths.is_empty()).then(|| {
        format!(
            "an {key} leaves out {}{more}, because its `/NAME` applies in each path: write \
             `./NAME` if that is meant, or else {remedy} exclude_syntax=restic",
            named.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of `paths` is the root. `entry` is a directory if it ends with a slash.
    fn is_excluded(paths: &str, patterns: &str, entry: &str) -> bool {
        let named = Vec::from_iter(paths.split(' ').map(PathBuf::from));
        let patterns = Vec::from_iter(patterns.split(' ').map(str::to_owned));
        let excludes = Excludes::new(&WalkRules::default(), &patterns, &named[0], &named).unwrap();
        excludes.excludes(Path::new(entry.trim_end_matches('/')), entry.ends_with('/'), |_| ())
    }

    #[test]
    fn patterns_match_as_in_git_restic_and_tar() {
        for (paths, patterns, excluded, kept) in [
            ("/srv/app", "*.tmp", "/srv/app/a/b.tmp", "/srv/app/tmp"),
            ("/srv/app", "cache/", "/srv/app/a/cache/", "/srv/app/a/cache"),
            ("/srv/app", "/cache", "/srv/app/cache", "/srv/app/a/cache"),
            ("/srv/app", "./cache", "/srv/app/cache", "/srv/app/a/cache"),
            ("/srv/app", "/srv/app/cache", "/srv/app/cache", "/srv/app/a/cache"),
            ("/srv/app", "/srv/app//./cache", "/srv/app/cache", "/srv/app/a/cache"),
            ("/srv/app", "/srv/*/cache/", "/srv/app/cache/", "/srv/app/a/cache/"),
            ("/srv/app", "srv/app/cache", "/srv/app/cache", "/srv/app/a/cache"),
            ("/srv/app", "app/cache", "/srv/app/cache", "/srv/app/a/cache"),
            ("/srv/app", "*/cache", "/srv/app/cache", "/srv/app/caches"),
            ("/srv/app", "a/cache", "/srv/app/b/a/cache", "/srv/app/cache"),
            ("/srv/app", "**/srv/**", "/srv/app/srv/a", "/srv/app/a"),
            ("/srv/app", "app/*", "/srv/app/app/a", "/srv/app/a"),
            ("/srv/app", "/srv/**", "/srv/app/srv/a", "/srv/app/a"),
            ("/srv/app", "*.log !/srv/app/a.log", "/srv/app/b.log", "/srv/app/a.log"),
            ("/srv/app", "/* !/etc", "/srv/app/var", "/srv/app/etc"),
            ("/srv/app", "#*#", "/srv/app/#a#", "/srv/app/a"),
            ("/srv/[a]*", "/cache", "/srv/[a]*/cache", "/srv/[a]*/a"),
            ("/srv /srv/app", "/cache", "/srv/app/cache", "/srv/web/cache"),
            ("/srv /srv/app", "./cache", "/srv/app/cache", "/srv/web/cache"),
            ("/ /home", "/tmp", "/tmp/", "/home/tmp/"),
            ("/", "var/cache", "/var/cache/", "/cache/"),
        ] {
            assert!(is_excluded(paths, patterns, excluded), "{patterns} keeps {excluded}");
            assert!(!is_excluded(paths, patterns, kept), "{patterns} excludes {kept}");
        }
    }

    #[test]
    fn only_likely_mistakes_are_warned_of() {
        let patterns = ["used", "unused", "*.tmp", "*.{a,b}", "*.tmp, key"].map(str::to_owned);
        let mut notes = Notes::default();
        notes.matches.entry("used".into()).or_default().add(Path::new("/used"));
        let warnings = warnings(&patterns, &notes);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("`unused`") && warnings[1].contains("once for each"));
    }
}
