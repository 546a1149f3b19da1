//! Accepts connections on one port, with TLS, without it, or both.

use super::socket::{Hub, Socket};
use crate::error::Error;
use crate::util::descriptors::{self, Share};
use crate::util::host_names::OwnPort;
use crate::util::random;
use crate::zookeeper::auth::Authenticator;
use crate::zookeeper::auth::tls::Tls;
use crate::zookeeper::gateway::UNATTACHED_TIMEOUT;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::TlsAcceptor;

/// The connections that may wait to be accepted. All clients of a failed host arrive at once.
const BACKLOG: i32 = 4096;
/// The pause after `accept` has failed, usually for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The first byte of a TLS handshake. A plain client starts with 0 or with a letter.
const TLS_HANDSHAKE: u8 = 22;

/// The clients that a port serves.
pub(super) enum Security {
    Plain,
    Tls(Tls),
    /// Both kinds, told apart by their first byte.
    Either(Tls),
}

pub(super) struct Listener {
    own: OwnPort,
    port: TcpListener,
    security: Security,
}

impl Listener {
    /// Binds `address`. The caller must have entered the runtime.
    pub fn bind(address: &str, security: Security) -> Result<Listener, Error> {
        let bind = || {
            let own = OwnPort::bind(address)?;
            rustix::net::listen(own.socket(), BACKLOG)?;
            io::Result::Ok(Listener { port: register(&own)?, own, security })
        };
        bind().map_err(Error::network("listen for ZooKeeper clients on", address))
    }

    pub async fn run(mut self, hub: Arc<Mutex<Hub>>, authenticator: Authenticator) {
        loop {
            if let Err(error) = self.accept(&hub, &authenticator).await {
                // That is the error of the socket from which the port has moved.
                if error.kind() != io::ErrorKind::InvalidInput {
                    let gateway = &mut hub.lock().gateway;
                    gateway.warn(format_args!("cannot accept a ZooKeeper client: {error}"));
                }

                sleep(ACCEPT_RETRY).await;
                if let Ok(port) = register(&self.own) {
                    self.port = port;
                }
            }
        }
    }

    async fn accept(&self, hub: &Arc<Mutex<Hub>>, authenticator: &Authenticator) -> io::Result<()> {
        let (stream, mut address) = self.port.accept().await?;
        address.set_ip(address.ip().to_canonical());
        let Some(share) = descriptors::Kind::ZooKeeper.take() else {
            let why = descriptors::SPENT;
            hub.lock().gateway.warn(format_args!("refusing ZooKeeper client {address}: {why}"));
            return Ok(());
        };

        stream.set_nodelay(true)?;
        let login = authenticator.connect(address.ip());
        let password = random::bytes().map_err(io::Error::other)?;
        let Some(id) = hub.lock().gateway.connect(address, login, password) else { return Ok(()) };
        let socket = Socket { hub: Arc::clone(hub), id };

        let client =
            Client { socket, stream, address, deadline: Instant::now() + UNATTACHED_TIMEOUT };
        match &self.security {
            Security::Plain => spawn(share, client.socket.serve(client.stream)),
            Security::Tls(tls) => spawn(share, serve_tls(client, tls.clone())),
            Security::Either(tls) => spawn(share, serve_either(client, tls.clone())),
        }
        Ok(())
    }
}

/// Returns the port's present socket as a part of the current runtime.
fn register(own: &OwnPort) -> io::Result<TcpListener> {
    own.socket().set_nonblocking(true)?;
    TcpListener::from_std(own.socket().try_clone()?)
}

/// Runs a connection's task, and then gives back its descriptor.
fn spawn(share: Share, serve: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(async move {
        serve.await;
        drop(share);
    });
}

/// A connection that already counts toward the limits, and has not been read yet.
struct Client {
    socket: Socket,
    stream: TcpStream,
    address: SocketAddr,
    /// The end of the time for its first byte and its TLS handshake together.
    deadline: Instant,
}

async fn serve_either(client: Client, tls: Tls) {
    let mut first = [0];
    let peeked = timeout_at(client.deadline, client.stream.peek(&mut first)).await;

    match peeked {
        Ok(Ok(1)) if first == [TLS_HANDSHAKE] => serve_tls(client, tls).await,
        Ok(Ok(1)) => client.socket.serve(client.stream).await,
        _ => {}
    }
}

async fn serve_tls(client: Client, tls: Tls) {
    let Client { socket, stream, address, deadline } = client;
    let Ok(Some(config)) = timeout_at(deadline, tls.current()).await else { return };

    match timeout_at(deadline, TlsAcceptor::from(config).accept(stream)).await {
        Ok(Ok(stream)) => {
            if let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() {
                socket.hub.lock().gateway.add_certificate(socket.id, certificate);
            }
            socket.serve(stream).await;
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            let gateway = &mut socket.hub.lock().gateway;
            gateway.warn(format_args!("TLS with ZooKeeper client {address} failed: {error}"));
        }
        // Health checks connect and leave.
        Ok(Err(_)) | Err(_) => {}
    }
}
