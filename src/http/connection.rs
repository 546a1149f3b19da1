//! Serves one connection: the TLS handshake, and then its requests in turn.

use super::body::RequestBody;
use super::certificate::Certificate;
use super::limits::Limits;
use super::response;
use super::socket::{Phase, TimedSocket};
use axum::Router;
use axum::http::header::{CONNECTION, TRANSFER_ENCODING};
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::Response;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

/// The size at which hyper stops filling a connection's read or write buffer, in bytes.
const BUFFER_BYTES: usize = 128 << 10;

/// Serves `socket` until the connection closes, fails or times out.
pub(super) async fn serve(
    socket: TcpStream,
    certificate: Option<Arc<Mutex<Certificate>>>,
    limits: Limits,
    router: Router,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let client = socket.peer_addr()?;
    let phase = Arc::new(Mutex::new(Phase::Connected));
    let socket = TimedSocket::new(socket, phase.clone(), limits);
    let Some(certificate) = certificate else {
        return serve_requests(socket, client, phase, limits, router).await;
    };
    let config = tokio::task::spawn_blocking(move || certificate.lock().current()).await?;
    let stream = TlsAcceptor::from(config).accept(socket).await?;
    serve_requests(stream, client, phase, limits, router).await
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: SocketAddr,
    phase: Arc<Mutex<Phase>>,
    limits: Limits,
    router: Router,
) -> io::Result<()> {
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client);
        *phase.lock() = Phase::Handling;
        let (phase, router) = (phase.clone(), router.clone());
        async move {
            let response = respond(request, router, limits.discard_bytes).await;
            *phase.lock() = Phase::Responded;
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .max_header_size(limits.header_bytes)
        .max_headers(limits.headers)
        .max_buf_size(BUFFER_BYTES.max(limits.header_bytes))
        // hyper's timer would also cut short the idle time between requests.
        .header_read_timeout(None)
        // Otherwise hyper reads while a handler works, and `TimedSocket` would see a stall.
        .half_close(true)
        .title_case_headers(true)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

/// Returns the router's response, once the request's body is consumed or the response is marked to
/// close the connection.
async fn respond(request: Request<Incoming>, router: Router, discard_bytes: u64) -> Response {
    if !has_supported_encoding(request.headers()) {
        let message = "unsupported Transfer-Encoding: only chunked is supported";
        return response::closing(response::text(StatusCode::BAD_REQUEST, message));
    }
    let request = request.map(RequestBody::new);
    let body = request.body().clone();
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    let closes = response.status() == StatusCode::UNAUTHORIZED
        || response.headers().get(CONNECTION).is_some_and(|value| value == "close");
    if closes || !body.discard(discard_bytes).await {
        response::closing(response)
    } else {
        response
    }
}

/// Returns whether the body is plain or only chunked. hyper would pass on a body that is
/// `gzip, chunked` without decompressing it.
fn has_supported_encoding(headers: &HeaderMap) -> bool {
    let mut encodings = headers.get_all(TRANSFER_ENCODING).iter();
    encodings.next().is_none_or(|first| first.as_bytes().eq_ignore_ascii_case(b"chunked"))
        && encodings.next().is_none()
}
