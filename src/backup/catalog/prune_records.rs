//! Stores prune records in the tree. They are kept next to the manifests, and are signed and
//! protected from users in the same way.
//!
//! The node's owner writes one for each prune. A record with `indexes` and an empty `replaced`
//! indexes data that a snapshot needs again. Tombstones are in further records, and name what
//! `done.by` has deleted. Such a record is void once the log has taken a `rebuilt` manifest at or
//! after `done.at`.

use super::errors::failed;
use super::{SNAPSHOTS, TreeCatalog, find_manifest, node_directory};
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::PruneRecord;
use crate::cluster::Failure;
use crate::error::Error;
use crate::tree::{Command, Refusal, Zxid};
use jiff::Timestamp;

const NAME_PREFIX: &str = ".pruned-";

/// A prune record and its entry in the tree.
pub struct PruneEntry {
    name: String,
    /// The zxid of the entry's last change, for a conditional delete.
    seen: Zxid,
    pub record: PruneRecord,
}

impl TreeCatalog {
    /// Returns the host's prune records. Skips invalid ones, so that a forged record deletes
    /// nothing.
    pub(super) fn prunes(&self, host: &str) -> Result<Vec<PruneEntry>, Error> {
        let tree = self.cluster.tree();
        let Ok(snapshots) = tree.lookup(node_directory(&tree, host)?, SNAPSHOTS.as_bytes()) else {
            return Ok(Vec::new());
        };
        let names = tree.names(snapshots).filter(|name| name.starts_with(NAME_PREFIX.as_bytes()));
        let names = names.filter_map(|name| String::from_utf8(name.to_vec()).ok());
        let entries: Result<Vec<_>, Error> =
            names.map(|name| Ok((find_manifest(&tree, host, &name)?, name))).collect();
        drop(tree);
        let read = |((seen, json), name): ((Zxid, Vec<u8>), String)| {
            let checked =
                self.vault.check_manifest(&json).and_then(|()| PruneRecord::from_json(&json));
            let record = checked.inspect_err(|error| log::debug!("backup of {host}: {error}"));
            Some(PruneEntry { name, seen, record: record.ok()? })
        };
        Ok(entries?.into_iter().filter_map(read).collect())
    }

    pub(super) fn record_prune(&self, host: &str, pruned: &PruneRecord) -> Result<(), Error> {
        let json = pruned.to_json();
        let name = format!("{NAME_PREFIX}{}", FileId::of(&json).short()).into_bytes().into();
        let manifest = self.vault.sign(&json)?.into();
        // Release the tree before submitting a command that changes it.
        let host = node_directory(&self.cluster.tree(), host)?;
        self.submit(Command::RecordSnapshot { host, name, size: None, manifest })
    }

    /// Deletes the records of prunes that finished before `before`.
    pub(super) fn forget_prunes(&self, host: &str, before: Timestamp) -> Result<(), Error> {
        let is_old = |prune: &PruneEntry| {
            prune.record.done.at.parse::<Timestamp>().is_ok_and(|done| done < before)
        };
        for PruneEntry { name, seen, .. } in self.prunes(host)?.into_iter().filter(is_old) {
            let host = node_directory(&self.cluster.tree(), host)?;
            self.submit(Command::ForgetSnapshot { host, name: name.into_bytes().into(), seen })?;
        }
        Ok(())
    }

    fn submit(&self, command: Command) -> Result<(), Error> {
        let session = self.cluster.wait_for_session();
        match session.and_then(|session| self.cluster.submit_and_wait(session, command)) {
            // `NotFound` means that another replica has already deleted the entry.
            Ok(_) | Err(Failure::Refused(Refusal::NotFound)) => Ok(()),
            Err(failure) => Err(failed("record a prune in", failure)),
        }
    }
}
