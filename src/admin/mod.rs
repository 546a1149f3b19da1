//! The admin socket, through which operator commands reach a replica's daemon without a mount.
//!
//! The daemon listens on the Unix socket `RUN/NAME.sock`, and `control` in its data directory links
//! to it. Callers are authorized by their peer credentials: only root and the daemon's user are
//! accepted. Enrolled hosts can send a subset of the requests over the replica's network port.
//!
//! A connection carries one request and one reply, each a line of JSON:
//!
//! ```text
//! {"version":2,"verb":"member.remove","arguments":{"member":"web2"}}
//! {"version":2,"ok":...}    or    {"version":2,"error":"a message"}
//! ```
//!
//! A streaming request, such as `backup.read`, sends its body after the reply line. The client and
//! the daemon can be of different releases, so verbs and JSON fields must stay compatible with
//! the last release. [`versions`] refuses those before it.
//!
//! Each [`Verb`] has a handler function. A handler runs on its connection's
//! thread, so a slow request never blocks the replica.
//!
//! The socket is `RUN/NAME.sock`, and a request has at most 64 KiB.

mod client;
mod error;
pub(crate) mod find_mount;
mod handlers;
pub(crate) mod query;
pub(crate) mod served_mounts;
mod server;
mod socket_path;
pub(crate) mod start_hint;
pub(crate) mod starting;
mod verb;
mod versions;

pub use client::Daemon;
pub use handlers::backup::{JobResult, ReadHeader, SnapshotRow};
pub use handlers::keys::{NewKeyReply, ResticLogin};
pub use handlers::rebuild::RebuildHeader;
pub(crate) use handlers::removal::RemovalEvent;
pub(crate) use handlers::rotation::CutOff;
pub use handlers::token::TokenRow;
pub(crate) use handlers::tree::RestoreEvent;
pub use handlers::verify::VerifyEvent;
pub use server::AdminSocket;
pub use verb::Verb;

use crate::peers::rpc::call::Endpoint;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// The protocol version, sent in every request and reply.
const VERSION: u32 = 2;
/// Maximum size of a request line, in bytes.
const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// Maximum size of a reply line, in bytes. Large enough for a listing of 100,000 locks.
const REPLY_BYTES_MAX: u64 = 256 << 20;
/// The service through which remote hosts send admin requests. Its call carries the same bytes as
/// the socket. The timeout is the replica's, for reading the request.
const SERVICE: Endpoint<(), ()> = Endpoint::new("control", Duration::from_secs(5));
/// The argument of a backup request that names the caller's time zone.
const ZONE: &str = "zone";
/// The argument that has the times as the caller has read them.
const TIMES: &str = "times";
/// Name of the socket, or of the link to it, in a data directory.
const LINK: &str = "control";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    version: u32,
    verb: String,
    #[serde(default)]
    arguments: Value,
}

#[derive(Debug, Serialize, Deserialize)]
struct Reply {
    version: u32,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok(Value),
    Error(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_replies_are_versioned_json() {
        let text = |outcome| serde_json::to_string(&Reply { version: 1, outcome }).unwrap();
        assert_eq!(text(Outcome::Ok(Value::from(3))), r#"{"version":1,"ok":3}"#);
        assert_eq!(text(Outcome::Error("no".into())), r#"{"version":1,"error":"no"}"#);
        let request = r#"{"version":1,"verb":"status"}"#;
        let request: Request = serde_json::from_str(request).unwrap();
        assert_eq!((request.verb.as_str(), request.arguments), ("status", Value::Null));
    }
}
