//! Questions about the whole tree that have a small answer. A replica answers them, so that a
//! command with `--cluster` need not fetch the tree.
//!
//! The service gives no rights: only a host that may read everything can call it. If the replica
//! declines or does not answer, the command runs [`Query::answer`] on a tree of its own.

use crate::client::{Files, Owner};
use crate::cluster::Cluster;
use crate::cluster::Status;
use crate::edits::graft::{Caller, current_tree};
use crate::edits::history::{Action, Output, Request, Viewer};
use crate::edits::saved_tree::SavedTree;
use crate::mount::control::{ControlFile, Listings};
use crate::node::Node;
use crate::observer::ObserverConfig;
use crate::peers::rpc::bulk;
use crate::peers::rpc::call::{Call, Endpoint};
use crate::peers::rpc::history::{self as blocks, Sink};
use bincode::{Decode, Encode};
use std::cell::RefCell;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The reply is whether the replica answers. The blocks of the answer follow.
const SERVICE: Endpoint<Query, bool> = Endpoint::new("query", Duration::from_secs(60));
/// The most queries that a replica answers at once.
const RUNNING_MAX: usize = 8;

/// A variant's position is its wire tag. Its comment names the blocks of the answer.
#[derive(Encode, Decode)]
pub(crate) enum Query {
    /// A [`Status`] as JSON.
    Status,
    /// The path without symbolic links, and then the listing of all locks for a user.
    Locks { path: Vec<u8>, json: bool, uid: u32 },
    /// For a listing, each [`Output`] as JSON. For an undo, the messages of its planning.
    History { request: Request, caller: Caller },
    /// A [`SavedTree`].
    Save { path: Vec<u8> },
}

impl Query {
    fn action(&self) -> Option<Action> {
        match self {
            Query::History { request, .. } => Some(request.action),
            _ => None,
        }
    }

    fn is_undo(&self) -> bool {
        matches!(self.action(), Some(Action::Undo { .. } | Action::ForcedUndo { .. }))
    }

    /// Has a replica answer. Returns `None`, before any block, if none does.
    pub fn ask(&self, host: &ObserverConfig, each: Sink<'_>) -> Option<io::Result<()>> {
        let dial = |service: &str| bulk::call(&host.replicas, &host.certificate, service);
        let mut call = SERVICE.open(dial, self).ok()?;
        let is_accepted: bool = call.receive().ok()?;

        // The replica is silent while it copies or compares a subtree, which can be of any size.
        if matches!(self, Query::Save { .. }) || self.is_undo() {
            call.set_timeout(None).ok()?;
        }
        is_accepted.then(|| blocks::receive(call, each))
    }

    /// Passes the blocks of the answer to `each`. Fails with `BrokenPipe` if that wants no more.
    /// `certificate` is that of the asking host.
    pub fn answer(
        &self,
        cluster: &Arc<dyn Cluster>,
        certificate: u64,
        each: Sink<'_>,
    ) -> io::Result<()> {
        let each = RefCell::new(each);
        let emit = |block: &[u8]| -> io::Result<()> {
            if each.borrow_mut()(block) { Ok(()) } else { Err(ErrorKind::BrokenPipe.into()) }
        };

        match self {
            Query::Status => emit(&serde_json::to_vec(&Status::examine(&**cluster))?),
            Query::Locks { path, json, uid } => {
                let files = Files::new(cluster.clone(), Owner { uid: *uid, gid: 0, umask: 0 });
                let path = Path::new("/").join(OsStr::from_bytes(path));
                emit(files.place(&path).unwrap_or(path).as_os_str().as_bytes())?;

                let file = if *json { ControlFile::LocksJson } else { ControlFile::Locks };
                emit(&Listings::render_once(cluster.clone(), file, *uid)?.unwrap_or_default())
            }
            Query::History { request, caller } => {
                let viewer = Viewer::without_mount(&**cluster, caller.clone());
                if self.is_undo() {
                    return request.plan_undo(&**cluster, &viewer, certificate, &emit);
                }

                let emit = &|it: Output| emit(&serde_json::to_vec(&it)?);
                request.run(&**cluster, &viewer, false, emit)
            }
            Query::Save { path } => {
                let mut file = Vec::new();
                SavedTree::take(&**cluster, path).map_err(io::Error::other)?.write(&mut file)?;
                emit(&file)
            }
        }
    }

    /// Returns whether root squashing changes the answer.
    fn uses_root_rights(&self) -> bool {
        match self {
            Query::History { caller, .. } => caller.uid == 0,
            Query::Save { .. } => true,
            Query::Status | Query::Locks { .. } => false,
        }
    }
}

/// Answers queries until the node stops.
pub(super) fn offer(node: &Node) {
    let cluster: Arc<dyn Cluster> = Arc::new(node.clone());
    let running = Arc::new(());

    let serve = move |mut call: Call| {
        let query = SERVICE.accept(&mut call)?;
        let is_squashed = cluster.tree().token_squashes_root(call.subject()?.incarnation);
        let certificate = call.key()?;

        // No replica proposes in another host's name.
        let proposes = matches!(query.action(), Some(Action::Erase));
        let is_for_caller = proposes || is_squashed && query.uses_root_rights();

        let slot = Arc::clone(&running);
        let has_room = Arc::strong_count(&slot) <= 1 + RUNNING_MAX;
        let is_current = || cluster.has_quorum() && current_tree(&*cluster).is_ok();
        if is_for_caller || !has_room || !is_current() {
            return call.send(&false);
        }

        call.send(&true)?;
        blocks::send(call, |each| query.answer(&cluster, certificate, each))
    };
    node.bulk().offer(SERVICE.name, Arc::new(serve));
}
