//! A node's repository as seen from this replica: the local store, backed by the peers' copies.
//!
//! It is stored under its id, at `DATA/backup/repository/ID/`, so that the node's directory can be
//! renamed, or removed and recreated. `DATA/backup/node/NAME` is a symlink to it for operators.

pub mod host_keys;
mod init;
mod memory_cache;
pub(crate) mod push;
mod registry;
pub(crate) mod write_lock;

pub use registry::Repositories;

pub(crate) use init::key_conflict;

use super::file_id::{FileId, FileKind};
use super::io::direct_io;
use super::io::throttle::Throttled;
use super::metrics::Metrics;
use super::model::credentials::Credentials;
use super::store::ledger::FileKey;
use super::store::{Residency, Store};
use super::transfer::peers::{Peer, PeerRequest, Peers};
use super::transfer::receipt::{self, Inventory, Receipt, ReceiptReply};
use super::transfer::s3::{self, Bucket};
use crate::error::Error;
use crate::tree::ReplicaId;
use crate::util::escape;
use memory_cache::MemoryCache;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;

/// The maximum number of times that a file is fetched or pushed for one receipt. It ends the loop
/// if a disk keeps losing the file.
pub const TRIES: u32 = 3;
/// The maximum size of a peer's list of key files in bytes: about a thousand ids.
const KEYS_TEXT_MAX: u64 = 64 << 10;

/// One node's repository. Reads fall back to the peers and the bucket. Its files are stored,
/// compared and repaired even without the key.
pub struct Repository {
    /// The node's name.
    host: String,
    pub credentials: Credentials,
    pub store: Arc<Store>,
    peers: Arc<dyn Peers>,
    bucket: Option<Arc<Bucket>>,
    metrics: Arc<Metrics>,
    memory_cache: MemoryCache,
    /// The peer that supplied the last file. It is tried first for the next one.
    last_source: Mutex<Option<ReplicaId>>,
}

/// A failure to fetch a file.
enum FetchError {
    /// The local disk cannot store the file.
    Local(Error),
    /// Neither a peer nor the bucket supplied the file.
    Remote(Error),
}

impl From<FetchError> for Error {
    fn from(why: FetchError) -> Error {
        let (FetchError::Local(error) | FetchError::Remote(error)) = why;
        error
    }
}

impl Repository {
    pub fn id(&self) -> FileId {
        self.credentials.repository
    }

    /// Returns the master key.
    ///
    /// # Errors
    /// Fails with `ENOKEY` if this host does not have it.
    pub fn key(&self) -> Result<&[u8], Error> {
        match &*self.credentials.master_key {
            [] => Err(Error::Locked(format!(
                "only the host that runs the backups of {host} has their key (key = host): run \
                 this command there; if that host is lost, enter a recovery key on this one: \
                 `keepfs backup key unlock {}`",
                escape::argument(&self.host),
                host = self.host
            ))),
            key => Ok(key),
        }
    }

    /// Reads a file, fetching it from a peer if it is missing locally.
    pub fn read(&self, kind: FileKind, id: FileId) -> Result<Vec<u8>, Error> {
        self.read_or_fetch(kind, id, || self.store.read(kind, id), |content| Ok(content.to_vec()))
    }

    /// Reads part of a file, fetching the file from a peer if it is missing or truncated locally.
    pub fn read_at(
        &self,
        kind: FileKind,
        id: FileId,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, Error> {
        let part = |content: &[u8]| {
            let part = content.get(offset as usize..).and_then(|rest| rest.get(..length));
            part.map(<[u8]>::to_vec)
                .ok_or_else(|| Error::Backup(format!("{} {id} is too short", kind.name())))
        };
        self.read_or_fetch(kind, id, || self.store.read_at(kind, id, offset, length), part)
    }

    /// Verifies `files` and replaces the damaged or missing ones with peers' copies.
    ///
    /// The caller should retry its read even if all files were intact, because another thread may
    /// have just repaired them.
    pub fn heal(&self, files: impl IntoIterator<Item = FileKey>) {
        for (kind, id) in files.into_iter().filter(|(kind, _)| !self.is_memory_only(*kind)) {
            if self.store.has(kind, id) && self.store.prove(kind, id).is_ok_and(|right| right) {
                continue;
            }
            if let Err(error) = self.store_from_peers(kind, id, false) {
                log::error!("{}", Error::from(error));
            }
        }
    }

    /// Returns whether fetched files of this kind are cached in memory instead of stored. That
    /// applies on a replica that holds no copy, except to indexes, which are small and often
    /// reused.
    fn is_memory_only(&self, kind: FileKind) -> bool {
        kind != FileKind::Index && self.store.residency().current() == Residency::Elsewhere
    }

    /// Fetches a file from any peer that has it, or from the bucket.
    pub fn fetch(&self, kind: FileKind, id: FileId) -> Result<(), Error> {
        if self.is_memory_only(kind) {
            return self.fetch_into_memory(kind, id).map(drop);
        }
        self.store_from_peers(kind, id, true).map_err(Error::from)
    }

    /// Fetches a file into the local store. `throttled` applies the bandwidth limit, and is for
    /// fetches that no reader waits for.
    fn store_from_peers(
        &self,
        kind: FileKind,
        id: FileId,
        throttled: bool,
    ) -> Result<(), FetchError> {
        self.download(kind, id, &mut |length, data| match throttled {
            true => {
                let mut data = Throttled { data, throttle: self.store.pace() };
                self.store.receive(kind, id, length, &mut data)
            }
            false => self.store.receive(kind, id, length, data),
        })
    }

    /// Passes a file's length and content to `consume`, trying each peer and then the bucket until
    /// it succeeds. A local disk error ends the attempts.
    fn download(
        &self,
        kind: FileKind,
        id: FileId,
        consume: &mut dyn FnMut(u64, &mut dyn Read) -> Result<(), Error>,
    ) -> Result<(), FetchError> {
        let name = PeerRequest::File { repository: self.id(), kind, id };
        let mut problems = Vec::new();
        let mut peers = self.peers.others();
        let last_source = *self.last_source.lock();
        peers.sort_by_key(|peer| Some(peer.id) != last_source);
        for peer in peers {
            let (length, data) = match self.peers.fetch(peer.id, &name) {
                Ok(found) => found,
                Err(error) => {
                    problems.push(format!("{}: {error}", peer.name));
                    continue;
                }
            };
            let mut data = PeerReader { data, failed: false };
            match consume(length, &mut data) {
                Ok(()) => {
                    log::info!("backup: {} {} came from {}", kind.name(), id.short(), peer.name);
                    self.metrics.add_fetched(length);
                    *self.last_source.lock() = Some(peer.id);
                    return Ok(());
                }
                Err(error) if !data.failed && is_local(&error) => {
                    return Err(FetchError::Local(error));
                }
                Err(error) => problems.push(format!("{}: {error}", peer.name)),
            }
        }
        if let Some(bucket) = &self.bucket {
            let found = bucket.get(&s3::object(self.id(), &kind.path(id)));
            match found.and_then(|(content, _)| consume(content.len() as u64, &mut &*content)) {
                Ok(()) => {
                    log::info!("backup: {} {} came from {}", kind.name(), id.short(), bucket.url());
                    return Ok(());
                }
                Err(error) if is_local(&error) => return Err(FetchError::Local(error)),
                Err(error) => problems.push(error.to_string()),
            }
        }
        let problems = problems.join("; ");
        let problem = format!("cannot fetch {} {id} from any peer: {problems}", kind.name());
        Err(FetchError::Remote(Error::Backup(problem)))
    }

    /// Returns a file from the memory cache, fetching it if necessary.
    fn fetch_into_memory(&self, kind: FileKind, id: FileId) -> Result<Arc<Vec<u8>>, Error> {
        self.memory_cache.get_or_fetch((kind, id), || {
            let mut content = Vec::new();
            self.download(kind, id, &mut |length, data| {
                content = memory_cache::receive(id, length, data)?;
                Ok(())
            })?;
            Ok(content)
        })
    }

    /// Returns each peer's inventory, or the error from requesting it.
    pub fn inventories(&self) -> Vec<Result<Inventory, Error>> {
        self.peers.others().iter().map(|peer| self.inventory(peer)).collect()
    }

    /// Returns one peer's inventory.
    pub fn inventory(&self, peer: &Peer) -> Result<Inventory, Error> {
        let inventory =
            match self.peers.fetch(peer.id, &PeerRequest::Inventory { repository: self.id() }) {
                // The peer never had the repository, or has lost it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Inventory::default()),
                other => other.and_then(|(_, data)| Inventory::read(data)),
            };
        inventory.map_err(Error::network("list the backup files of", &peer.name))
    }

    /// Returns the files in the bucket, or an empty set if no bucket is configured.
    pub fn in_bucket(&self) -> Result<BTreeSet<FileKey>, Error> {
        let Some(bucket) = &self.bucket else { return Ok(BTreeSet::new()) };
        Ok(bucket.list(self.id())?.keys().filter_map(|name| s3::file_named(name)).collect())
    }

    /// Returns the ids of a peer's key files, or an empty set if it holds no copy.
    pub fn keys_of(&self, peer: &Peer) -> Result<BTreeSet<FileId>, Error> {
        let name = PeerRequest::Keys { repository: self.id() };
        let text = match self.peers.fetch(peer.id, &name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            other => other.and_then(|(length, data)| {
                io::read_to_string(data.take(length.min(KEYS_TEXT_MAX)))
            }),
        };
        let text = text.map_err(Error::network("list the key files of", &peer.name))?;
        Ok(text.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Pushes a file to a peer. On success it is verified and durable there.
    pub fn push(&self, peer: &Peer, (kind, id): FileKey) -> Result<(), Error> {
        let (content, length) = self.store.open_file(kind, id)?;
        let data = direct_io::Reader::new(&content).map_err(Error::file("read", kind.path(id)))?;
        let mut content = Throttled { data, throttle: self.store.pace() };
        let name = PeerRequest::File { repository: self.id(), kind, id };
        self.peers
            .push(peer.id, &name, length, &mut content)
            .map_err(Error::network("copy a backup to", &peer.name))?;
        self.metrics.add_pushed(length);
        Ok(())
    }

    /// Pushes a pack written by a prune. The peer accepts it even if its disk is too full for
    /// backups.
    pub(super) fn push_repacked(&self, peer: &Peer, pack: FileId) -> Result<(), Error> {
        let (content, length) = self.store.open_file(FileKind::Pack, pack)?;
        let mut content = Throttled { data: content, throttle: self.store.pace() };
        let name = PeerRequest::Repacked { repository: self.id(), pack };
        self.peers
            .push(peer.id, &name, length, &mut content)
            .map_err(Error::network("copy a backup to", &peer.name))?;
        self.metrics.add_pushed(length);
        Ok(())
    }

    /// Requests a peer's receipt for `files`.
    pub fn ask(&self, peer: &Peer, files: &[FileKey]) -> Result<ReceiptReply, Error> {
        self.request_receipt(peer, &PeerRequest::Receipt { repository: self.id() }, files)
    }

    /// Returns whether a peer has verified `files` and is a holder that keeps its copy.
    pub fn stays_at(&self, peer: &Peer, files: &[FileKey]) -> Result<bool, Error> {
        let answer =
            self.request_receipt(peer, &PeerRequest::Stays { repository: self.id() }, files)?;
        Ok(matches!(answer, ReceiptReply::Has(_)))
    }

    /// Returns those of `snapshots` that a reachable peer knows to be pruned.
    pub(crate) fn pruned_at_peers(&self, snapshots: &[FileKey]) -> BTreeSet<FileKey> {
        let name = PeerRequest::Pruned { repository: self.id() };
        let list = receipt::encode_file_list(snapshots);
        let ask = |peer: &Peer| {
            let reply = self.peers.push(peer.id, &name, list.len() as u64, &mut list.as_bytes());
            receipt::decode_file_list(&*reply.ok()?).ok()
        };

        self.peers.others().iter().filter_map(ask).flatten().collect()
    }

    fn request_receipt(
        &self,
        peer: &Peer,
        name: &PeerRequest,
        files: &[FileKey],
    ) -> Result<ReceiptReply, Error> {
        let file_list = receipt::encode_file_list(files);
        let attempt = "get a receipt from";
        let reply = self
            .peers
            .push(peer.id, name, file_list.len() as u64, &mut file_list.as_bytes())
            .map_err(Error::network(attempt, &peer.name))?;
        ReceiptReply::from_json(&reply)
    }

    /// Returns this replica's own receipt for `files`, after fetching the missing ones.
    pub fn issue_receipt(&self, files: &[FileKey]) -> Result<Receipt, Error> {
        let mut fetched = BTreeMap::<FileKey, u32>::new();
        loop {
            match receipt::verify_files(&self.store, files)? {
                ReceiptReply::Has(receipt) => return Ok(receipt),
                ReceiptReply::Reading(_) => {}
                ReceiptReply::Lacks(lacking) => {
                    for (kind, id) in lacking {
                        let times = fetched.entry((kind, id)).or_default();
                        *times += 1;
                        if *times > TRIES {
                            let problem = format!(
                                "{} {id} is still missing after repeated fetches",
                                kind.name()
                            );
                            return Err(Error::Backup(problem));
                        }
                        self.fetch(kind, id)?;
                    }
                }
            }
        }
    }

    /// Runs `read`, fetching the file first if it turns out to be missing or truncated. If the file
    /// is not stored locally, applies `from_memory` to its content instead.
    fn read_or_fetch<T>(
        &self,
        kind: FileKind,
        id: FileId,
        read: impl Fn() -> Result<T, Error>,
        from_memory: impl Fn(&[u8]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match read() {
            Err(Error::File { source, .. }) if source.kind() == io::ErrorKind::UnexpectedEof => {
                self.heal([(kind, id)]);
                if self.store.has(kind, id) {
                    return read();
                }
            }
            Err(Error::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
        // On a replica that holds no copy, a restore of any size must not use disk space.
        if self.is_memory_only(kind) {
            return from_memory(&self.fetch_into_memory(kind, id)?);
        }
        match self.store_from_peers(kind, id, false) {
            Ok(()) => read(),
            Err(FetchError::Local(error)) => {
                log::debug!("backup: {error}; keeping {} {} in memory", kind.name(), id.short());
                from_memory(&self.fetch_into_memory(kind, id)?)
            }
            Err(FetchError::Remote(error)) => Err(error),
        }
    }
}

/// A reader of a peer's data that records whether the peer or the network failed.
struct PeerReader {
    data: Box<dyn Read + Send>,
    failed: bool,
}

impl Read for PeerReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.data.read(buffer).inspect_err(|_| self.failed = true)
    }
}

/// Returns whether `error` came from the local disk rather than from short or corrupt data.
fn is_local(error: &Error) -> bool {
    matches!(error, Error::File { source, .. } if source.raw_os_error().is_some())
}
