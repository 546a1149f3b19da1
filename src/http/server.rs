//! A server's runtime and its accept loop.

use super::certificate::Certificate;
use super::connection;
use super::limits::Limits;
use crate::util::descriptors;
use crate::util::host_names::OwnPort;
use crate::util::threads::ThreadGroup;
use axum::Router;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::{self, Runtime};
use tokio::sync::Semaphore;

/// The number of threads that do socket I/O and TLS.
const WORKER_THREADS: usize = 2;
/// The pause after `accept` fails, as it does when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The least time between two warnings about refused connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a stopping server waits for blocking handlers. Slower ones finish in the background.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A running server.
///
/// Dropping it closes the listener and all connections, which fails the reads of request bodies in
/// progress. The drop blocks briefly, so it must not happen in async code.
pub(crate) struct Server {
    /// `None` only during the drop.
    runtime: Option<Runtime>,
    /// The threads that handlers start.
    _threads: ThreadGroup,
}

impl Server {
    /// Starts serving `router` on `port`, with TLS if there is a certificate. All threads of
    /// the server are called `thread_name`.
    pub fn start(
        thread_name: &str,
        port: OwnPort,
        certificate: Option<Certificate>,
        limits: Limits,
        router: Router,
    ) -> io::Result<Server> {
        let threads = ThreadGroup::default();
        let spawner = threads.spawner();
        let runtime = runtime::Builder::new_multi_thread()
            .on_thread_start(move || spawner.adopt_children())
            .thread_name(thread_name)
            .worker_threads(WORKER_THREADS)
            // A connection runs one blocking call at a time.
            .max_blocking_threads(limits.connections)
            .enable_all()
            .build()?;
        let listener = {
            let _entered = runtime.enter();
            register(&port)?
        };
        runtime.spawn(accept(port, listener, certificate, limits, router));
        Ok(Server { runtime: Some(runtime), _threads: threads })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(STOP_TIMEOUT);
        }
    }
}

/// Returns the port's present socket as a part of the current runtime.
fn register(port: &OwnPort) -> io::Result<TcpListener> {
    port.socket().set_nonblocking(true)?;
    TcpListener::from_std(port.socket().try_clone()?)
}

/// Spawns a task for each new connection, until the runtime shuts down.
async fn accept(
    port: OwnPort,
    mut listener: TcpListener,
    certificate: Option<Certificate>,
    limits: Limits,
    router: Router,
) {
    let certificate = certificate.map(|certificate| Arc::new(Mutex::new(certificate)));
    let slots = Arc::new(Semaphore::new(limits.connections));
    let mut warned_at = None::<Instant>;
    loop {
        let Ok((socket, client)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            listener = register(&port).unwrap_or(listener);
            continue;
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else { continue };
        let Some(share) = limits.kind.take() else {
            if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                log::warn!("refusing HTTP client {client}: {}", descriptors::SPENT);
                warned_at = Some(Instant::now());
            }
            continue;
        };

        let served = connection::serve(socket, certificate.clone(), limits, router.clone());
        tokio::spawn(async move {
            if let Err(error) = served.await {
                log::debug!("HTTP connection from {client} closed: {error}");
            }
            drop((slot, share));
        });
    }
}
