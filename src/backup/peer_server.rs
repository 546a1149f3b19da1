//! The server for peers' backup requests: it receives and serves files, inventories and receipts.

use super::catalog::{Catalog, sidecar};
use super::file_id::{FileId, FileKind};
use super::gc::{references, unlisted};
use super::ingest::commit::Recorded;
use super::metrics::Metrics;
use super::repository::Repositories;
use super::store::registry::StoreRegistry;
use super::store::{Residency, Store};
use super::transfer::peers::PeerRequest;
use super::transfer::receipt::{self, Inventory};
use crate::error::Error;
use crate::peers::rpc::bulk::BulkHandler;
use crate::tree::ReplicaId;
use crate::util::disk_reserve;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::sync::{Arc, Weak};

/// The size limit of a [`Recorded`], which has two names.
const RECORDED_BYTES_MAX: u64 = 4096;

/// The handler for this replica's repositories. It holds no strong reference to the Raft node,
/// whose transport owns it.
pub struct Service {
    pub stores: Arc<StoreRegistry>,
    pub metrics: Arc<Metrics>,
    pub catalog: Weak<dyn Catalog>,
    pub repositories: Weak<Repositories>,
}

impl Service {
    /// Gives a copy its `config` and key files, without which restic cannot open it.
    fn ensure_keys(&self, store: &Store, id: FileId) -> Result<(), Error> {
        if store.has_keys() {
            return Ok(());
        }
        let stopping = || Error::Backup("this replica is stopping".into());
        let catalog = self.catalog.upgrade().ok_or_else(stopping)?;
        let repositories = self.repositories.upgrade().ok_or_else(stopping)?;

        // The credentials of a new repository may not be applied here yet.
        catalog.now()?;
        for node in catalog.hosts()? {
            if let Ok(Some(repository)) = repositories.of_host(&node, &*catalog)
                && repository.id() == id
            {
                return repositories.lay_out(&node, &repository);
            }
        }
        Err(Error::Backup(format!("no backup node has the repository {id}")))
    }
}

impl BulkHandler for Service {
    /// Stores a file and replies with no data once it is durable and verified, or replies to a
    /// receipt request with a [`receipt::ReceiptReply`].
    fn receive(
        &self,
        _from: ReplicaId,
        name: &str,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        let name = PeerRequest::parse(name).map_err(io::Error::other)?;
        let repository = name
            .repository()
            .ok_or_else(|| io::Error::other("the repository list can only be fetched"))?;
        let store = self.stores.get(repository).map_err(to_peer_error)?;
        let discard = |data: &mut dyn Read| {
            io::copy(&mut data.take(length), &mut io::sink()).map(|_| Vec::new())
        };

        match name {
            PeerRequest::File { kind, id, .. } if store.proven(kind, id).is_some() => discard(data),
            PeerRequest::Repacked { pack, .. } if store.proven(FileKind::Pack, pack).is_some() => {
                discard(data)
            }
            PeerRequest::Repacked { pack, .. } => {
                store.receive_repacked(pack, length, data).map_err(to_peer_error)?;
                self.metrics.add_received();
                Ok(Vec::new())
            }
            PeerRequest::File { kind, id, .. } => {
                store.receive(kind, id, length, data).map_err(to_peer_error)?;
                self.metrics.add_received();
                Ok(Vec::new())
            }
            PeerRequest::Stays { .. } if store.residency().current() != Residency::Stays => {
                Err(io::Error::other("this replica does not keep a copy of the repository"))
            }
            PeerRequest::Receipt { .. } | PeerRequest::Stays { .. } => {
                let files = receipt::decode_file_list(data.take(length)).map_err(to_peer_error)?;
                self.ensure_keys(&store, repository).map_err(to_peer_error)?;
                Ok(receipt::verify_files(&store, &files).map_err(to_peer_error)?.to_json())
            }
            PeerRequest::Pruned { .. } => {
                let files = receipt::decode_file_list(data.take(length)).map_err(to_peer_error)?;
                let pruned = unlisted::answer(&store, files).map_err(to_peer_error)?;
                Ok(receipt::encode_file_list(&pruned).into_bytes())
            }
            PeerRequest::Beside { .. } => {
                let recorded: Recorded =
                    serde_json::from_reader(data.take(length.min(RECORDED_BYTES_MAX)))?;
                let catalog = self.catalog.upgrade().ok_or(io::ErrorKind::NotConnected)?;

                catalog.now().map_err(to_peer_error)?;
                recorded.store(&*catalog, &store, repository).map_err(to_peer_error)?;
                Ok(Vec::new())
            }
            PeerRequest::Inventory { .. }
            | PeerRequest::Keys { .. }
            | PeerRequest::Needs { .. }
            | PeerRequest::RepackRoom { .. }
            | PeerRequest::Repositories => {
                Err(io::Error::other("this resource can only be fetched"))
            }
        }
    }

    fn fetch(
        &self,
        _from: ReplicaId,
        name: &str,
        offset: u64,
        length: u64,
    ) -> io::Result<(u64, Box<dyn Read + Send>)> {
        let store = |repository| self.stores.existing(repository).map_err(to_peer_error);
        let name = PeerRequest::parse(name).map_err(io::Error::other)?;
        let text = |text: String| -> (Box<dyn ReadSeek>, u64) {
            let size = text.len() as u64;
            (Box::new(Cursor::new(text)), size)
        };
        let (mut content, size) = match name {
            PeerRequest::File { repository, kind, id } => {
                let (file, size) = store(repository)?.open_file(kind, id).map_err(to_peer_error)?;
                (Box::new(file) as Box<dyn ReadSeek>, size)
            }
            PeerRequest::Needs { repository, snapshot } => {
                let (file, size) = references::open(&*store(repository)?, snapshot)?;
                (Box::new(file) as Box<dyn ReadSeek>, size)
            }
            PeerRequest::Inventory { repository } => {
                text(Inventory::of(&*store(repository)?).map_err(to_peer_error)?)
            }
            PeerRequest::Repositories => {
                let all = self.stores.all_with_ids().map_err(to_peer_error)?;
                text(all.iter().map(|(id, _)| format!("{id}\n")).collect())
            }
            PeerRequest::Beside { repository } => {
                let sidecar =
                    sidecar::read(&*store(repository)?, repository).map_err(to_peer_error)?;
                text(serde_json::to_string(&sidecar).map_err(io::Error::other)?)
            }
            PeerRequest::RepackRoom { repository } => {
                let room = disk_reserve::for_repacking(store(repository)?.root());
                text(room.map_err(to_peer_error)?.to_string())
            }
            PeerRequest::Receipt { .. }
            | PeerRequest::Stays { .. }
            | PeerRequest::Pruned { .. }
            | PeerRequest::Repacked { .. } => {
                return Err(io::Error::other("this resource can only be pushed"));
            }
            PeerRequest::Keys { repository } => {
                let keys = store(repository)?.keys().map_err(to_peer_error)?;
                text(keys.iter().map(|key| format!("{key}\n")).collect())
            }
        };
        let offset = offset.min(size);
        content.seek(SeekFrom::Start(offset))?;
        let length = length.min(size - offset);
        Ok((length, Box::new(content.take(length))))
    }
}

trait ReadSeek: Read + Seek + Send {}
impl<T: Read + Seek + Send> ReadSeek for T {}

/// Converts an error for transmission to a peer: its errno if it has one, otherwise its message.
fn to_peer_error(error: Error) -> io::Error {
    match error {
        Error::File { source, .. } if source.raw_os_error().is_some() => source,
        other => io::Error::other(other.to_string()),
    }
}
