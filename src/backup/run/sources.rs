//! Resolves what a task backs up at this moment: reads its exclude files and expands the wildcards
//! in its paths.

use super::requests::restore::is_in_keepfs;
use crate::backup::excludes::Excludes;
use crate::backup::io::mount_points::{cached_status, is_virtual};
use crate::backup::model::walk_notes::{Notes, PathList};
use crate::backup::model::walk_rules::WalkRules;
use crate::backup::strategy::path_pattern::wildcard;
use crate::backup::strategy::{ExcludeFile, Strategy, WalkSettings};
use crate::error::Error;
use crate::limits::STRATEGY_BYTES_MAX;
use crate::util::{daemon_directory, escape, input};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The most matches of one `path`. A walk compares each entry with all of them.
const MATCHES_MAX: usize = 1000;
/// The limit for the number of paths times the number of patterns in exclude files. The patterns
/// are compiled for each path.
const FILE_PATTERNS_MAX: usize = 100_000;
/// The same for `exclude` lines. A stored strategy can have many, so this only protects the memory.
const INLINE_PATTERNS_MAX: usize = 1_000_000;

/// The paths and rules of one walk.
#[derive(Default)]
pub struct Sources {
    /// For each `path` of the strategy, the paths that it stands for.
    pub matches: Vec<Vec<PathBuf>>,
    pub rules: WalkRules,
    /// The matches of wildcards to which each `exclude` pattern applied.
    excluded: BTreeMap<String, PathList>,
    pub warnings: Vec<String>,
}

impl Sources {
    /// Reads the exclude files and searches for the paths. Fails if either is unreadable.
    pub fn resolve(strategy: &Strategy) -> Result<Sources, Error> {
        let settings = &strategy.walk;
        let mut sources = Sources::default();
        sources.rules.settings = settings.clone();
        for path in &settings.exclude_file {
            let in_file = |why: String| format!("exclude_file {}: {why}", path.display());
            let file =
                read_exclude_file(path, settings).map_err(|why| Error::Backup(in_file(why)))?;
            sources.rules.patterns.extend(file.patterns);
            sources.warnings.extend(file.warning.map(|fault| in_file(fault.to_string())));
        }
        sources.check_size(strategy, strategy.paths.len())?;
        for path in &strategy.paths {
            let matches = sources.expand(path, &strategy.exclude)?;
            sources.matches.push(matches);
        }
        sources.check_size(strategy, sources.matches.iter().map(Vec::len).sum())?;
        Ok(sources)
    }

    /// Returns `strategy` with the matches in place of its wildcards.
    pub fn apply_to(&self, strategy: &Strategy) -> Strategy {
        Strategy { paths: self.matches.concat(), ..strategy.clone() }
    }

    /// Adds what the `exclude` patterns matched before the walk to the notes of the walk.
    pub fn add_matches_to(&self, notes: &mut Notes) {
        for (pattern, list) in &self.excluded {
            let all = notes.matches.entry(pattern.clone()).or_default();
            let count = all.count + list.count;
            list.first.iter().for_each(|path| all.add(path));
            all.count = count;
        }
    }

    fn check_size(&self, strategy: &Strategy, paths: usize) -> Result<(), Error> {
        let check = |patterns: usize, what: &str, limit: usize| match paths * patterns > limit {
            true => Err(Error::Backup(format!(
                "{paths} paths times {patterns} {what} exceed the limit of {limit}"
            ))),
            false => Ok(()),
        };

        check(self.rules.patterns.len(), "patterns in exclude files", FILE_PATTERNS_MAX)?;
        check(strategy.exclude.len(), "`exclude` patterns", INLINE_PATTERNS_MAX)
    }

    /// Returns the paths that `pattern` stands for. That is the pattern itself if it exists, and
    /// also if nothing matches, so that the run reports it as missing.
    fn expand(&mut self, pattern: &Path, exclude: &[String]) -> Result<Vec<PathBuf>, Error> {
        let literal = vec![pattern.to_owned()];
        let base: PathBuf = pattern.iter().take_while(|part| wildcard(part).is_none()).collect();
        if base == pattern {
            return Ok(literal);
        }
        if pattern.symlink_metadata().is_ok() {
            if search(pattern, &base, &mut |_| true).is_ok_and(|found| found.len() > 1) {
                let why = "exists under this name, so its wildcards are not expanded";
                self.warnings.push(format!("{} {why}", pattern.display()));
            }
            return Ok(literal);
        }
        let Sources { rules, excluded, .. } = self;
        // Anchored patterns are relative to each match, so here they count only as absolute ones.
        let excludes = Excludes::new(rules, exclude, Path::new("/"), &[])?;
        let found = search(pattern, &base, &mut |path| {
            let used = |pattern: &str| excluded.entry(pattern.to_owned()).or_default().add(path);
            !(excludes.excludes(path, is_directory(path), used)
                || is_virtual(path)
                || daemon_directory::is_reserved(path)
                || daemon_directory::has_nothing_else(path)
                || rules.is_tagged(path))
        })?;

        let mut matched = found.iter().flat_map(|it| it.ancestors().take_while(|it| *it != base));
        if let Some(link) = matched.find(|path| is_foreign_link(path)) {
            self.warnings.push(format!(
                "{} is a user's link to another user's files, which are backed up in its place: \
                 exclude it, or back up {} without wildcards",
                escape::line(link.display()),
                base.display()
            ));
        }

        Ok(if found.is_empty() { literal } else { found })
    }
}

/// Does not ask the server of a share, which may hang.
fn is_directory(path: &Path) -> bool {
    let kind = cached_status(path).map(|it| u32::from(it.stx_mode) & libc::S_IFMT);
    kind.is_ok_and(|it| it == libc::S_IFDIR) || path.is_dir()
}

/// Returns whether `path` is a symbolic link whose owner has not chosen the backup's paths, and
/// does not own its target.
fn is_foreign_link(path: &Path) -> bool {
    let Ok(link) = path.symlink_metadata() else { return false };
    let Ok(target) = path.metadata() else { return false };

    let daemon = rustix::process::geteuid().as_raw();
    link.is_symlink() && ![0, daemon, target.uid()].contains(&link.uid())
}

/// Returns the sorted matches of `pattern`, whose components up to `base` have no wildcard.
fn search(
    pattern: &Path,
    base: &Path,
    is_wanted: &mut dyn FnMut(&Path) -> bool,
) -> Result<Vec<PathBuf>, Error> {
    let refuse = |why: &str| Error::Backup(format!("path {}: {why}", pattern.display()));
    let mut found = vec![base.to_owned()];
    for part in pattern.iter().skip(base.iter().count()) {
        if part == "**" {
            return Err(refuse("`**` is not supported: name the directory, and use `exclude`"));
        }
        let (matcher, directories) = (wildcard(part), std::mem::take(&mut found));
        let mut add = |path: PathBuf| {
            // Other errors are left for the walk to report.
            let is_absent = || path.metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound);
            let is_match = is_wanted(&path) && !is_absent();
            found.extend(is_match.then_some(path));
            let why = || format!("it has more than {MATCHES_MAX} matches: name their directory");
            if found.len() > MATCHES_MAX { Err(refuse(&why())) } else { Ok(()) }
        };
        for directory in directories {
            match directory.metadata() {
                Ok(found) if !found.is_dir() => continue,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                _ => {}
            }
            let Some(matcher) = &matcher else {
                add(directory.join(part))?;
                continue;
            };
            for entry in directory.read_dir().map_err(Error::file("list", &directory))? {
                let name = entry.map_err(Error::file("list", &directory))?.file_name();
                if name == part || matcher.is_match(&name) {
                    add(directory.join(name))?;
                }
            }
        }
    }
    found.sort();
    Ok(found)
}

fn read_exclude_file(path: &Path, settings: &WalkSettings) -> Result<ExcludeFile, String> {
    let real = path.canonicalize().map_err(|error| error.to_string())?;
    if is_in_keepfs(&real) {
        return Err("it is in keepfs: share patterns as `exclude` lines of a strategy".into());
    }
    if !real.is_file() {
        return Err("it is not a regular file".into());
    }
    let text = File::open(real).and_then(|file| input::read(file, STRATEGY_BYTES_MAX as u64));
    let parse =
        if settings.has_restic_syntax { ExcludeFile::parse_restic } else { ExcludeFile::parse };
    parse(&text.map_err(|error| error.to_string())?).map_err(|it| it.to_string())
}
