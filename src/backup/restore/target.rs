//! Parses and resolves targets, which name a snapshot or something in it: `NODE`, `NODE@SNAPSHOT`,
//! `NODE:PATH` or `NODE@SNAPSHOT:PATH`.

use super::dumps::Dump;
use super::selector::{Selector, WrittenSelector};
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::{FILES, SnapshotReader};
use crate::backup::model::entry::EntryKind;
use crate::backup::model::entry::{Entry, StoredEntry};
use crate::backup::model::manifest::{Manifest, Missed, timestamp};
use crate::backup::strategy::RESTIC;
use crate::backup::strategy::path_pattern;
use crate::error::Error;
use crate::util::escape;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// The path of a stream's file inside its snapshot.
const STREAM_PATH: &str = "/backup";
/// The longest name of a node, in bytes.
const NAME_MAX: usize = 255;
const USAGE: &str = "write NODE, NODE@SNAPSHOT, NODE:PATH or NODE@SNAPSHOT:PATH";

/// A selection of a node's snapshots, and optionally of a path or dump in them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The name of a backup node.
    pub node: String,
    /// A snapshot's name or id, a time, or `latest`. `None` is the same as `latest`. A time
    /// without a zone is in UTC.
    pub snapshot: Option<String>,
    /// An absolute path as it was on the host, or the name of a dump. `None` selects everything.
    pub path: Option<PathBuf>,
}

impl FromStr for Target {
    type Err = String;

    /// Takes the node's name to end at the first `@` or `:`. See `Target::resolve` for other names.
    fn from_str(text: &str) -> Result<Target, String> {
        let (node, rest) = text.split_at(text.find(['@', ':']).unwrap_or(text.len()));
        let target = Target::in_node(node, rest)?;
        match target.dump() {
            Some(_) => Err("PATH is absolute, as it was on the node's host".into()),
            None => Ok(target),
        }
    }
}

impl Target {
    /// Parses `[@SNAPSHOT][:PATH]`, the part of a target that follows the node's name.
    pub(crate) fn in_node(node: &str, rest: &str) -> Result<Target, String> {
        let (snapshot, path) = match rest.strip_prefix('@') {
            Some(rest) => {
                let (snapshot, path) = rest.split_at(selector_length(rest));
                (Some(snapshot), path.strip_prefix(':'))
            }
            None if rest.is_empty() => (None, None),
            None => (None, Some(rest.strip_prefix(':').ok_or(USAGE)?)),
        };
        if node.is_empty() || snapshot == Some("") || path == Some("") {
            return Err(USAGE.into());
        }
        let (snapshot, path) = (snapshot.map(str::to_owned), path.map(PathBuf::from));
        if path.iter().flat_map(|it| it.components()).any(|it| it == Component::ParentDir) {
            return Err("PATH contains `..`: write it as `keepfs backup ls` shows it".into());
        }
        Ok(Target { node: node.to_owned(), snapshot, path })
    }

    /// Parses a target whose node's name may contain `@` and `:`, by comparing it with the
    /// registered names. A slash, which no name contains, may end the name.
    pub(crate) fn resolve(text: &str, catalog: &dyn Catalog) -> Result<Target, String> {
        if let Some((node, rest)) = text.split_once('/')
            && catalog.is_registered(node)
            && let Ok(target) = Target::in_node(node, rest)
        {
            return Ok(target);
        }
        let ends = text.match_indices(['@', ':']).map(|(at, _)| at).chain([text.len()]);
        let ends = ends.take_while(|end| *end <= NAME_MAX);
        let mut interpretations: Vec<_> = ends
            .map(|end| text.split_at(end))
            .filter(|(node, _)| !node.is_empty() && catalog.is_registered(node))
            .map(|(node, rest)| Target::in_node(node, rest))
            .collect();
        let selects = |candidate: &&Target| {
            candidate.choose(catalog).is_ok_and(|(_, manifest)| candidate.may_be_in(&manifest))
        };
        if interpretations.len() > 1 {
            match interpretations.iter().flatten().filter(selects).collect::<Vec<_>>()[..] {
                [] => {}
                [only] => return Ok(only.clone()),
                [Target { node: short, .. }, Target { node: long, .. }, ..] => {
                    return Err(format!(
                        "{text:?} can mean the node {short:?} or the node {long:?}: end the \
                         node's name with a slash, as in \"{}/{}\"",
                        long.escape_debug(),
                        text[long.len()..].escape_debug()
                    ));
                }
            }
        }
        interpretations.pop().unwrap_or_else(|| {
            let (node, rest) = text.split_at(text.find(['@', ':']).unwrap_or(text.len()));
            Target::in_node(node, rest)
        })
    }

    /// Returns the target for all of one snapshot.
    pub fn whole(node: &str, snapshot: &str) -> Target {
        Target { node: node.to_owned(), snapshot: Some(snapshot.to_owned()), path: None }
    }

    /// Returns whether the snapshot with this name can be selected.
    pub fn names(&self, name: &str) -> bool {
        self.selector().is_ok_and(|selector| selector.matches_name(name))
    }

    /// Returns the selector. A second in which no snapshot was finished selects one that was
    /// started then.
    pub(super) fn selector_in(&self, catalog: &dyn Catalog) -> Result<Selector, Error> {
        let selector = self.selector()?;
        let names = catalog.snapshots(&self.node)?;
        if names.iter().any(|name| selector.matches_name(name)) {
            return Ok(selector);
        }
        let started = newest_first(catalog, &self.node)?
            .find(|(_, manifest)| selector.is_start_of(manifest) && !manifest.is_outsider());
        Ok(started.map_or(selector, |(name, _)| Selector::Name(name)))
    }

    fn selector(&self) -> Result<Selector, Error> {
        self.snapshot.as_deref().map_or(Ok(Selector::Latest), str::parse).map_err(Error::Backup)
    }

    /// Returns whether it selects the newest complete snapshots.
    pub(crate) fn is_latest(&self) -> bool {
        self.selector().is_ok_and(|selector| selector == Selector::Latest)
    }

    /// Returns whether it means one snapshot: by its name, its id, or its second.
    pub(crate) fn names_a_snapshot(&self) -> bool {
        match self.selector() {
            Ok(Selector::Latest) => false,
            Ok(Selector::Period(period)) => period.is_one_second(),
            _ => true,
        }
    }

    /// Returns the name of the dump that it selects.
    pub(crate) fn dump(&self) -> Option<&str> {
        self.path.as_deref().filter(|path| path.is_relative()).and_then(Path::to_str)
    }

    /// Returns the path of the file or directory that it selects.
    pub(crate) fn file_path(&self) -> Option<&Path> {
        self.path.as_deref().filter(|path| path.is_absolute())
    }

    /// Returns the absolute path of `entry`, which is what the target selects.
    pub(super) fn top(&self, entry: &Entry) -> PathBuf {
        match &self.path {
            Some(path) => Path::new("/").join(path).components().collect(),
            None => PathBuf::from(if entry.is_directory() { "/" } else { STREAM_PATH }),
        }
    }

    pub(super) fn shown_path(&self) -> std::path::Display<'_> {
        self.path.as_deref().unwrap_or(Path::new("/")).display()
    }

    /// Returns the result of [`Target::choose`]. Without a path, adds the newest selected snapshot
    /// of each other series, preferring whole ones.
    pub fn choose_each(&self, catalog: &dyn Catalog) -> Result<Vec<(String, Manifest)>, Error> {
        let mut chosen = vec![self.choose(catalog)?];
        let mut series = BTreeSet::from([chosen[0].1.series()]);
        let selected = self.readable(catalog).into_iter().filter(|_| self.path.is_none());
        let (whole, rest): (Vec<_>, Vec<_>) =
            selected.partition(|(_, manifest)| manifest.is_whole());
        chosen.extend(
            whole.into_iter().chain(rest).filter(|(_, manifest)| series.insert(manifest.series())),
        );
        Ok(chosen)
    }

    /// Returns the newest selected snapshot that is whole. An explicit selector falls back to one
    /// that is not, and a time to the newest snapshot before it. Reads only manifests.
    pub fn choose(&self, catalog: &dyn Catalog) -> Result<(String, Manifest), Error> {
        let node = &self.node;
        let selector = self.selector_as_of(catalog)?;
        let mut fallback = None;
        let is_named = selector != Selector::Latest;
        let names = catalog.snapshots(node)?.into_iter().rev();
        for name in names.filter(|name| selector.matches_name(name)) {
            let manifest =
                catalog.manifest(node, &name).and_then(|manifest| Manifest::from_json(&manifest));
            match manifest {
                Ok(manifest) if !selector.matches(&name, &manifest) => {}
                Ok(manifest) if manifest.is_whole() && self.may_be_in(&manifest) => {
                    return Ok((name, manifest));
                }
                Ok(manifest) => fallback = fallback.or(Some((name, manifest))),
                Err(error) if is_named => return Err(error),
                Err(error) => log::error!("backup of {node}: {name}: {error}"),
            }
        }
        fallback.filter(|_| is_named).ok_or_else(|| self.not_found(catalog))
    }

    /// Returns the snapshots that the selector matches, the newest first. A time has no fallback.
    pub(crate) fn selected(&self, catalog: &dyn Catalog) -> Vec<(String, Manifest)> {
        self.matching(catalog, self.selector_in(catalog))
    }

    /// Like [`Target::selected`], with the snapshots to which a time falls back.
    fn readable(&self, catalog: &dyn Catalog) -> Vec<(String, Manifest)> {
        self.matching(catalog, self.selector_as_of(catalog))
    }

    fn matching(
        &self,
        catalog: &dyn Catalog,
        selector: Result<Selector, Error>,
    ) -> Vec<(String, Manifest)> {
        let Ok(selector) = selector else { return Vec::new() };
        let all = newest_first(catalog, &self.node).into_iter().flatten();
        all.filter(|(name, manifest)| selector.matches(name, manifest)).collect()
    }

    pub(super) fn has_dumps(&self, catalog: &dyn Catalog) -> bool {
        self.readable(catalog).iter().any(|(_, manifest)| manifest.is_one_file())
    }

    /// Explains why no snapshot can be used.
    pub(super) fn not_found(&self, catalog: &dyn Catalog) -> Error {
        let node = &self.node;
        let has_readable = newest_first(catalog, node).into_iter().flatten().next().is_some();
        if !has_readable
            && let Some(newest) = catalog.snapshots(node).unwrap_or_default().last()
            && let Err(error) = catalog.manifest(node, newest)
        {
            return error;
        }

        let selected = self.readable(catalog);
        if selected.is_empty()
            && let Ok(Selector::Period(period)) = self.selector()
            && let Some(oldest) = catalog.snapshots(node).unwrap_or_default().first()
        {
            let last = timestamp(period.last);
            return Error::Backup(format!(
                "{node} has no snapshot until {last}; its oldest is {oldest}"
            ));
        }

        let named = self.snapshot.as_ref().filter(|_| !self.is_latest());
        let dumps = selected.iter().filter_map(|(_, manifest)| Dump::of(manifest));
        let dumps = Vec::from_iter(dumps.map(|dump| dump.name()).collect::<BTreeSet<_>>());
        let is_unknown_dump = !selected.iter().any(|(_, manifest)| self.may_be_in(manifest));
        let path = self.shown_path();
        let list = format!("`keepfs backup list {}`", escape::argument(node));

        Error::Backup(match (named, self.dump()) {
            (Some(selector), _) if selected.is_empty() => {
                format!("{node} has no snapshot {selector}")
            }
            _ if selected.is_empty() && has_readable => {
                format!(
                    "{node} has only streams of outsiders; name one of those that {list} shows: \
                 {node}@SNAPSHOT"
                )
            }
            _ if selected.is_empty() => format!("{node} has no snapshot"),
            (_, Some(dump)) if is_unknown_dump => format!(
                "{node} has no dump {dump:?}; its dumps are {dumps:?}. For a file, PATH is \
                 absolute, as it was on the node's host"
            ),
            (Some(selector), _) => format!("there is no {path} in {node}@{selector}"),
            (None, None) if self.path.is_some() => {
                format!("no complete snapshot of {node} has {path}; {list} shows all")
            }
            (None, _) => format!(
                "{node} has no complete snapshot; name one of those that {list} shows: \
                 {node}@SNAPSHOT"
            ),
        })
    }

    /// Returns whether a snapshot is partial, and the target is in none of its gaps. One that is
    /// selected by its name or id is read as it is.
    pub(super) fn is_beside_gaps(&self, manifest: &Manifest) -> bool {
        let is_in = |gap: &Missed| self.file_path().is_some_and(|it| it.starts_with(&gap.path));
        manifest.is_partial()
            && matches!(self.selector(), Ok(Selector::Latest | Selector::Period(_)))
            && !manifest.run.iter().flat_map(|run| &run.missed).any(is_in)
    }

    /// Returns false if the manifest shows that the snapshot cannot have the path or dump.
    pub(super) fn may_be_in(&self, manifest: &Manifest) -> bool {
        if let Some(name) = self.dump() {
            return Dump::of(manifest).is_some_and(|dump| dump.is_called(name));
        }
        let Some(path) = &self.path else { return true };
        let overlaps = |root: &Path| path_pattern::overlaps(root, path);
        match &manifest.run {
            // restic stores relative paths as they were given, but records them as absolute.
            Some(run) if run.strategy == RESTIC => true,
            Some(run) => run.paths.iter().any(|root| overlaps(Path::new(root))),
            None => {
                overlaps(Path::new(STREAM_PATH))
                    || manifest.directory
                    || manifest.expanded.is_some()
            }
        }
    }

    /// Returns the target's entry in the open snapshot, or an error that names `snapshot`.
    pub fn find(
        &self,
        reader: &dyn SnapshotReader,
        manifest: &Manifest,
        snapshot: &str,
    ) -> Result<StoredEntry, Error> {
        let missing = || Error::Backup(format!("there is no {} in {snapshot}", self.shown_path()));
        self.locate(reader, reader.root(), manifest)?.ok_or_else(missing)
    }

    /// Looks the target up in the snapshot whose top directory is `root`.
    pub(super) fn locate(
        &self,
        reader: &dyn SnapshotReader,
        root: StoredEntry,
        manifest: &Manifest,
    ) -> Result<Option<StoredEntry>, Error> {
        let whole = Path::new(if manifest.is_one_file() { STREAM_PATH } else { "/" });
        let path = self.file_path().unwrap_or(whole);
        // Members of an archive are addressed as if they had been backed up directly.
        let is_in_archive =
            manifest.directory || manifest.expanded.is_some() && path != Path::new(STREAM_PATH);
        let path = match is_in_archive {
            true => &Path::new("/").join(FILES).join(path.strip_prefix("/").unwrap_or(path)),
            false => path,
        };
        let found = descend(reader, root.clone(), path)?;
        if found.as_ref().is_some_and(|it| !matches!(it.entry.kind, EntryKind::Link(_))) {
            return Ok(found);
        }

        let Some(real) = file_behind(reader, manifest, path)? else { return Ok(found) };
        let mut file = descend(reader, root, &real)?;
        if let Some(file) = &mut file {
            file.entry.name = path.file_name().unwrap_or_default().as_bytes().to_vec();
        }
        Ok(file.or(found))
    }
}

/// Returns the entry at `path` below the directory `found`.
pub(crate) fn descend(
    reader: &dyn SnapshotReader,
    mut found: StoredEntry,
    path: &Path,
) -> Result<Option<StoredEntry>, Error> {
    for part in path.components() {
        let Component::Normal(name) = part else { continue };
        let entries = match found.entry.is_directory() {
            true => reader.list(&found)?,
            false => Vec::new(),
        };
        let next = entries.into_iter().find(|next| next.entry.name == name.as_bytes());
        let Some(next) = next else { return Ok(None) };
        found = next;
    }
    Ok(Some(found))
}

/// Returns where a run has stored the file that its strategy names by the link `path`.
fn file_behind(
    reader: &dyn SnapshotReader,
    manifest: &Manifest,
    path: &Path,
) -> Result<Option<PathBuf>, Error> {
    let asked = manifest.run.as_ref().map_or(&[][..], |run| &run.paths);
    let names_it = |pattern: &Path| {
        pattern.iter().count() == path.iter().count() && path_pattern::covers(pattern, path)
    };
    if !asked.iter().any(|it| names_it(Path::new(it))) {
        return Ok(None);
    }
    let Some(scope) = reader.origin(manifest.snapshot)?.scope else { return Ok(None) };

    // A link below another path is no root, and release 0.1.4 stored no link at all.
    let root = scope.roots.iter().find(|root| root.path == path);
    Ok(root.map_or_else(|| scope.target_of(asked, path).map(Path::to_owned), |it| it.real.clone()))
}

/// Returns the length of the selector in `SNAPSHOT[:PATH]`. A time of day contains colons too.
fn selector_length(text: &str) -> usize {
    let ends: Vec<_> = text.match_indices(':').map(|(at, _)| at).chain([text.len()]).collect();
    // A time has at most three colons, one of them in its offset.
    let mut candidates = ends.iter().take(4).rev().map(|end| &text[..*end]);
    let selector = candidates
        .find(|prefix| !prefix.contains(":/") && WrittenSelector::parse(prefix).is_some());
    selector.map_or(ends[0], str::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_targets() {
        let parsed = |text: &str| text.parse::<Target>();
        let target = |snapshot: Option<&str>, path: Option<&str>| Target {
            node: "db1".into(),
            snapshot: snapshot.map(str::to_owned),
            path: path.map(PathBuf::from),
        };
        assert_eq!(parsed("db1"), Ok(target(None, None)));
        assert_eq!(parsed("db1@2026-12"), Ok(target(Some("2026-12"), None)));
        assert_eq!(parsed("db1:/srv/a@b:c"), Ok(target(None, Some("/srv/a@b:c"))));
        assert_eq!(parsed("db1@1a2b3c4d:/etc"), Ok(target(Some("1a2b3c4d"), Some("/etc"))));
        for invalid in ["", "@x", "db1@", "db1:etc", ":/etc"] {
            assert!(parsed(invalid).is_err(), "{invalid}");
        }
    }
}
