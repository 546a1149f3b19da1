//! A server for restic's REST protocol, version 2, over the repositories of registered nodes.
//!
//! It lets unmodified `restic` and `rustic` clients back up to a replica. Their snapshots are
//! replicated and committed to the catalog like those of keepfs itself.
//!
//! The server is append-only: a compromised host can add to its own backups, but cannot delete or
//! replace anything. `crate::http` serves the connections. `RestHandler` authenticates and routes
//! each request on a blocking thread, and `Uploads` validates, stores and replicates the files.

mod contents;
mod error;
pub(crate) mod login;
mod request;
mod routes;
mod uploads;

use super::Backup;
use crate::error::Error;
use crate::http::{Certificate, Limits, Server, blocking};
use crate::util::descriptors;
use crate::util::host_names::OwnPort;
use crate::util::threads::Spawner;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use routes::RestHandler;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LIMITS: Limits = Limits {
    // One restic process opens five.
    connections: 64,
    kind: descriptors::Kind::Restic,
    header_bytes: 16 << 10,
    headers: 64,
    header_timeout: Duration::from_secs(10),
    idle_timeout: Duration::from_secs(120),
    discard_bytes: 1 << 30,
};
/// Interval between checks for abandoned uploads.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The REST server's listening socket and optional TLS certificate.
pub struct RestListener {
    port: OwnPort,
    tls: Option<Certificate>,
}

impl RestListener {
    /// Binds to `address`, which is `HOST:PORT` or a port on the loopback interface.
    ///
    /// `certificate` is a PEM file with the certificate chain and its key, and enables TLS. Without
    /// it, only loopback addresses are allowed.
    pub fn bind(address: &str, certificate: Option<&Path>) -> Result<RestListener, Error> {
        let attempt = "serve restic at";
        let full = RestListener::full_address(address);
        let port = OwnPort::bind(&full).map_err(Error::network(attempt, &full))?;
        let local = port.socket().local_addr().map_err(Error::network(attempt, &full))?;
        if certificate.is_none() && !local.ip().is_loopback() {
            return Err(Error::Configuration(format!(
                "restic_listen = \"{address}\" is reachable from other hosts, which would send \
                 passwords unencrypted: set restic_certificate, or listen on 127.0.0.1"
            )));
        }
        Ok(RestListener { port, tls: certificate.map(load_certificate).transpose()? })
    }

    /// Returns `HOST:PORT` for the argument of [`RestListener::bind`].
    pub(crate) fn full_address(address: &str) -> String {
        address
            .parse::<u16>()
            .map_or_else(|_| address.to_owned(), |port| format!("127.0.0.1:{port}"))
    }

    /// Fails if [`RestListener::bind`] could not use this PEM file.
    pub(crate) fn check_certificate(path: &Path) -> Result<(), Error> {
        load_certificate(path).map(drop)
    }

    /// Returns the server's base URL. A wildcard address is replaced by the host name.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let local = self.port.socket().local_addr().expect("a listening socket has an address");
        if local.ip().is_unspecified() {
            format!("{scheme}://{}:{}", crate::util::machine::full_name(), local.port())
        } else {
            format!("{scheme}://{local}")
        }
    }
}

fn load_certificate(path: &Path) -> Result<Certificate, Error> {
    Certificate::load("restic_certificate", path)
}

impl Backup {
    /// Starts serving restic clients on `listener`, until the backup service stops.
    pub fn serve_restic(&self, listener: RestListener) -> Result<(), Error> {
        *self.rest_url.lock() = Some(listener.url());
        start(RestHandler::new(self), &self.threads, listener)
    }
}

/// Starts the server, and a thread that expires idle uploads and stops the server when the backup
/// service stops.
fn start(handler: RestHandler, threads: &Spawner, listener: RestListener) -> Result<(), Error> {
    let handler = Arc::new(handler);
    let router = Router::new().fallback(handle).with_state(handler.clone());
    let url = listener.url();
    let server = Server::start("restic", listener.port, listener.tls, LIMITS, router)
        .map_err(Error::network("serve restic at", url))?;
    let shutdown = threads.shutdown().clone();
    let expire = move || {
        while !shutdown.is_stopping() {
            handler.expire_uploads();
            shutdown.sleep(EXPIRY_INTERVAL);
        }
        drop(server);
    };
    Ok(threads.spawn("restic expiry", expire)?)
}

/// Handles every path, because authentication comes before routing.
async fn handle(State(handler): State<Arc<RestHandler>>, request: Request) -> Response {
    blocking::handle(request, move |head, body| handler.handle(head, body)).await
}
