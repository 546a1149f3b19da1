//! A minimal S3 server on loopback, for responses that `moto` cannot produce. Its bucket is `b`.

use percent_encoding::percent_decode_str;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The server's objects, request log and injected faults.
#[derive(Default)]
pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The keys for which GET fails, each with its S3 error code.
    pub unreadable: BTreeMap<String, &'static str>,
    /// The method, the key and the headers of each request.
    pub requests: Vec<String>,
    /// The keys that were written more than once.
    pub overwritten: BTreeSet<String>,
    pub redirect: Option<String>,
    /// Whether uploads hang without a response.
    pub hangs: bool,
    /// An object's body is sent or received in 12 parts, with this pause before each.
    pub pause: Duration,
    /// The continuation token of every page.
    pub token: &'static str,
    /// Whether every page says that more follow.
    pub is_truncated: bool,
    /// How many more requests get 503, by a part of their method and target.
    pub slow_downs: BTreeMap<&'static str, usize>,
    /// The whole reply to every request, with its status line.
    pub raw_reply: Option<String>,
    /// The reply to `?object-lock`, and the headers of every reply.
    pub lock_rule: String,
    pub headers: &'static str,
    pub hides_lock_rule: bool,
    /// The body of each `?retention` request.
    pub renewals: Vec<String>,
    stopped: bool,
}

pub struct Server {
    pub url: String,
    address: std::net::SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Server {
    pub fn start(tls: Option<Arc<ServerConfig>>) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("http{}://{address}", if tls.is_some() { "s" } else { "" });
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().take_while(|_| !shared.lock().unwrap().stopped) {
                let (state, tls, socket) = (shared.clone(), tls.clone(), socket.unwrap());
                std::thread::spawn(move || match tls {
                    Some(tls) => {
                        serve(&state, StreamOwned::new(ServerConnection::new(tls).unwrap(), socket))
                    }
                    None => serve(&state, socket),
                });
            }
        });
        Server { url, address, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state.lock() {
            state.stopped = true;
        }
        let _ = TcpStream::connect(self.address);
    }
}

/// Handles one request.
fn serve(state: &Mutex<State>, stream: impl Read + Write) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let lines = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<String> = lines.collect();
    let words: Vec<&str> = head.iter().take(1).flat_map(|line| line.split(' ')).collect();
    let [method, target, _] = words[..] else { return Ok(()) };
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    let pause = state.lock().unwrap().pause;
    let part = body.len() / 12 + 1;
    for part in body.chunks_mut(part) {
        std::thread::sleep(pause);
        stream.read_exact(part)?;
    }
    let mut state = state.lock().unwrap();
    state.requests.push(head.join("\n"));
    if state.hangs && method == "PUT" {
        drop(state);
        return stream.read(&mut [0]).map(drop);
    }
    if let Some(reply) = &state.raw_reply {
        return stream.get_mut().write_all(reply.as_bytes());
    }

    let location = state.redirect.iter().map(|to| format!("Location: {to}{target}\r\n"));
    let location = String::from_iter(location) + state.headers;
    let (status, body) = state.respond(method, target, body);
    drop(state);
    let stream = stream.get_mut();
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nContent-Length: {}\r\nETag: \"e\"\r\nConnection: close\r\n\
         Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n{location}\r\n",
        body.len()
    )?;
    for part in body.chunks(body.len() / 12 + 1) {
        std::thread::sleep(pause);
        stream.write_all(part)?;
    }
    stream.flush()
}

impl State {
    fn respond(&mut self, method: &str, target: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let error = |status, code| (status, format!("<Error><Code>{code}</Code></Error>").into());
        if self.redirect.is_some() {
            return error(307, "TemporaryRedirect");
        }
        let request = format!("{method} {target}");
        let mut slow_downs = self.slow_downs.iter_mut();
        if let Some((_, left)) = slow_downs.find(|(it, left)| request.contains(*it) && **left > 0) {
            *left -= 1;
            return error(503, "SlowDown");
        }
        // Several services lack the call that deletes many objects.
        if method == "POST" {
            return error(501, "NotImplemented");
        }
        if target.contains("?object-lock") {
            return (if self.hides_lock_rule { 403 } else { 200 }, self.lock_rule.clone().into());
        }
        if target.contains("?retention") {
            self.renewals.push(String::from_utf8(body).unwrap());
            return (200, Vec::new());
        }
        let Some(key) = target.strip_prefix("/b/") else { return (200, self.list(target).into()) };
        let key = percent_decode_str(key).decode_utf8().unwrap().into_owned();
        if method == "DELETE" {
            self.objects.remove(&key);
            return (204, Vec::new());
        }
        if method == "PUT" {
            if self.objects.insert(key.clone(), body).is_some() {
                self.overwritten.insert(key);
            }
            return (200, Vec::new());
        }
        match (self.objects.get(&key), self.unreadable.get(&key)) {
            (None, _) => error(404, "NoSuchKey"),
            (_, Some(code)) => error(403, *code),
            (Some(content), None) => (200, content.clone()),
        }
    }

    fn list(&self, target: &str) -> String {
        let url = reqwest::Url::parse(&format!("http://127.0.0.1{target}")).unwrap();
        let prefix = url.query_pairs().find(|(name, _)| name == "prefix").unwrap_or_default().1;
        let mut xml = format!("<ListBucketResult><IsTruncated>{}</IsTruncated>", self.is_truncated);
        for (key, content) in self.objects.iter().filter(|(key, _)| key.starts_with(&*prefix)) {
            xml += &format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><ETag>\"e\"</ETag>\
                 <LastModified>2024-01-01T00:00:00Z</LastModified></Contents>",
                content.len()
            );
        }
        let token = self.token;
        format!("{xml}<NextContinuationToken>{token}</NextContinuationToken></ListBucketResult>")
    }
}
