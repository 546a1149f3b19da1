//! Listens on a name of this host, also while no name server answers.
//!
//! A start does not wait for a slow resolver, and takes the name's last address. If the answer
//! then shows that the name has moved, the port moves too.

use super::Lookup;
use crate::util::threads;
use rustix::net::{Shutdown, listen, shutdown};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// The connections that the kernel queues on a port that has moved. All its clients come at once.
const BACKLOG: i32 = 4096;
/// The pause after a lookup or a move has failed.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);

/// A listening socket that can move once. `accept` then fails on the old socket, and the caller
/// must go on with [`OwnPort::socket`].
pub(crate) struct OwnPort(Arc<Sockets>);

struct Sockets {
    first: TcpListener,
    /// It does not block.
    moved: OnceLock<TcpListener>,
}

/// The result of a function that was given the addresses of a name.
struct Bound<T> {
    result: T,
    /// Set if the resolver has not confirmed them.
    pending: Option<Lookup>,
}

impl From<TcpListener> for OwnPort {
    fn from(first: TcpListener) -> OwnPort {
        OwnPort(Arc::new(Sockets { first, moved: OnceLock::new() }))
    }
}

impl OwnPort {
    /// Listens on `HOST:PORT`.
    pub fn bind(address: &str) -> io::Result<OwnPort> {
        let Bound { result, pending } = bind_own(address, |found| TcpListener::bind(found))?;
        let port = OwnPort::from(result);

        if let Some(lookup) = pending {
            let sockets = Arc::downgrade(&port.0);
            let address = address.to_owned();
            threads::detach("own-name", move || follow(&address, lookup, &sockets))?;
        }
        Ok(port)
    }

    pub fn socket(&self) -> &TcpListener {
        self.0.moved.get().unwrap_or(&self.0.first)
    }
}

/// Calls `bind` with the addresses of a name of this host, or else with its last ones.
pub(crate) fn with_own<T>(
    address: &str,
    bind: impl Fn(&[SocketAddr]) -> io::Result<T>,
) -> io::Result<T> {
    bind_own(address, bind).map(|bound| bound.result)
}

/// Waits for a slow resolver unless the known addresses work, and a port could move from them.
fn bind_own<T>(
    address: &str,
    bind: impl Fn(&[SocketAddr]) -> io::Result<T>,
) -> io::Result<Bound<T>> {
    let confirmed = |found: Vec<SocketAddr>| Ok(Bound { result: bind(&found)?, pending: None });

    let lookup = Lookup::start(address)?;
    let could_move = !lookup.known.iter().any(is_loopback);
    let answer = if could_move { lookup.answer() } else { lookup.wait(None) };
    let failure = match answer {
        Err(failure) if !lookup.known.is_empty() => failure,
        answer => return confirmed(answer?),
    };

    match bind(&lookup.known) {
        Ok(result) => {
            log::warn!("{address}: {failure}; using its last known address");
            Ok(Bound { result, pending: Some(lookup) })
        }
        Err(error) => confirmed(lookup.wait(None).map_err(|_| error)?),
    }
}

/// Goes on until the port is closed, or is where an answer says.
fn follow(address: &str, lookup: Lookup, sockets: &Weak<Sockets>) {
    let mut answer = lookup.wait(None);
    let mut has_warned = false;

    while let Some(sockets) = sockets.upgrade() {
        match answer.map(|found| sockets.move_to(found)) {
            Ok(Ok(None)) => return,
            Ok(Ok(Some(new))) => return log::info!("{address} has moved: now listening on {new}"),
            Ok(Err(error)) if !has_warned => {
                log::warn!("{address} has moved, and its port cannot follow yet: {error}");
                has_warned = true;
            }
            Ok(Err(_)) | Err(_) => {}
        }
        drop(sockets);

        std::thread::sleep(FOLLOW_INTERVAL);
        answer = Lookup::start(address).and_then(|lookup| lookup.wait(None));
    }
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

impl Sockets {
    /// Returns the new address, or `None` if the present one is among `found`.
    fn move_to(&self, mut found: Vec<SocketAddr>) -> io::Result<Option<SocketAddr>> {
        let old = self.first.local_addr()?;
        if found.iter().any(|new| new.ip() == old.ip()) {
            return Ok(None);
        }

        // What a port serves without TLS depends on whether it began on loopback.
        if is_loopback(&old) && !found.iter().all(is_loopback) {
            return Err(io::Error::other("it would leave loopback; restart the daemon"));
        }

        found.iter_mut().for_each(|new| new.set_port(old.port()));
        let socket = TcpListener::bind(&found[..])?;
        socket.set_nonblocking(true)?;
        listen(&socket, BACKLOG)?;

        let new = self.moved.get_or_init(|| socket).local_addr()?;
        shutdown(&self.first, Shutdown::Both)?;
        Ok(Some(new))
    }
}
