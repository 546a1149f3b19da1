//! The versions of the admin protocol, and the refusal of daemons and clients before 0.1.9.
//!
//! Release 0.1.9 and all before it speak version 1, and refuse a request of another version before
//! they run it. A client therefore sends version 2, which has the same verbs and fields. Only if a
//! reply has version 1 does it ask whether that daemon is 0.1.9, and then send the request again.
//!
//! A request of version 1 does not name its client's release. A daemon runs it if 0.1.9 could have
//! sent it.

use super::error::AdminError;
use super::{Outcome, Reply, Request, TIMES, VERSION, Verb};
use crate::error::Error;
use crate::peers::oldest_release::{PROBE_VERB, lacks_probe_verb};
use serde_json::Value;
use std::fmt::Display;

/// The version that release 0.1.9 speaks.
const PREVIOUS_VERSION: u32 = 1;

/// Sends a request through `send`, in the version that `daemon` speaks. Returns the outcome, and
/// the stream that follows it.
///
/// A daemon before 0.1.9 is asked only for its status, so that an operator can see what runs.
pub(super) fn negotiate<S>(
    daemon: &dyn Display,
    verb: Verb,
    arguments: Value,
    send: impl Fn(&Request) -> Result<(Reply, S), Error>,
) -> Result<(Outcome, S), Error> {
    let request = Request { version: VERSION, verb: verb.name().to_owned(), arguments };
    let (reply, stream) = send(&request)?;
    if reply.version != PREVIOUS_VERSION {
        return Ok((reply.outcome, stream));
    }

    if verb != Verb::Status {
        // Its arguments are invalid, so that the daemon runs nothing, and needs no rights for it.
        let probe =
            Request { version: PREVIOUS_VERSION, verb: PROBE_VERB.into(), arguments: 0.into() };
        check_daemon(daemon, send(&probe)?.0.outcome)?;
    }

    let (reply, stream) = send(&Request { version: PREVIOUS_VERSION, ..request })?;
    Ok((reply.outcome, stream))
}

/// Fails unless the outcome of the probe shows that the daemon knows its verb.
fn check_daemon(daemon: &dyn Display, probed: Outcome) -> Result<(), Error> {
    match probed {
        Outcome::Error(text) if lacks_probe_verb(&text) => Err(Error::Other(format!(
            "the daemon at {daemon} runs a keepfs older than 0.1.9: upgrade all hosts to 0.1.9 \
             first, and then to this release"
        ))),
        // The daemon is busy, or refuses this user.
        Outcome::Error(text) if !text.starts_with("invalid arguments") => Err(Error::Other(text)),
        _ => Ok(()),
    }
}

/// Fails for an unknown version, and for a request that lacks what every client of 0.1.9 sends.
pub(super) fn check_client(request: &Request) -> Result<(), AdminError> {
    let lacks = |argument| request.arguments.get(argument).is_none();
    let is_too_old = match Verb::named(&request.verb) {
        Some(Verb::MemberRemove | Verb::MemberReplace) => lacks("progress"),
        Some(verb) => verb.is_of_backup() && request.arguments.is_object() && lacks(TIMES),
        None => false,
    };

    match request.version {
        PREVIOUS_VERSION if is_too_old => Err(AdminError::OldClient),
        PREVIOUS_VERSION | VERSION => Ok(()),
        other => Err(AdminError::OtherVersion(other)),
    }
}
