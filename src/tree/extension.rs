//! The envelope for commands of feature level 3 and later.
//!
//! [`Command`] and [`Reply`] are released enums and cannot gain variants. A newer command therefore
//! travels as a `SetXattr` on inode 0, which never exists: the name selects the extension, and the
//! value is its bincode-encoded command. Its result travels as the name in a `Reply::Created`.

use super::{Command, Ino, Level, Reply, XattrMode};
use crate::limits::PEER_FRAME_BYTES_MAX;
use bincode::{Decode, Encode};

pub(super) const ENVELOPE: Ino = Ino(0);

/// A family of commands that uses the envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extension {
    Znodes,
    Graft,
    /// An ordinary command with the user who issued it.
    Authored,
    /// An erasure from the history.
    Erase,
    /// A compare-and-set of a file's content.
    Replace,
    /// The break of a lock that has a given fencing token.
    Break,
}

impl Extension {
    pub(super) fn name(self) -> &'static [u8] {
        match self {
            Extension::Znodes => b"zk",
            Extension::Graft => b"graft",
            Extension::Authored => b"by",
            Extension::Erase => b"erase",
            Extension::Replace => b"replace",
            Extension::Break => b"break",
        }
    }

    /// Returns the feature level that introduced the extension.
    pub const fn level(self) -> Level {
        match self {
            Extension::Znodes
            | Extension::Graft
            | Extension::Authored
            | Extension::Erase
            | Extension::Replace
            | Extension::Break => 3,
        }
    }

    /// Puts one of the extension's commands into the envelope.
    pub fn wrap(self, command: &impl Encode) -> Command {
        let (name, value) = (self.name().into(), encode(command));
        Command::SetXattr { ino: ENVELOPE, name, value, how: XattrMode::Set }
    }
}

impl Command {
    /// Returns whether this is an extension's command that no kernel has requested. The proposer's
    /// own mount must then invalidate its caches like any other, before the reply.
    pub(crate) fn bypasses_own_kernel(&self) -> bool {
        self.extension().is_some_and(|(extension, _)| extension != Extension::Authored)
    }

    /// Returns the extension and its encoded command, or `None` if this is not an envelope.
    pub(crate) fn extension(&self) -> Option<(Extension, &[u8])> {
        let Command::SetXattr { ino: ENVELOPE, name, value, .. } = self else { return None };
        let all = [
            Extension::Znodes,
            Extension::Graft,
            Extension::Authored,
            Extension::Erase,
            Extension::Replace,
            Extension::Break,
        ];
        Some((all.into_iter().find(|extension| **name == *extension.name())?, value))
    }
}

/// Puts the result of an extension's command into a reply.
pub(super) fn wrap_reply(result: &impl Encode) -> Reply {
    Reply::Created { ino: ENVELOPE, name: Some(encode(result)) }
}

/// Reverses [`wrap_reply`]. Returns `None` for any other reply.
pub(super) fn unwrap_reply<T: Decode<()>>(reply: &Reply) -> Option<T> {
    let Reply::Created { ino: ENVELOPE, name: Some(bytes) } = reply else { return None };
    decode(bytes)
}

/// Decodes the content of an envelope. Returns `None` if it is malformed.
pub(super) fn decode<T: Decode<()>>(bytes: &[u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<PEER_FRAME_BYTES_MAX>();
    let (value, used) = bincode::decode_from_slice(bytes, config).ok()?;
    (used == bytes.len()).then_some(value)
}

fn encode(value: &impl Encode) -> Box<[u8]> {
    let encoded = bincode::encode_to_vec(value, bincode::config::standard());
    encoded.expect("encoding into memory cannot fail").into()
}
