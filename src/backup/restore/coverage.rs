//! Decides whether the backups that a restore reads would have saved a path, had it existed.

use super::details::SavedFiles;
use crate::backup::excludes::Excludes;
use crate::backup::model::origin::{Root, Scope};
use crate::backup::model::walk_rules::WalkRules;
use crate::backup::strategy::path_pattern::covers;
use crate::error::Error;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Saved,
    /// It is in a saved path, but the backup left it out or would have.
    LeftOut,
    /// It is in none of the saved paths.
    Outside,
}

/// The scopes of the snapshots that a restore reads. Paths are those on the node's host.
pub(super) struct Coverage<'a> {
    sources: &'a [SavedFiles],
    /// The patterns of a source, by its position and root. They are compiled on first use.
    excludes: BTreeMap<(usize, &'a Path), Excludes>,
}

impl<'a> Coverage<'a> {
    pub fn new(sources: &'a [SavedFiles]) -> Coverage<'a> {
        Coverage { sources, excludes: BTreeMap::new() }
    }

    /// Judges a path. A snapshot without a scope counts as having saved all of its paths.
    ///
    /// Snapshots that overlap must agree. The exception is a directory that one excludes and
    /// another backs up as a path of its own: only the latter supplies it.
    pub fn verdict(&mut self, path: &Path, is_directory: bool) -> Result<Verdict, Error> {
        let name = lossy(path);
        let mut saving_roots = Vec::new();
        let mut excluded = Vec::new();

        for (position, source) in self.sources.iter().enumerate() {
            let Some(scope) = &source.scope else {
                let paths = source.paths.iter().map(PathBuf::as_path);
                saving_roots.extend(paths.filter(|root| covers(root, path) && *root != path));
                continue;
            };
            let Some(root) = scope.roots.iter().find(|root| name.starts_with(&root.path)) else {
                continue;
            };
            if is_left_out(scope, &name) {
                return Ok(Verdict::LeftOut);
            }

            let excludes = self.excludes(position, scope, root)?;
            let depth = name.iter().count() - root.path.iter().count();
            let is_excluded =
                |step: &&Path| excludes.excludes(step, is_directory || *step != path, |_| ());
            match path.ancestors().take(depth).filter(is_excluded).last() {
                Some(outermost) => excluded.push(outermost),
                None => saving_roots.push(&root.path),
            }
        }

        let is_supplied = |step: &&Path| saving_roots.iter().all(|root| root.starts_with(step));
        Ok(match saving_roots.is_empty() {
            true if excluded.is_empty() => Verdict::Outside,
            false if excluded.iter().all(is_supplied) => Verdict::Saved,
            _ => Verdict::LeftOut,
        })
    }

    fn excludes(
        &mut self,
        position: usize,
        scope: &Scope,
        root: &'a Root,
    ) -> Result<&Excludes, Error> {
        Ok(match self.excludes.entry((position, &root.path)) {
            Entry::Occupied(compiled) => compiled.into_mut(),
            Entry::Vacant(slot) => slot.insert(Excludes::of_scope(scope, root)?),
        })
    }

    /// Returns whether a strategy names `path`. No boundary above it applies in it.
    pub fn is_named(&self, path: &Path) -> bool {
        let name = lossy(path);
        self.scopes().any(|scope| scope.named.contains(&name))
    }

    /// Returns whether a filesystem that is mounted at `path` now can be one that was saved.
    pub fn has_filesystem(&self, path: &Path) -> bool {
        let name = lossy(path);
        let has_it = |scope: &Scope| scope.filesystems.contains(&name);
        self.sources.iter().any(|source| source.scope.as_ref().is_none_or(has_it))
    }

    /// Returns whether a file in the directory `on_disk` keeps its contents out of a backup.
    pub fn is_tagged(&self, on_disk: &Path) -> bool {
        self.scopes().any(|scope| {
            let mut rules = WalkRules::default();
            rules.settings.exclude_caches = scope.exclude_caches;
            rules.settings.exclude_if_present = scope.exclude_if_present.clone();
            rules.is_tagged(on_disk)
        })
    }

    fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.sources.iter().filter_map(|source| source.scope.as_ref())
    }
}

/// Returns whether `path` is behind a boundary of the walk. A named path below one was saved.
fn is_left_out(scope: &Scope, path: &Path) -> bool {
    let mut steps = path.ancestors().take_while(|step| !scope.named.iter().any(|it| it == step));
    steps.any(|step| scope.left_out.iter().any(|boundary| boundary == step))
}

fn lossy(path: &Path) -> PathBuf {
    PathBuf::from(path.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::super::details::SourceHost;
    use super::Verdict::{LeftOut, Outside, Saved};
    use super::*;

    /// Parses words: the root, further named paths, `-PATTERN`, `^BOUNDARY` and `=REAL_ROOT`.
    fn source(words: &str) -> SavedFiles {
        let with = |sign| words.split(' ').filter_map(move |word| word.strip_prefix(sign));
        let named: Vec<_> = with('/').map(|path| Path::new("/").join(path)).collect();
        let root = Root { path: named[0].clone(), real: with('=').next().map(PathBuf::from) };
        let scope = Scope {
            roots: vec![root],
            named: named.clone(),
            patterns: with('-').map(str::to_owned).collect(),
            left_out: with('^').map(PathBuf::from).collect(),
            ..Scope::default()
        };
        let host = SourceHost::Named("a".into());
        SavedFiles {
            snapshot: String::new(),
            host,
            certificate: None,
            is_written: false,
            paths: named,
            scope: Some(scope),
            flaw: None,
        }
    }

    /// B43
    #[test]
    fn only_what_every_overlapping_backup_would_have_saved_counts_as_saved() {
        for (sources, path, expected) in [
            ("/srv/app", "/srv/app/a/b", Saved),
            ("/srv/app", "/srv/other", Outside),
            ("/srv/app", "/srv/app2", Outside),
            ("/srv -*.log", "/srv/a/b.log", LeftOut),
            ("/srv -*.log -!b.log", "/srv/a/b.log", Saved),
            ("/srv -cache/", "/srv/cache/", LeftOut),
            ("/srv -cache/", "/srv/cache/a", LeftOut),
            ("/srv -cache/", "/srv/cache", Saved),
            ("/srv/cache -cache", "/srv/cache/a", Saved),
            ("/srv =/disk/srv -/disk/srv/tmp", "/srv/tmp/a", LeftOut),
            ("/srv ^/srv/nfs", "/srv/nfs/a", LeftOut),
            ("/srv /srv/nfs/in ^/srv/nfs", "/srv/nfs/in/a", Saved),
            ("/srv /srv/nfs/in ^/srv/nfs", "/srv/nfs/out", LeftOut),
            ("/srv -db, /srv/db", "/srv/db/wal", Saved),
            ("/srv -db, /srv/db -wal", "/srv/db/wal", LeftOut),
            ("/srv -db, /srv/db/one", "/srv/db/two", LeftOut),
            ("/srv -db, /srv, /srv/db/one", "/srv/db/two", LeftOut),
            ("/srv/app -*.log, /srv", "/srv/app/a.log", LeftOut),
            ("/srv ^/srv/db, /srv/db", "/srv/db/a", LeftOut),
        ] {
            let saved: Vec<_> = sources.split(", ").map(source).collect();
            let name = Path::new(path.trim_end_matches('/'));
            let verdict = Coverage::new(&saved).verdict(name, path.ends_with('/')).unwrap();
            assert_eq!(verdict, expected, "{path} with {sources}");
        }
    }
}
