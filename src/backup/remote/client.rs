//! The client side, used by mounts on hosts that are not replicas.

use super::call::{Connection, RemoteSink, RemoteSource};
use super::{Reply, Request, directory, room};
use crate::backup::catalog::text_files;
use crate::backup::read::browse::{ListingCache, describe, dump_tasks};
use crate::backup::run::agent;
use crate::backup::strategy::fault_in;
use crate::backup_api::directory::DirectoryListing;
use crate::backup_api::snapshots::{
    DirectoryId, Listing, Snapshot, SnapshotEntry, SnapshotStore, SnapshotSummary,
};
use crate::backup_api::streams::{
    DirectoryOutcome, StreamDone, StreamSink, StreamSource, StreamStore,
};
use crate::cluster::Cluster;
use crate::cluster::mount_host::is_clone;
use crate::peers::rpc::call::{Dial, DialReplica};
use crate::tree::Tree;
use crate::util::threads;
use rustix::io::Errno;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

/// Delay before retrying to report a snapshot as suspect.
const SUSPECT_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Access to a cluster's backups through RPCs to its replicas.
pub struct Remote {
    cluster: Arc<dyn Cluster>,
    dial: Dial,
    dial_replica: Arc<DialReplica>,
    listings: ListingCache,
}

impl Remote {
    /// Creates a client. `dial` connects to the named service on any replica of `cluster`.
    pub fn new(cluster: Arc<dyn Cluster>, dial: Dial, dial_replica: Arc<DialReplica>) -> Remote {
        Remote { cluster, dial, dial_replica, listings: ListingCache::default() }
    }

    fn dial_with_room(&self, node: &str) -> Dial {
        room::choose(&*self.cluster, &self.dial, &self.dial_replica, node)
    }

    /// Validates an edit of a node's `strategy`. The tree refuses edits of shared strategies.
    fn check_edit(&self, path: &str, text: &[u8], is_appended: bool, done: StreamDone<()>) {
        let node = path.strip_prefix("/backup/node/").and_then(|it| it.strip_suffix("/strategy"));
        let Some(node) = node.map(str::to_owned) else { return done(Ok(())) };
        let (dial, text) = (self.dial.clone(), text.to_vec());
        let check = move || agent::check_strategy(&dial, node, text, is_appended);
        if let Err(error) = threads::spawn_child("backup call", move || done(check())) {
            log::error!("{error}");
        }
    }

    fn sink(&self, node: &str, is_directory: bool) -> io::Result<Box<dyn StreamSink>> {
        if is_clone(&*self.cluster) {
            return Err(Errno::NOTSUP.into());
        }

        let begin = Request::Begin { node: node.to_owned(), is_directory };
        Ok(Box::new(RemoteSink::start(Connection::open(&self.dial_with_room(node), &begin)?.0)?))
    }
}

impl StreamStore for Remote {
    fn begin(&self, name: &str) -> io::Result<Box<dyn StreamSink>> {
        self.sink(name, false)
    }

    fn store_directory(
        &self,
        name: &str,
        listing: &DirectoryListing,
        data: &mut dyn Read,
    ) -> io::Result<DirectoryOutcome> {
        directory::store(&self.dial_with_room(name), name, listing, data, || self.sink(name, true))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn StreamSource>> {
        let (_, newest) =
            Connection::open(&self.dial, &Request::LatestStream { node: name.to_owned() })?;
        let Reply::Snapshot(of, size) = newest else { return Err(Errno::PROTO.into()) };
        RemoteSource::start(self.dial.clone(), Request::Open { of, file: None }, size)
    }

    fn check(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        self.check_edit(path, text, false, done);
    }

    fn check_appended(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        self.check_edit(path, text, true, done);
    }

    fn strategy_fault(&self, tree: &Tree, path: &str, text: &[u8]) -> Option<String> {
        fault_in(tree, path, text).map(|fault| fault.to_string())
    }

    fn order(&self, name: &str, file: &str, text: &[u8], done: StreamDone<()>) {
        let (node, file, text) = (name.to_owned(), file.to_owned(), text.to_vec());
        let (dial, order) = (self.dial.clone(), Request::Control { node, file, text });
        if let Err(error) = threads::spawn_child("backup call", move || {
            done(Connection::open(&dial, &order).map(drop))
        }) {
            log::error!("{error}");
        }
    }

    fn doubt(&self, name: &str, snapshot: &str, why: &str) {
        let of = Snapshot { node: name.to_owned(), manifest: snapshot.to_owned() };
        let request = Request::ReportSuspect { of, reason: why.to_owned() };
        let is_disconnected = |error: io::Error| error.kind() == io::ErrorKind::NotConnected;
        while Connection::open(&self.dial, &request).is_err_and(is_disconnected) {
            std::thread::sleep(SUSPECT_RETRY_DELAY);
        }
    }
}

impl SnapshotStore for Remote {
    fn describe(&self, manifest: &[u8]) -> Option<SnapshotSummary> {
        describe(manifest)
    }

    fn dump_tasks(&self, tree: &Tree, node: &str) -> Vec<String> {
        dump_tasks(tree, node)
    }

    fn listed(&self, of: &Snapshot, directory: Option<&DirectoryId>) -> Option<Listing> {
        self.listings.get(of, directory)
    }

    fn list(&self, of: &Snapshot, directory: Option<&DirectoryId>) -> io::Result<Listing> {
        let list = Request::List { of: of.clone(), directory: directory.copied() };
        let (mut connection, mut reply) = Connection::open(&self.dial, &list)?;
        let mut entries = Vec::new();
        while let Reply::Entries(more) = reply {
            entries.extend(more);
            reply = connection.receive()?;
        }
        let listing = entries.into();
        self.listings.insert(of, directory, &listing);
        Ok(listing)
    }

    fn open(&self, of: &Snapshot, file: &SnapshotEntry) -> io::Result<Box<dyn StreamSource>> {
        let open = Request::Open { of: of.clone(), file: Some(Box::new(file.clone())) };
        RemoteSource::start(self.dial.clone(), open, file.size)
    }

    fn open_stream(&self, of: &Snapshot) -> io::Result<Box<dyn StreamSource>> {
        let path = format!("/backup/node/{}/snapshots/{}", of.node, of.manifest);
        let tree = self.cluster.tree();
        let manifest =
            tree.at_path(path.as_bytes()).and_then(|it| text_files::content(&tree, it).ok());
        drop(tree);
        let size = manifest.and_then(|json| describe(&json)?.stream).ok_or(Errno::NOENT)?;
        RemoteSource::start(self.dial.clone(), Request::Open { of: of.clone(), file: None }, size)
    }
}
