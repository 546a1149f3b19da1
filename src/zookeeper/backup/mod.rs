//! The `/backup` view: what a client with a backup node's login sees in place of that znode.
//!
//! `/backup/lock` consists of real znodes, in their own namespace of the tree. All other paths are
//! a fixed selection of the tree's `/backup` ([`resource`]). Requests for them can block on disks
//! and peers, so worker threads run them ([`worker`]).

mod resource;
mod worker;

use crate::backup_api::streams::{StreamSink, StreamStore};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::tree::znodes::{Stat, ZnodeError};
use crate::tree::{Ino, Tree};
use crate::util::threads::ThreadGroup;
use crossbeam_channel::Sender;
use std::sync::Arc;
use worker::Worker;

const ROOT: &str = "/backup";
const LOCK: &str = "/backup/lock";
const WORKERS: usize = 4;
/// The most requests that wait for a worker. Further ones fail.
const QUEUE_MAX: usize = 256;

/// The backup service, as far as the view needs it.
pub(crate) trait BackupService: StreamStore {
    /// Returns whether `secret` is the current login secret of `node`.
    fn is_valid_login(&self, node: &str, secret: &str) -> bool;
    /// Starts a stream whose writer is the login of `node`.
    fn begin_as_login(&self, node: &str) -> std::io::Result<Box<dyn StreamSink>>;
}

/// A backup node's login. It is checked again for each request, since it can be revoked.
#[derive(Clone)]
pub(crate) struct BackupLogin {
    node: String,
    secret: String,
}

/// Returns whether the user of these `digest` credentials has the name of a backup node.
pub(crate) fn names_node(tree: &Tree, auth: &[u8]) -> bool {
    split_credentials(auth)
        .is_some_and(|(node, _)| tree.lookup(Ino::BACKUP_NODE, node.as_bytes()).is_ok())
}

/// Splits `NODE:SECRET`. Only the name can contain a colon.
fn split_credentials(auth: &[u8]) -> Option<(&str, &str)> {
    str::from_utf8(auth).ok()?.rsplit_once(':')
}

/// Where a path leads for a client with a [`BackupLogin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route<'a> {
    /// An ordinary znode.
    Main,
    /// This path in the namespace of the backup lock.
    Lock(&'a str),
    /// A path for [`BackupView::execute`].
    View,
}

/// Returns where `path` leads.
pub(crate) fn route(path: &str) -> Route<'_> {
    let below =
        |top| path.strip_prefix(top).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    match (below(LOCK), below(ROOT)) {
        (Some(""), _) => Route::Lock("/"),
        (Some(inner), _) => Route::Lock(inner),
        (None, Some(_)) => Route::View,
        (None, None) => Route::Main,
    }
}

/// Returns the client's path for a path in the namespace of the backup lock.
pub(crate) fn lock_path(inner: &str) -> String {
    format!("{LOCK}{}", inner.trim_end_matches('/'))
}

/// A request for a path of the view.
pub(crate) enum ViewRequest {
    Stat,
    Data,
    Children,
    Create(Vec<u8>),
    SetData { data: Vec<u8>, version: i32 },
    Delete { version: i32 },
}

/// The result of a [`ViewRequest`]. The parts that it did not ask for are empty.
#[derive(Default)]
pub(crate) struct ViewReply {
    pub stat: Stat,
    pub data: Vec<u8>,
    pub children: Vec<String>,
}

/// The failure of a [`ViewRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ViewError {
    Znode(ZnodeError),
    /// The backup service failed, and the log says why.
    Failed,
    /// The request may have taken effect.
    Unknown,
}

/// The callback that receives the result of a [`ViewRequest`].
pub(crate) type ViewDone = Box<dyn FnOnce(Result<ViewReply, ViewError>) + Send>;

/// A request with its caller.
pub(crate) struct ViewCall {
    pub login: BackupLogin,
    pub is_administrator: bool,
    pub path: String,
    pub request: ViewRequest,
}

/// A handle to the view. The workers end after the last clone is dropped.
#[derive(Clone)]
pub(crate) struct BackupView {
    service: Arc<dyn BackupService>,
    queue: Sender<(ViewCall, ViewDone)>,
    /// Dropped after `queue`, whose closing ends the workers.
    _threads: Arc<ThreadGroup>,
}

impl BackupView {
    /// Starts the workers. Snapshots larger than `read_limit` bytes cannot be read.
    pub fn start(
        cluster: Arc<dyn Cluster>,
        service: Arc<dyn BackupService>,
        read_limit: usize,
    ) -> Result<BackupView, Error> {
        let (queue, calls) = crossbeam_channel::bounded::<(ViewCall, ViewDone)>(QUEUE_MAX);
        let worker = Arc::new(Worker::new(cluster, service.clone(), read_limit));
        let threads = ThreadGroup::default();
        for _ in 0..WORKERS {
            let (worker, calls) = (worker.clone(), calls.clone());
            let work = move || calls.iter().for_each(|(call, done)| done(worker.run(call)));
            threads.spawn_blocking("zk-backup", work)?;
        }
        Ok(BackupView { service, queue, _threads: Arc::new(threads) })
    }

    /// Returns a login if the `digest` credentials are a backup node's. Locks the tree for reading.
    pub fn log_in(&self, auth: &[u8]) -> Option<BackupLogin> {
        let (node, secret) = split_credentials(auth)?;
        let login = || BackupLogin { node: node.to_owned(), secret: secret.to_owned() };
        self.service.is_valid_login(node, secret).then(login)
    }

    /// Queues a request. `done` runs on a worker, or at once if the queue is full.
    pub fn execute(&self, call: ViewCall, done: ViewDone) {
        if let Err(full) = self.queue.try_send((call, done)) {
            let (_, done) = full.into_inner();
            done(Err(ViewError::Znode(ZnodeError::QuotaExceeded)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_routed_by_whole_names() {
        assert_eq!(route("/backups"), Route::Main);
        assert_eq!(route("/backup"), Route::View);
        assert_eq!(route("/backup/locks"), Route::View);
        for (path, inner) in [("/backup/lock", "/"), ("/backup/lock/me", "/me")] {
            assert_eq!(route(path), Route::Lock(inner));
            assert_eq!(lock_path(inner), path);
        }
    }
}
