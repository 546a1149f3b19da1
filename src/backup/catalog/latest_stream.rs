//! Selects the snapshot that a host's `backup` file returns when read: the latest complete stream.

use super::errors::failed;
use super::{Catalog, STREAM, TreeCatalog, find_manifest, newest_first, node_directory};
use crate::backup::model::manifest::Manifest;
use crate::backup::model::writer::shown_stream;
use crate::cluster::Failure;
use crate::error::Error;
use crate::tree::{Command, Name, Refusal};

impl TreeCatalog {
    /// Returns the manifests of the host's streams, newest first. Skips unreadable ones.
    pub(super) fn streams<'a>(
        &'a self,
        host: &'a str,
    ) -> Result<impl Iterator<Item = Manifest> + 'a, Error> {
        Ok(newest_first(self, host)?.map(|(_, manifest)| manifest).filter(Manifest::is_stream))
    }

    /// Returns the name and size in bytes of the latest complete stream other than `except`.
    pub(super) fn latest_complete_stream(
        &self,
        host: &str,
        except: &str,
    ) -> Result<Option<(Name, u64)>, Error> {
        let latest =
            shown_stream(self.streams(host)?.filter(|it| it.has_stream() && it.name() != except));
        Ok(latest.map(|manifest| (manifest.name().into_bytes().into(), manifest.bytes)))
    }

    /// Points `backup` at the latest complete stream.
    ///
    /// The state machine only retargets `backup` when its current manifest is amended. This
    /// therefore amends that manifest with unchanged contents, which has no effect if a newer
    /// stream has been committed meanwhile.
    pub(super) fn update_latest_stream(&self, host: &str) -> Result<(), Error> {
        let attempt = "update the latest stream in";
        let mut is_caught_up = false;
        loop {
            let tree = self.cluster.tree();
            let ino = node_directory(&tree, host)?;
            let stream = tree.lookup(ino, STREAM.as_bytes()).ok();
            let Some(name) = stream.and_then(|file| tree.stream_latest(file)) else {
                return Ok(());
            };
            let current = String::from_utf8_lossy(&name).into_owned();
            let (seen, manifest) = find_manifest(&tree, host, &current)?;
            drop(tree);
            self.verify_manifest(&current, &manifest)?;
            let shows = self.latest_complete_stream(host, "")?;
            if shows.as_ref().is_none_or(|(newest, _)| *newest == name) {
                return Ok(());
            }
            // Catch up first: a lagging replica could select a deleted snapshot.
            if !std::mem::replace(&mut is_caught_up, true) {
                self.now()?;
                continue;
            }
            let manifest = manifest.into();
            let command = Command::AmendSnapshot { host: ino, name, seen, manifest, shows };
            let session = self.cluster.wait_for_session().map_err(|f| failed(attempt, f))?;
            match self.cluster.submit_and_wait(session, command) {
                // Check again, because the new target may have been marked bad meanwhile.
                Ok(_) | Err(Failure::Refused(Refusal::AlreadyExists | Refusal::NotFound)) => {}
                Err(failure) => return Err(failed(attempt, failure)),
            }
        }
    }
}
