//! Tests of the server's limits and framing, with a raw client on the loopback interface.

use super::{Limits, Server, blocking, response};
use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use crossbeam_channel::{Receiver, Sender, unbounded};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A timeout that a test waits out.
const SHORT: Duration = Duration::from_millis(500);
/// How long a test waits for something that must happen.
const WAIT: Duration = Duration::from_secs(60);
/// Limits whose timeouts no test reaches.
const LIMITS: Limits = Limits {
    connections: 8,
    kind: crate::util::descriptors::Kind::Http,
    header_bytes: 1000,
    headers: 10,
    header_timeout: Duration::from_secs(3600),
    idle_timeout: Duration::from_secs(3600),
    discard_bytes: 100,
};
const GET: &str = "GET /echo HTTP/1.1\r\n\r\n";

struct TestServer {
    server: Server,
    address: SocketAddr,
    /// The errors with which handlers failed to read a body.
    read_errors: Receiver<ErrorKind>,
}

fn handle(path: &str, body: &mut dyn Read, read_errors: &Sender<ErrorKind>) -> Response {
    match path {
        "/echo" => match io::read_to_string(body) {
            Ok(text) => response::text(StatusCode::OK, text),
            Err(error) => {
                let _ = read_errors.send(error.kind());
                response::text(StatusCode::INTERNAL_SERVER_ERROR, error)
            }
        },
        "/slow" => {
            sleep(3 * SHORT);
            response::text(StatusCode::OK, std::thread::current().name().unwrap())
        }
        "/terabyte" => Response::new(blocking::stream(io::repeat(b'x'), 1 << 40)),
        "/truncated" => Response::new(blocking::stream(io::repeat(b'x').take(5), 10)),
        "/private" => response::text(StatusCode::UNAUTHORIZED, "log in"),
        _ => response::text(StatusCode::FORBIDDEN, "no\r\nway"),
    }
}

impl TestServer {
    fn start(limits: Limits) -> TestServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (errors, read_errors) = unbounded();
        let router = Router::new().fallback(move |request: Request| {
            blocking::handle(request, move |head, body| handle(head.uri.path(), body, &errors))
        });
        let server = Server::start("test http", listener.into(), None, limits, router).unwrap();
        TestServer { server, address, read_errors }
    }

    /// Opens a connection and sends `text`.
    fn send(&self, text: &str) -> Client {
        let mut client = Client(TcpStream::connect(self.address).unwrap());
        client.0.set_read_timeout(Some(WAIT)).unwrap();
        client.send(text);
        client
    }

    /// Waits until a new connection is served.
    fn wait_for_free_slot(&self) {
        let deadline = Instant::now() + WAIT;
        while self.send("GET /echo HTTP/1.0\r\n\r\n").rest().is_empty() {
            assert!(Instant::now() < deadline, "no connection slot became free");
            sleep(Duration::from_millis(20));
        }
    }
}

struct Client(TcpStream);

impl Client {
    /// Sends `text`. Returns `false` if the server has closed the connection.
    fn send(&mut self, text: &str) -> bool {
        self.0.write_all(text.as_bytes()).is_ok()
    }

    /// Reads a status line and headers.
    fn head(&mut self) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let mut byte = [0];
            self.0.read_exact(&mut byte).unwrap();
            head.push(byte[0].into());
        }
        head
    }

    /// Reads a response, asserts its status and returns its body.
    fn expect(&mut self, status: u16) -> String {
        let head = self.head();
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{head}");
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
        io::read_to_string((&self.0).take(length.map_or(0, |text| text.parse().unwrap()))).unwrap()
    }

    /// Reads until the server closes the connection. Panics if it stays open.
    fn rest(&mut self) -> String {
        let mut rest = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut rest) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        String::from_utf8(rest).unwrap()
    }
}

fn post(path: &str, headers: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

#[test]
fn requests_are_served_one_after_the_other() {
    let server = TestServer::start(LIMITS);
    let chunks = "2\r\nab\r\nA;x=y\r\n0123456789\r\n0\r\n\r\n";
    let mut client = server.send(&post("/echo", "Content-Length: 3", "abc"));
    client.send(&post("/echo", "Transfer-Encoding: chunked", chunks));
    client.send("HEAD /terabyte HTTP/1.1\r\n\r\nGET /echo HTTP/1.0\r\n\r\n");
    assert_eq!(client.expect(200), "abc\n");
    assert_eq!(client.expect(200), "ab0123456789\n");
    assert!(client.head().contains("\r\nContent-Length: 1099511627776\r\n"));
    assert!(client.rest().starts_with("HTTP/1.0 200 OK\r\n"));
}

#[test]
fn the_cause_of_an_error_is_in_the_status_line() {
    let server = TestServer::start(LIMITS);
    let head = server.send("GET / HTTP/1.1\r\n\r\n").head();
    assert!(head.starts_with("HTTP/1.1 403 Forbidden: no  way\r\n"), "{head}");
}

#[test]
fn malformed_and_oversized_headers_are_rejected() {
    let server = TestServer::start(LIMITS);
    for (status, request) in [
        (400, "nonsense\r\n\r\n".to_owned()),
        (400, post("/echo", "Content-Length: +5", "")),
        (400, post("/echo", "Content-Length: 5\r\nContent-Length: 6", "")),
        (400, post("/echo", "Transfer-Encoding: gzip, chunked", "")),
        (431, post("/echo", &format!("A: {}", "x".repeat(LIMITS.header_bytes)), "")),
        (431, post("/echo", &["A: b"; LIMITS.headers + 1].join("\r\n"), "")),
    ] {
        let mut client = server.send(&request);
        client.expect(status);
        assert_eq!(client.rest(), "", "{request}");
    }
    server.send(&post("/echo", &["A: b"; LIMITS.headers].join("\r\n"), "")).expect(200);
}

/// A proxy might frame such a request differently, so nothing may follow it.
#[test]
fn a_request_with_two_framings_is_the_last_of_its_connection() {
    let server = TestServer::start(LIMITS);
    let headers = "Content-Length: 50\r\nTransfer-Encoding: chunked";
    let mut client = server.send(&(post("/echo", headers, "0\r\n\r\n") + GET));
    client.expect(200);
    assert_eq!(client.rest(), "");
}

#[test]
fn a_truncated_or_misframed_body_is_an_error() {
    let server = TestServer::start(LIMITS);
    let chunked = "Transfer-Encoding: chunked";
    for (headers, body, kind) in [
        ("Content-Length: 5", "abc", ErrorKind::UnexpectedEof),
        (chunked, "2\r\nab\r\n", ErrorKind::UnexpectedEof),
        (chunked, "x\r\n", ErrorKind::InvalidData),
        (chunked, "1\r\nab\r\n0\r\n\r\n", ErrorKind::InvalidData),
        (chunked, "11111111111111111\r\n", ErrorKind::InvalidData),
    ] {
        let mut client = server.send(&post("/echo", headers, body));
        let _ = client.0.shutdown(Shutdown::Write);
        assert!(client.head().contains("\r\nConnection: close\r\n"), "{body:?}");
        assert_eq!(server.read_errors.try_recv(), Ok(kind), "{body:?}");
    }
}

#[test]
fn an_unread_body_is_discarded_up_to_the_limit() {
    let server = TestServer::start(LIMITS);
    let mut client = server.send(&post("/", "Content-Length: 100", &"x".repeat(100)));
    client.expect(403);
    client.send(&post("/", "Content-Length: 101", ""));
    client.expect(403);
    assert_eq!(client.rest(), "");

    let chunk = format!("65\r\n{}\r\n", "x".repeat(101));
    let mut client = server.send(&post("/", "Transfer-Encoding: chunked", &chunk));
    client.expect(403);
    assert_eq!(client.rest(), "");
}

#[test]
fn only_an_authorized_client_is_asked_for_its_body() {
    let server = TestServer::start(LIMITS);
    let headers = "Content-Length: 3\r\nExpect: 100-continue";
    let mut client = server.send(&post("/echo", headers, ""));
    client.expect(100);
    client.send("abc");
    assert_eq!(client.expect(200), "abc\n");
    client.send(&post("/private", headers, ""));
    client.expect(401);
    assert_eq!(client.rest(), "");
}

#[test]
fn connections_beyond_the_limit_are_closed() {
    let server = TestServer::start(Limits { connections: 2, ..LIMITS });
    let [mut first, mut second] = [GET; 2].map(|request| server.send(request));
    first.expect(200);
    second.expect(200);
    assert_eq!(server.send(GET).rest(), "");
    drop(first);
    server.wait_for_free_slot();
}

#[test]
fn the_header_timeout_closes_silent_and_slow_clients_but_not_idle_ones() {
    let server = TestServer::start(Limits { header_timeout: 4 * SHORT, ..LIMITS });
    let mut client = server.send(GET);
    client.expect(200);
    assert_eq!(server.send("").rest(), "");
    sleep(SHORT);
    client.send(GET);
    client.expect(200);

    client.send("GET /echo HTTP/1.1\r\nA: ");
    let mut sent = 0;
    while client.send("x") {
        sent += 1;
        assert!(sent < LIMITS.header_bytes / 2, "a steady trickle kept the connection open");
        sleep(SHORT / 5);
    }
}

#[test]
fn the_idle_timeout_closes_idle_and_stalled_clients_but_spares_slow_handlers() {
    let server = TestServer::start(Limits { idle_timeout: SHORT, ..LIMITS });
    let mut client = server.send("GET /slow HTTP/1.1\r\n\r\n");
    assert_eq!(client.expect(200), "test http\n");
    assert_eq!(client.rest(), "");

    server.send(&post("/echo", "Content-Length: 5", "abc")).rest();
    assert_eq!(server.read_errors.recv_timeout(WAIT), Ok(ErrorKind::TimedOut));
}

#[test]
fn a_client_that_stops_reading_loses_its_connection() {
    let server = TestServer::start(Limits { connections: 1, idle_timeout: SHORT, ..LIMITS });
    let mut client = server.send("GET /terabyte HTTP/1.1\r\n\r\n");
    client.head();
    server.wait_for_free_slot();
}

#[test]
fn a_response_that_ends_early_closes_the_connection() {
    let server = TestServer::start(LIMITS);
    let received = server.send("GET /truncated HTTP/1.1\r\n\r\n").rest();
    assert!(received.matches('x').count() < 10, "{received}");
}

#[test]
fn stopping_closes_connections_and_fails_uploads() {
    let server = TestServer::start(LIMITS);
    let mut idle = server.send(GET);
    idle.expect(200);
    let headers = "Transfer-Encoding: chunked\r\nExpect: 100-continue";
    let mut uploading = server.send(&post("/echo", headers, ""));
    uploading.expect(100);
    drop(server.server);
    assert_eq!((&*idle.rest(), &*uploading.rest()), ("", ""));
    assert_eq!(server.read_errors.recv_timeout(WAIT), Ok(ErrorKind::UnexpectedEof));
}
