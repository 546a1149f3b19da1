//! Refuses peers that run a release before 0.1.9.
//!
//! No handshake up to 0.1.9 states a version, and the version in the tree is that of a member's
//! last run. The running process is therefore judged by what it supports:
//!
//! | Release | TLS negotiates | A replica knows [`PROBE_VERB`] |
//! |---|---|---|
//! | Up to 0.1.5 | no application protocol | |
//! | 0.1.6 to 0.1.8 | `keepfs-pieces` | no |
//! | 0.1.9 | `keepfs-pieces` | yes |
//! | Later | [`PROTOCOL`] | |
//!
//! Only the dialer can ask a replica. A listener refuses a member by what its own dial has found.
//! Observers and commands of 0.1.6 to 0.1.8 send the same bytes as those of 0.1.9, and are served.

#[cfg(test)]
mod tests;

use super::identity::PROTOCOL;
use super::open_call_with_timeout;
use super::wire::framed::Frames;
use super::wire::tls_stream::TlsStream;
use crate::util::threads::Shutdown;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

/// The admin request that 0.1.9 has added. It is sent with invalid arguments, so it does not run.
pub(crate) const PROBE_VERB: &str = "backup.host";
const PROBE_SERVICE: &str = "control";
const REPLY_BYTES_MAX: u64 = 4096;
/// How long a replica gets to answer. One that is starting offers the service only after a moment.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The refusal of the host with this name. Both sides report it.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{0} runs a keepfs older than 0.1.9, which cannot work with this release: upgrade all hosts \
     to 0.1.9 first"
)]
pub(crate) struct TooOld(pub String);

impl TooOld {
    /// Returns the cause of a failed connection, if it is this refusal.
    pub(super) fn of(error: &io::Error) -> Option<&TooOld> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<TooOld> for io::Error {
    fn from(refusal: TooOld) -> io::Error {
        io::Error::new(ErrorKind::PermissionDenied, refusal)
    }
}

/// Refuses the peer called `name` if its TLS handshake has shown it to be too old.
pub(super) fn check_protocol(wire: &TlsStream, name: &str) -> Result<(), TooOld> {
    wire.protocol().map(drop).ok_or_else(|| TooOld(name.to_owned()))
}

/// Refuses the replica at the other end of `wire` if it proves to be too old. `dial_bulk` opens a
/// bulk connection to it.
///
/// A replica that gives no answer is accepted, because a quorum may depend on it.
pub(super) fn check_replica(
    wire: &TlsStream,
    dial_bulk: impl Fn() -> io::Result<Frames>,
) -> io::Result<()> {
    if wire.protocol() == Some(PROTOCOL) {
        return Ok(());
    }

    let deadline = Instant::now() + PROBE_TIMEOUT;
    while let Ok(frames) = dial_bulk() {
        match knows_probe_verb(frames) {
            Ok(true) => break,
            Ok(false) => return Err(TooOld(wire.subject()?.name).into()),
            Err(_) if Instant::now() < deadline && Shutdown::current().sleep(PROBE_INTERVAL) => {}
            Err(_) => break,
        }
    }
    Ok(())
}

fn knows_probe_verb(frames: Frames) -> io::Result<bool> {
    let mut call = open_call_with_timeout(frames, PROBE_SERVICE, PROBE_TIMEOUT)?;

    let request = serde_json::json!({ "version": 1, "verb": PROBE_VERB, "arguments": 0 });
    call.write_all(format!("{request}\n").as_bytes())?;

    let mut reply = String::new();
    match BufReader::new(call.take(REPLY_BYTES_MAX)).read_line(&mut reply)? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(!lacks_probe_verb(&reply)),
    }
}

/// Returns whether a daemon's `reply` to [`PROBE_VERB`] says that it does not know that verb.
pub(crate) fn lacks_probe_verb(reply: &str) -> bool {
    reply.contains("does not support the request")
}
