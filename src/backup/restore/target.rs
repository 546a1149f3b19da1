//! What people call a snapshot, or something in it: `NODE`, `NODE@SNAPSHOT`, `NODE:PATH`.

use crate::backup::catalogue::{Catalogue, newest_first};
use crate::backup::engine::{Browsed, FILES};
use crate::backup::entry::Found;
use crate::backup::manifest::Manifest;
use crate::cluster::snapshots::manifest_name;
use crate::error::Error;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// Where a stream is in its snapshot.
const STREAM: &str = "/backup";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// A registered host.
    pub node: String,
    /// The beginning of a snapshot's name, or its id at the end of that. `None`: the newest that is
    /// complete.
    pub snapshot: Option<String>,
    /// As it was on the host. `None`: all that is in the snapshot.
    pub path: Option<PathBuf>,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        let (name, path) = match text.split_once(':') {
            Some((name, path)) => (name, Some(PathBuf::from(path))),
            None => (text, None),
        };
        let (node, snapshot) = match name.split_once('@') {
            Some((node, snapshot)) => (node, Some(snapshot.to_owned())),
            None => (name, None),
        };
        if node.is_empty() || snapshot.as_ref().is_some_and(String::is_empty) {
            return Err("say NODE, NODE@SNAPSHOT, NODE:PATH or NODE@SNAPSHOT:PATH".into());
        }
        if path.as_ref().is_some_and(|path| !path.is_absolute()) {
            return Err("PATH is absolute, as it was on the node's host".into());
        }
        Ok(Target { node: node.to_owned(), snapshot, path })
    }
}

impl Target {
    /// All of one snapshot.
    pub fn whole(node: &str, snapshot: &str) -> Target {
        Target { node: node.to_owned(), snapshot: Some(snapshot.to_owned()), path: None }
    }

    /// Whether a snapshot of this name may be meant.
    pub fn names(&self, name: &str) -> bool {
        // Its directory in a mount has the kind in its name.
        let by_directory = self.snapshot.as_deref().and_then(manifest_name);
        let meant = by_directory.as_ref().or(self.snapshot.as_ref());
        meant.is_none_or(|meant| name.starts_with(meant) || name.ends_with(&format!("-{meant}")))
    }

    /// What [`Target::choose`] gives, and then the newest that is meant of each other series,
    /// whole if any is: a node may back up several things.
    pub fn choose_each(&self, catalogue: &dyn Catalogue) -> Result<Vec<(String, Manifest)>, Error> {
        let mut chosen = vec![self.choose(catalogue)?];
        let mut series = BTreeSet::from([chosen[0].1.series()]);
        let all = newest_first(catalogue, &self.node)?;
        let meant = all.filter(|(name, _)| self.path.is_none() && self.names(name));
        let (whole, rest): (Vec<_>, Vec<_>) = meant.partition(|(_, it)| it.is_whole());
        chosen.extend(whole.into_iter().chain(rest).filter(|(_, it)| series.insert(it.series())));
        Ok(chosen)
    }

    /// The newest snapshot that is meant and whole; one that is not only if it is named.
    pub fn choose(&self, catalogue: &dyn Catalogue) -> Result<(String, Manifest), Error> {
        let (node, mut other) = (&self.node, None);
        for name in catalogue.snapshots(node)?.into_iter().rev().filter(|name| self.names(name)) {
            let manifest =
                catalogue.manifest(node, &name).and_then(|manifest| Manifest::from_json(&manifest));
            match manifest {
                Ok(manifest) if manifest.is_whole() && self.is_in(&manifest) => {
                    return Ok((name, manifest));
                }
                Ok(manifest) => other = other.or(Some((name, manifest))),
                Err(error) if self.snapshot.is_some() => return Err(error),
                Err(error) => log::error!("backup of {node}: {name}: {error}"),
            }
        }
        if let Some(named) = other.take_if(|_| self.snapshot.is_some()) {
            return Ok(named);
        }
        Err(Error::Backup(match (&self.snapshot, &self.path, other) {
            (Some(meant), ..) => format!("{node} has no snapshot {meant}"),
            (None, _, None) => format!("{node} has no snapshot"),
            (None, Some(path), _) => format!(
                "no complete snapshot of {node} has {}; `keepfs backup list {node}` shows all",
                path.display()
            ),
            (None, None, _) => format!(
                "{node} has no complete snapshot; name one of those that `keepfs backup list \
                 {node}` shows: {node}@SNAPSHOT"
            ),
        }))
    }

    /// Whether a snapshot is of this path, or of something in it.
    fn is_in(&self, manifest: &Manifest) -> bool {
        let Some(path) = &self.path else { return true };
        let is_near = |root: &Path| path.starts_with(root) || root.starts_with(path);
        match &manifest.run {
            Some(run) => run.paths.iter().any(|root| is_near(Path::new(root))),
            None => is_near(Path::new(STREAM)) || manifest.expanded.is_some(),
        }
    }

    /// The entry that is meant, in its snapshot.
    pub fn find(
        &self,
        browsed: &dyn Browsed,
        manifest: &Manifest,
        snapshot: &str,
    ) -> Result<Found, Error> {
        let whole = Path::new(if manifest.is_one_file() { STREAM } else { "/" });
        let path = self.path.as_deref().unwrap_or(whole);
        // What is in an archive is asked for as if it had been backed up itself.
        let is_in_archive =
            manifest.directory || manifest.expanded.is_some() && path != Path::new(STREAM);
        let path = match is_in_archive {
            true => &Path::new("/").join(FILES).join(path.strip_prefix("/").unwrap_or(path)),
            false => path,
        };
        let mut found = browsed.root();
        for part in path.components() {
            let Component::Normal(name) = part else { continue };
            let entries = match found.entry.is_directory() {
                true => browsed.list(&found)?,
                false => Vec::new(),
            };
            let next = entries.into_iter().find(|next| next.entry.name == name.as_bytes());
            found = next.ok_or_else(|| {
                Error::Backup(format!("there is no {} in {snapshot}", path.display()))
            })?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_as_people_write_them() {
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
        for wrong in ["", "@x", "db1@", "db1:etc", ":/etc"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
