//! Listens on the HTTP port, and routes each request.

use super::error::ApiError;
use super::guard::{self, Guard};
use super::host::Host;
use super::sampler::Sampler;
use super::state::{Phase, State};
use super::{assets, dispatch, health, route};
use crate::error::Error;
use crate::http::{Certificate, Limits, Server};
use crate::util::descriptors;
use crate::util::host_names::OwnPort;
use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const LIMITS: Limits = Limits {
    connections: 1024,
    kind: descriptors::Kind::Http,
    // Enough for a path of 4,096 bytes that are all escaped.
    header_bytes: 64 << 10,
    headers: 100,
    header_timeout: Duration::from_secs(10),
    idle_timeout: Duration::from_secs(60),
    discard_bytes: 1 << 20,
};

/// The settings of the HTTP port.
pub(crate) struct Settings {
    /// `HOST:PORT`.
    pub address: String,
    pub certificate: Option<PathBuf>,
    /// The host for the console's URL if the address is a wildcard.
    pub machine_name: String,
}

impl Settings {
    /// Loads the TLS certificate, if there is one.
    pub fn load_certificate(&self) -> Result<Option<Certificate>, Error> {
        let load = |path| Certificate::load("http_certificate", path);
        self.certificate.as_deref().map(load).transpose()
    }

    /// Returns the host part of the address. An IPv6 address keeps its brackets.
    fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(host, _)| host)
    }
}

/// The state of the attached host, if there is one.
type Slot = Arc<Mutex<Option<Arc<State>>>>;

/// An open HTTP port. It closes on drop.
pub(crate) struct Listener {
    slot: Slot,
    url: Option<String>,
    _server: Server,
}

/// Keeps a host attached to a listener until it is dropped.
pub(crate) struct Attachment {
    slot: Slot,
    state: Arc<State>,
    _sampler: Sampler,
}

impl Listener {
    pub fn open(settings: &Settings) -> Result<Listener, Error> {
        let certificate = settings.load_certificate()?;
        let has_tls = certificate.is_some();
        let failed =
            |error| Error::Other(format!("http: cannot listen on {}: {error}", settings.address));
        let port = OwnPort::bind(&settings.address).map_err(failed)?;
        let local = port.socket().local_addr().map_err(failed)?;
        let is_loopback = local.ip().to_canonical().is_loopback();
        let host = match (local.ip().is_unspecified(), has_tls) {
            (false, _) => settings.host().to_owned(),
            (true, false) => "localhost".to_owned(),
            (true, true) => settings.machine_name.clone(),
        };
        let url = format!("{}://{host}:{}", if has_tls { "https" } else { "http" }, local.port());
        log::info!("serving HTTP at {url}");
        if !has_tls && !is_loopback {
            log::warn!(
                "http ({}) has no TLS, so it serves only /healthz, /readyz and /metrics off \
                 loopback; the console needs http_certificate there",
                settings.address
            );
        }

        let slot = Slot::default();
        let (attached, guard) = (slot.clone(), Arc::new(Guard { has_tls, is_loopback, host }));
        let router = Router::new().fallback(move |request: Request| async move {
            let state = attached.lock().clone();
            guard::with_security_headers(respond(&guard, state, request).await.into_response())
        });
        let server = Server::start("http", port, certificate, LIMITS, router).map_err(failed)?;
        let url = (has_tls || is_loopback || local.ip().is_unspecified()).then_some(url);
        Ok(Listener { slot, url, _server: server })
    }

    /// Returns the console's URL, without a final slash, or `None` if no client may use it.
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    /// Starts serving the metrics and the API of `host`.
    pub fn attach(&self, host: Host) -> Result<Attachment, Error> {
        let state = Arc::new(State::new(host));
        let cluster = state.host.cluster.clone();
        let sampler = Sampler::start(cluster, state.samples.clone(), state.tree.clone())?;
        *self.slot.lock() = Some(state.clone());
        Ok(Attachment { slot: self.slot.clone(), state, _sampler: sampler })
    }
}

impl Attachment {
    /// Sets the phase that `/readyz` reports.
    pub fn enter(&self, phase: Phase) {
        *self.state.phase.lock() = phase;
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        *self.slot.lock() = None;
    }
}

async fn respond(
    guard: &Guard,
    state: Option<Arc<State>>,
    request: Request,
) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let starting = || ApiError::Unavailable(health::STARTING.into());
    if path.starts_with(route::PREFIX) {
        guard.check_console(&head)?;
        guard::check_same_origin(&head)?;
        return dispatch::serve(state.ok_or_else(starting)?, head, body).await;
    }
    // HAProxy's health checks use OPTIONS by default.
    if ![Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method) {
        return Err(ApiError::WrongMethod("GET"));
    }
    match path {
        "/healthz" => Ok(health::liveness(state.as_deref())),
        "/readyz" => health::readiness(state).await,
        "/metrics" => {
            guard.check_metrics(&head)?;
            health::metrics(state.ok_or_else(starting)?).await
        }
        _ => guard.check_console(&head).and_then(|()| assets::serve(path)),
    }
}
