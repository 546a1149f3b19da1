//! Copies the files of a repository that only a leaving replica has to a replica that stays.
//!
//! Any replica can do this for any other, with the requests that ordinary replication uses. It
//! needs no key, because it compares files. The reconcilers make the further copies.

use crate::backup::file_id::{FileId, FileKind};
use crate::backup::io::throttle::Throttled;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::repository::Repository;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::peers::{Peer, PeerRequest, Peers};
use crate::backup::transfer::receipt::{self, ReceiptReply};
use crate::error::Error;
use std::collections::BTreeSet;
use std::io::{self, Read};

pub type Files = BTreeSet<FileKey>;

/// Access to every replica's copy of one repository, this replica's included.
pub struct Handover<'a> {
    pub repository: &'a Repository,
    pub peers: &'a dyn Peers,
    /// Counts the bytes that are copied, and stops the work.
    pub progress: &'a ProgressTracker,
}

impl Handover<'_> {
    /// Returns the files on `peer` that the `recorded` snapshots may need.
    pub fn held_by(&self, peer: &Peer, recorded: &BTreeSet<FileId>) -> Result<Files, Error> {
        let obsolete = self.repository.store.going().obsolete_indexes();
        let mut files = self.inventory(peer)?;

        // With `key = host`, a reference list may name an obsolete index.
        files.retain(|(kind, id)| match kind {
            FileKind::Pack => true,
            FileKind::Index => !obsolete.contains(id) || self.repository.credentials.are_hosts(),
            FileKind::Snapshot => recorded.contains(id),
        });

        // A replica without a copy has only the indexes that its readers have cached.
        let is_copy = files.iter().any(|(kind, _)| *kind != FileKind::Index);
        Ok(if is_copy { files } else { Files::new() })
    }

    /// Returns those of `files` for which `peer` gives a receipt.
    pub fn verified_on(&self, peer: &Peer, files: &Files) -> Result<Files, Error> {
        let mut present = &self.inventory(peer)? & files;
        let mut unread = usize::MAX;

        while !present.is_empty() {
            self.progress.go_on()?;
            let list = Vec::from_iter(present.iter().copied());
            let reply = match self.is_me(peer) {
                true => receipt::verify_files(&self.repository.store, &list)?,
                false => self.repository.ask(peer, &list)?,
            };

            match reply {
                ReceiptReply::Has(_) => break,
                ReceiptReply::Reading(left) if left < unread => unread = left,
                ReceiptReply::Lacks(damaged) if damaged.iter().any(|it| present.contains(it)) => {
                    present.retain(|file| !damaged.contains(file));
                }
                _ => return Err(Error::Backup(format!("{} does not verify its files", peer.name))),
            }
        }
        Ok(present)
    }

    /// Copies one file, within the node's `bandwidth`. It is then verified and durable on `to`.
    pub fn copy(&self, (kind, id): FileKey, from: &Peer, to: &Peer) -> Result<(), Error> {
        let store = &self.repository.store;
        let name = PeerRequest::File { repository: self.repository.id(), kind, id };

        let (length, data): (u64, Box<dyn Read + Send>) = if self.is_me(from) {
            let (file, length) = store.open_file(kind, id)?;
            (length, Box::new(file))
        } else {
            let fetched = self.peers.fetch(from.id, &name);
            fetched.map_err(Error::network("fetch a backup from", &from.name))?
        };
        let data = Counted { data, progress: self.progress };
        let mut data = Throttled { data, throttle: store.pace() };

        if self.is_me(to) {
            return store.receive(kind, id, length, &mut data);
        }
        let pushed = self.peers.push(to.id, &name, length, &mut data);
        pushed.map(drop).map_err(Error::network("copy a backup to", &to.name))
    }

    fn inventory(&self, peer: &Peer) -> Result<Files, Error> {
        match self.is_me(peer) {
            true => self.repository.store.files(),
            false => Ok(self.repository.inventory(peer)?.files().copied().collect()),
        }
    }

    fn is_me(&self, peer: &Peer) -> bool {
        peer.id == self.peers.me().id
    }
}

struct Counted<'a> {
    data: Box<dyn Read + Send>,
    progress: &'a ProgressTracker,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.progress.go_on().map_err(io::Error::other)?;
        self.data.read(buffer).inspect(|count| self.progress.has_read(*count as u64))
    }
}
