//! Finds the leader, and registers with it as an observer.

use super::connection::{Connection, Opening};
use super::packet::{self, Packet, StreamError, kind};
use super::unfollowable::{Attempts, Unfollowable};
use crate::limits::IMPORTED_EPOCH_MAX;
use crate::tree::Zxid;
use crate::zookeeper::epochs;
use crate::zookeeper::members;
use crate::zookeeper::protocol::jute::Writer;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the leader may take to name its epoch, or to accept a packet.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the leader may be silent while it prepares or sends what an observer lacks.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

const PROTOCOL_VERSION: i32 = 0x1_0000;
/// The server id of every stream. A leader keeps metrics for each id that it has ever seen, and
/// accepts several observers with one.
const SERVER_ID: i64 = 1 << 62;
/// In place of an epoch, keeps a leader that is starting from counting the observer or from
/// comparing its zxid.
const NO_EPOCH: i32 = -1;
/// The zxid -1. No log reaches back to it, so the leader sends a snapshot.
const NO_ZXID: Zxid = Zxid::MAX;
/// The first byte of a TLS alert.
const TLS_ALERT: i32 = 0x15;
const READ_BUFFER_BYTES: usize = 64 << 10;

/// Where the stream should begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Snapshot,
    /// After this zxid if the leader can, and otherwise with a snapshot.
    After(Zxid),
    /// After the leader's last transaction. Version 3.4 may still send a snapshot.
    Now,
}

/// Tries each of the voters' quorum addresses once.
pub(crate) fn connect(voters: &[String], start: Start) -> Result<Connection, Unfollowable> {
    if voters.is_empty() {
        return Err(Unfollowable::Standalone);
    }

    let mut attempts = Attempts::default();
    let mut refusal = None;
    for address in voters {
        match dial(address) {
            Err(error) => attempts.add(address, error),
            Ok(socket) => match register(socket, address, start) {
                Ok(connection) => return Ok(connection),
                // A deposed leader can still listen, and a proxy always does.
                Err(why) => refusal = refusal.or(Some(why)),
            },
        }
    }
    Err(refusal.unwrap_or_else(|| attempts.into_reason()))
}

/// Connects to `HOST:PORT`.
pub(crate) fn dial(address: &str) -> io::Result<TcpStream> {
    let socket = members::connect(address, Instant::now() + CONNECT_TIMEOUT)?;
    // On loopback, a socket can get the closed port that it dials, and answer itself.
    if socket.peer_addr().ok() == Some(socket.local_addr()?) {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    Ok(socket)
}

/// Returns this process's id for election ports, where an id has one connection at a time.
pub(crate) fn observer_id() -> i64 {
    static ID: LazyLock<i64> =
        LazyLock::new(|| SERVER_ID | (RandomState::new().hash_one(()) >> 3) as i64);
    *ID
}

/// Returns whether a ZooKeeper leader that has a quorum answers at this quorum address.
pub(crate) fn leads(address: &str) -> bool {
    dial(address).is_ok_and(|socket| ask_epoch(&mut BufReader::new(socket)).is_ok())
}

fn register(socket: TcpStream, address: &str, start: Start) -> Result<Connection, Unfollowable> {
    let failed = |error| Unfollowable::Failed { address: address.to_owned(), error };
    let mut input = BufReader::with_capacity(READ_BUFFER_BYTES, socket);
    let epoch = ask_epoch(&mut input).map_err(|error| explain(address.to_owned(), error))?;

    let claimed = match start {
        Start::Snapshot => NO_ZXID,
        Start::After(zxid) => zxid,
        // The leader answers a zxid that it has not reached by naming its last one.
        Start::Now => epochs::end_of(epoch),
    };
    let answer = ask_opening(&mut input, claimed).map_err(failed)?;

    let opening = match (answer.kind, start) {
        (kind::SNAP | kind::TRUNC, _) if epochs::epoch_of(answer.zxid) > epoch => {
            return Err(failed(StreamError::Malformed("a zxid of a later epoch than its own")));
        }
        (kind::SNAP, _) => Opening::Snapshot(answer.zxid),
        (kind::DIFF, Start::After(zxid)) => Opening::Diff(zxid),
        (kind::TRUNC, Start::Now) => Opening::Diff(answer.zxid),
        (kind::TRUNC, Start::After(_)) => {
            drop(input);
            let socket = dial(address).map_err(|error| failed(error.into()))?;
            return register(socket, address, Start::Snapshot);
        }
        (other, _) => return Err(failed(StreamError::Unexpected(other))),
    };
    Ok(Connection::new(input, epoch, opening))
}

fn ask_epoch(input: &mut BufReader<TcpStream>) -> Result<u64, StreamError> {
    let mut socket = input.get_ref();
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    socket.set_write_timeout(Some(ANSWER_TIMEOUT))?;

    // The zxid names epoch 0: a leader that is starting would continue from a higher one.
    let mut info = Vec::new();
    Writer::new(&mut info).long(SERVER_ID).int(PROTOCOL_VERSION).long(0);
    socket.write_all(&packet::encode(kind::OBSERVER_INFO, 0, &info))?;

    let answer = Packet::read(input)?;
    if answer.kind != kind::LEADER_INFO {
        return Err(StreamError::Unexpected(answer.kind));
    }
    let epoch = epochs::epoch_of(answer.zxid);
    if epoch > IMPORTED_EPOCH_MAX {
        return Err(StreamError::Malformed("an epoch above the limit of 2^27"));
    }
    Ok(epoch)
}

fn ask_opening(input: &mut BufReader<TcpStream>, last: Zxid) -> Result<Packet, StreamError> {
    let mut socket = input.get_ref();
    socket.set_read_timeout(Some(CATCH_UP_TIMEOUT))?;
    socket.write_all(&packet::encode(kind::ACK_EPOCH, last, &NO_EPOCH.to_be_bytes()))?;
    Packet::read(input)
}

/// Interprets the failure of the first exchange.
fn explain(address: String, error: StreamError) -> Unfollowable {
    match error {
        StreamError::Closed => Unfollowable::Rejected { address },
        StreamError::Unexpected(kind::NEW_LEADER) => Unfollowable::TooOld { address },
        StreamError::Unexpected(first) if first >> 24 == TLS_ALERT => Unfollowable::Tls,
        StreamError::Unexpected(_) => Unfollowable::NotZooKeeper { address },
        error => Unfollowable::Failed { address, error },
    }
}
