//! A blocking ZooKeeper client that can pipeline requests. It never reconnects by itself, and pings
//! only to wake a ZooKeeper that does not answer.
//!
//! A reply that is malformed or out of order is an error of kind `InvalidData`.

use super::WAIT_TIMEOUT;
use super::jute::{Decoder, Encoder, violation};
use super::request::{Mode, PING_XID, Request, opcode};
use super::response::{Code, Event, Outcome, Reply, Response, Stat};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const EVENT_XID: i32 = -1;
/// The ids of the sessions that ZooKeeper opens start with the server's id. keepfs's are lower.
const ZOOKEEPER_SESSION_MIN: i64 = 1 << 56;
const WAKE_UP_DELAY: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// No ping can wake ZooKeeper before the handshake is answered. As with real clients, the next
/// attempt does.
const ZOOKEEPER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A session, as a client asks for it or a server grants it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// 0 asks for a new session. From a server, it means that the session has expired.
    pub id: i64,
    pub password: Vec<u8>,
    pub timeout: Duration,
}

/// The first frame of a connection.
#[derive(Clone, Debug)]
pub struct Handshake {
    pub session: Session,
    pub last_zxid: i64,
    /// Whether it ends with the `readOnly` flag, which old clients leave out.
    pub has_read_only_flag: bool,
}

impl Handshake {
    /// Asks for a new session.
    pub fn with_timeout(timeout: Duration) -> Handshake {
        let session = Session { id: 0, password: vec![0; 16], timeout };
        Handshake { session, last_zxid: 0, has_read_only_flag: true }
    }
}

impl Default for Handshake {
    /// Asks for a new session that outlasts any test, if the server allows that.
    fn default() -> Handshake {
        Handshake::with_timeout(Duration::from_secs(3600))
    }
}

struct Pending {
    xid: i32,
    opcode: i32,
}

/// One connection.
pub struct Client {
    pub session: Session,
    /// The highest zxid in a reply.
    pub last_zxid: i64,
    stream: BufReader<TcpStream>,
    unsent: Encoder,
    frame: Vec<u8>,
    last_xid: i32,
    pending: VecDeque<Pending>,
    events: VecDeque<Event>,
    /// The unanswered pings of [`Client::wake_stalled_zookeeper`].
    wake_ups: usize,
}

impl Client {
    /// Opens a session with the longest timeout. Retries until the server serves.
    pub fn connect(address: &str) -> Client {
        Client::connect_with(address, &Handshake::default())
    }

    /// Retries `handshake` until the server answers it.
    pub fn connect_with(address: &str, handshake: &Handshake) -> Client {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match Client::try_connect(address, handshake) {
                Ok(client) => return client,
                Err(error) if error.kind() == ErrorKind::InvalidData => panic!("{error}"),
                Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Tries `handshake` once. The answer that the session has expired is no error.
    pub fn try_connect(address: &str, handshake: &Handshake) -> io::Result<Client> {
        let Handshake { session, last_zxid, has_read_only_flag } = handshake;
        let mut client = Client::without_handshake(address)?;
        client.unsent.frame(|out| {
            out.int(0).long(*last_zxid).int(session.timeout.as_millis() as i32);
            out.long(session.id).buffer(Some(&session.password));
            if *has_read_only_flag { out.flag(false) } else { out }
        });

        if super::ensemble::ADDRESSES.lock().iter().any(|it| it == address) {
            client.socket().set_read_timeout(Some(ZOOKEEPER_HANDSHAKE_TIMEOUT))?;
        }
        client.read_frame()?;
        client.socket().set_read_timeout(Some(WAIT_TIMEOUT))?;

        let mut answer = Decoder(&client.frame);
        let (_version, timeout) = (answer.int()?, Duration::from_millis(answer.int()? as u64));
        let (id, password) = (answer.long()?, answer.buffer()?.unwrap_or_default());
        if *has_read_only_flag && answer.flag()? {
            return Err(violation("the server is read-only"));
        }
        answer.finish()?;
        Ok(Client { session: Session { id, password, timeout }, last_zxid: *last_zxid, ..client })
    }

    /// Connects without sending anything.
    pub fn without_handshake(address: &str) -> io::Result<Client> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(Client {
            session: Handshake::default().session,
            last_zxid: 0,
            stream: BufReader::new(stream),
            unsent: Encoder::default(),
            frame: Vec::new(),
            last_xid: 0,
            pending: VecDeque::new(),
            events: VecDeque::new(),
            wake_ups: 0,
        })
    }

    /// Returns the handshake that resumes this session.
    pub fn resumption(&self) -> Handshake {
        let (session, last_zxid) = (self.session.clone(), self.last_zxid);
        Handshake { session, last_zxid, has_read_only_flag: true }
    }

    /// Resumes this session on a new connection. Panics if it has expired.
    ///
    /// Between a ZooKeeper ensemble's start and its first write, followers can refuse a client that
    /// has been on the leader, whose zxid is already that of the new epoch.
    #[track_caller]
    pub fn resume_at(&self, address: &str) -> Client {
        let client = Client::connect_with(address, &self.resumption());
        assert_eq!(client.session.id, self.session.id, "the session has expired");
        client
    }

    pub fn socket(&self) -> &TcpStream {
        self.stream.get_ref()
    }

    /// Queues a request. It is sent by [`Client::flush`], or before the client waits for input.
    pub fn send(&mut self, request: &Request) {
        self.last_xid += 1;
        let (xid, opcode) = (request.reserved_xid().unwrap_or(self.last_xid), request.opcode());
        self.unsent.frame(|out| request.encode(out.int(xid).int(opcode)));
        self.pending.push_back(Pending { xid, opcode });
    }

    pub fn flush(&mut self) -> io::Result<()> {
        let written = self.stream.get_mut().write_all(&self.unsent.0);
        self.unsent.0.clear();
        written
    }

    /// Returns how many requests have no reply yet.
    pub fn outstanding(&self) -> usize {
        self.pending.len()
    }

    /// Waits for the reply to the oldest request. Events that precede it are queued.
    pub fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.read_message()? {
                return Ok(reply);
            }
        }
    }

    /// Waits for an event. No request may be outstanding.
    pub fn next_event(&mut self) -> io::Result<Event> {
        while self.events.is_empty() && self.read_message()?.is_none() {}
        Ok(self.events.pop_front().expect("no request is outstanding"))
    }

    /// Returns the events that came before the last reply, and forgets them.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.events.drain(..).collect()
    }

    /// Sends a request and waits for its reply. An error code becomes an I/O error.
    pub fn try_call(&mut self, request: &Request) -> io::Result<Response> {
        self.send(request);
        Ok(self.receive()?.outcome?)
    }

    /// Reads a reply. Returns `None` for an event, which is queued, or the answer to a wake-up.
    fn read_message(&mut self) -> io::Result<Option<Reply>> {
        self.read_frame()?;
        let mut frame = Decoder(&self.frame);
        let (xid, zxid, code) = (frame.int()?, frame.long()?, frame.int()?);
        if xid == EVENT_XID {
            self.events.push_back(frame.event()?);
            return frame.finish().map(|()| None);
        }
        let expected = self.pending.front().map(|request| request.xid);
        if xid == PING_XID && expected != Some(PING_XID) && self.wake_ups > 0 {
            self.wake_ups -= 1;
            return Ok(None);
        }

        let request = self.pending.pop_front().filter(|request| request.xid == xid);
        let request = request.ok_or_else(|| violation(format!("reply {xid} is out of order")))?;
        let outcome = if code == 0 { Ok(frame.response(request.opcode)?) } else { Err(Code(code)) };
        if request.opcode == opcode::SASL && Code(code) == Code::AUTH_FAILED {
            // The Java client reads a token whatever the code says.
            frame.buffer()?;
        }
        self.last_zxid = self.last_zxid.max(zxid);
        frame.finish().map(|()| Some(Reply { zxid, outcome }))
    }

    fn read_frame(&mut self) -> io::Result<()> {
        let buffered = self.stream.buffer().split_first_chunk();
        if buffered.is_none_or(|(length, body)| body.len() < u32::from_be_bytes(*length) as usize) {
            self.flush()?;
            self.wake_stalled_zookeeper();
        }

        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        self.frame.resize(u32::from_be_bytes(length) as usize, 0);
        self.stream.read_exact(&mut self.frame)
    }

    /// Waits for input, and pings if a reply from ZooKeeper is late.
    ///
    /// A member of a 3.8.0 ensemble can miss a wake-up, and then answers only after the next
    /// request of any client (ZOOKEEPER-4537). The pings of real clients hide that.
    fn wake_stalled_zookeeper(&mut self) {
        if self.session.id < ZOOKEEPER_SESSION_MIN
            || self.pending.is_empty()
            || !self.stream.buffer().is_empty()
        {
            return;
        }

        let mut input = [PollFd::new(self.stream.get_ref(), PollFlags::IN)];
        if poll(&mut input, Some(&WAKE_UP_DELAY)) == Ok(0) {
            self.unsent.frame(|out| out.int(PING_XID).int(opcode::PING));
            self.wake_ups += 1;
            // The read that follows reports a broken connection.
            let _ = self.flush();
        }
    }
}

/// Shorthands for tests. They panic if the connection fails.
impl Client {
    #[track_caller]
    pub fn call(&mut self, request: Request) -> Outcome {
        self.send(&request);
        self.receive().expect("a reply").outcome
    }

    /// Creates a znode that is open to anyone, and returns its path.
    #[track_caller]
    pub fn create(&mut self, path: &str, data: &[u8], mode: Mode) -> String {
        self.call(Request::create(path, data, mode)).expect(path).path
    }

    #[track_caller]
    pub fn set(&mut self, path: &str, data: &[u8]) -> Stat {
        self.call(Request::set(path, data)).expect(path).stat.expect("a stat")
    }

    #[track_caller]
    pub fn delete(&mut self, path: &str) {
        self.call(Request::delete(path)).expect(path);
    }

    #[track_caller]
    pub fn get(&mut self, path: &str) -> Vec<u8> {
        self.call(Request::get(path)).expect(path).data.unwrap_or_default()
    }

    /// Returns `None` if the znode does not exist.
    #[track_caller]
    pub fn stat(&mut self, path: &str) -> Option<Stat> {
        match self.call(Request::exists(path)) {
            Err(Code::NO_NODE) => None,
            outcome => outcome.expect(path).stat,
        }
    }

    /// Returns the sorted names of the children.
    #[track_caller]
    pub fn children(&mut self, path: &str) -> Vec<String> {
        self.call(Request::children(path)).expect(path).names
    }

    /// Waits until the server has applied every acknowledged write.
    #[track_caller]
    pub fn sync(&mut self) -> &mut Client {
        self.call(Request::Sync).expect("sync");
        self
    }

    /// Waits until the server closes the connection, and returns the outcomes that came before.
    #[track_caller]
    pub fn wait_for_close(&mut self) -> Vec<Outcome> {
        use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let mut outcomes = Vec::new();
        let error = loop {
            match self.receive() {
                Ok(reply) => outcomes.push(reply.outcome),
                Err(error) => break error,
            }
        };
        let is_closed = matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
        assert!(is_closed, "the server did not close the connection: {error}");
        outcomes
    }
}

/// Returns the server's answer to a four-letter word.
pub fn four_letter_word(address: &str, word: &str) -> io::Result<String> {
    ask(address, word, WAIT_TIMEOUT)
}

fn ask(address: &str, word: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(word.as_bytes())?;
    io::read_to_string(stream)
}

/// Returns the mode that `srvr` reports, such as `leader`, or `None` if the server does not serve.
pub fn server_mode(address: &str) -> Option<String> {
    // A ZooKeeper that is starting can leave a connection open without an answer.
    let text = ask(address, "srvr", Duration::from_secs(3)).ok()?;
    text.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
}

/// Returns the index of the leader, or `None` unless all servers serve and one leads.
pub fn leader_among(addresses: &[String]) -> Option<usize> {
    let modes: Option<Vec<_>> = addresses.iter().map(|address| server_mode(address)).collect();
    modes?.iter().position(|mode| mode == "leader")
}
