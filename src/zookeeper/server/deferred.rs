//! Keeps the ports closed while the tree follows an ensemble, whose servers have the same ports.

use super::Server;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::util::host_names;
use crate::util::threads::{Shutdown, ThreadGroup};
use crate::zookeeper::auth::Authenticator;
use crate::zookeeper::auth::tls::Tls;
use crate::zookeeper::settings::Settings;
use parking_lot::Mutex;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

/// The interval between looks at the tree. It adds to the gap of a cut-over.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before another attempt on a port that is in use.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A [`Server`] that runs as soon as the znodes are the tree's own. Dropping it stops that.
pub(crate) struct DeferredServer {
    state: Arc<Mutex<ListenerState>>,
    _server: Option<Server>,
    _threads: ThreadGroup,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenerState {
    /// The tree follows an ensemble, or has not arrived yet.
    Waiting,
    /// The ports could not be opened after the cut-over, for this reason. The attempts go on.
    Retrying(String),
    Listening,
    /// The tree that arrived follows no ensemble, and the ports could not be opened.
    Failed(String),
}

impl DeferredServer {
    /// Calls `open` now, or later on a thread. `is_joining` tells that the host has joined a
    /// cluster and has none of its tree yet.
    pub fn start(
        cluster: Arc<dyn Cluster>,
        settings: Settings,
        is_joining: bool,
        open: impl Fn(Settings) -> Result<Server, Error> + Send + 'static,
    ) -> Result<DeferredServer, Error> {
        let threads = ThreadGroup::default();
        let is_following = cluster.tree().following().is_some();
        if !is_joining && !is_following {
            let state = Arc::new(Mutex::new(ListenerState::Listening));
            return Ok(DeferredServer { state, _server: Some(open(settings)?), _threads: threads });
        }

        check_can_open(&settings)?;
        let open = move || open(settings.clone());
        let state = Arc::new(Mutex::new(ListenerState::Waiting));
        let shared = Arc::clone(&state);
        threads.spawn("zookeeper-ports", move || {
            if let Some(_server) = open_when_due(&*cluster, is_following, open, &shared) {
                let _ = Shutdown::current().receiver().recv();
            }
        })?;
        Ok(DeferredServer { state, _server: None, _threads: threads })
    }

    /// Returns a handle that tells the current state.
    pub fn state(&self) -> Arc<Mutex<ListenerState>> {
        Arc::clone(&self.state)
    }

    /// Returns the error that [`DeferredServer::start`] would have, had the tree been there.
    pub fn check(&self) -> Result<(), Error> {
        match &*self.state().lock() {
            ListenerState::Failed(reason) => Err(Error::Other(reason.clone())),
            _ => Ok(()),
        }
    }
}

/// Fails as [`Server::start`] would for any reason but a port in use. A cut-over cannot be undone,
/// so it must not be the first to find out.
fn check_can_open(settings: &Settings) -> Result<(), Error> {
    Authenticator::load(settings)?;
    settings.tls.as_ref().map(Tls::load).transpose()?;

    for address in settings.address.iter().chain(settings.tls_only().map(|tls| &tls.address)) {
        host_names::with_own(address, try_bind)
            .map_err(Error::network("listen for ZooKeeper clients on", address))?;
    }
    Ok(())
}

/// Binds and releases a port. One that is in use counts as a success.
fn try_bind(addresses: &[SocketAddr]) -> io::Result<()> {
    let mut failure = io::Error::from(ErrorKind::AddrNotAvailable);
    for candidate in addresses {
        match TcpListener::bind(candidate) {
            Err(error) if error.kind() != ErrorKind::AddrInUse => failure = error,
            _ => return Ok(()),
        }
    }
    Err(failure)
}

/// Returns `None` after a failure, or if the host stops first.
fn open_when_due(
    cluster: &dyn Cluster,
    mut has_followed: bool,
    open: impl Fn() -> Result<Server, Error>,
    state: &Mutex<ListenerState>,
) -> Option<Server> {
    let shutdown = Shutdown::current();
    loop {
        let tree = cluster.tree();
        has_followed |= tree.following().is_some();
        if tree.zxid() > 0 && tree.following().is_none() {
            break;
        }
        drop(tree);
        shutdown.sleep(POLL_INTERVAL).then_some(())?;
    }

    loop {
        let reason = match open() {
            Ok(server) => {
                *state.lock() = ListenerState::Listening;
                return Some(server);
            }
            Err(error) => error.to_string(),
        };
        if !has_followed {
            *state.lock() = ListenerState::Failed(reason);
            return None;
        }

        let retrying = ListenerState::Retrying(reason.clone());
        if std::mem::replace(&mut *state.lock(), retrying.clone()) != retrying {
            log::error!("{reason}; trying until the port is free");
        }
        shutdown.sleep(RETRY_INTERVAL).then_some(())?;
    }
}
