//! Converts between the core's commands and results and their released forms.
//!
//! Logs, messages and the state hash hold [`Command`] and [`Reply`], which cannot gain variants. A
//! newer command therefore travels in an *envelope*: a `SetXattr` on inode 0, which never exists.
//! The name selects the [`Op`], and the value is its payload in bincode. A newer result travels as
//! the name in a `Reply::Created` of inode 0, and a [`Notice`] as a `Change::Broken` of no session.
//! No other module depends on this.
//!
//! # Adding a command
//!
//! 1. Define its payload `T`, and add a variant with a `Payload<'a, T>` to `Op`. A new variant or
//!    field in a released payload would have the old level, so it needs a new command too.
//! 2. Follow the compiler's errors, which ask for its name, level, access rules and handler.
//! 3. In the handler, change files through `Txn::execute`, which checks each step. List a new type
//!    of result in `results!`.
//! 4. Submit `payload.to_command()`, and add a sample to the new level's golden files.
//!
//! A command validates first and mutates afterward, so a rejected one changes nothing. The digest
//! chains each entry with its reply and changes, so a replica that applied any entry differently
//! has another digest from there on. It covers refusals, so the order of a released command's
//! checks must not change. `replica/tests.rs` pins it for each level and kind of proposer, and for
//! malformed payloads.

use super::graft::{EditBatch, Publication, RefusedEdit};
use super::history::{Attributed, Author, Authored, Erase, Origin};
use super::level::{ATTENDANCE_LEVEL, Level, QUOTA_LEVEL, ZNODE_LEVEL};
use super::znodes::{Attachment, FollowCommand, RequestPosition, ZnodeCommand, ZnodeReply};
use super::{
    Change, Close, Command, ConditionalBreak, Ino, Notice, Op, OrphanCommand, ReadToken, Refusal,
    Replace, ReplicaWatermark, Reply, ScopedToken, SessionId, SkipZxids, WriteCommand, XattrMode,
};
use crate::limits::PEER_FRAME_BYTES_MAX;
use bincode::config::standard;
use bincode::{BorrowDecode, Decode, Encode};
use std::marker::PhantomData;

const ENVELOPE: Ino = Ino(0);
/// The variant index of [`Command::Write`].
const WRITE_VARIANT: u32 = 9;
/// The variant index of [`Command::SetXattr`].
const ENVELOPE_VARIANT: u32 = 13;
/// The variant index of [`WriteCommand::InPlace`].
const IN_PLACE_VARIANT: u32 = 0;
/// The variant index of [`ZnodeCommand::Request`].
const ZNODE_REQUEST_VARIANT: u32 = 5;
/// The variant index of [`super::znodes::Request::UpdateWithinQuotas`].
const QUOTA_UPDATE_VARIANT: u32 = 2;
/// The variant index of [`ZnodeCommand::Attendance`], the first that level 3 lacks.
const ATTENDANCE_VARIANT: u32 = 8;

/// Defines both directions for each envelope, from its name, variant of [`Op`] and payload.
macro_rules! envelopes {
    ($($name:literal => $variant:ident($payload:ty),)*) => {
        /// Returns the command in a `SetXattr`, or `None` if it is an ordinary one.
        #[deny(unreachable_patterns)]
        fn open_envelope<'a>(ino: Ino, name: &[u8], bytes: &'a [u8]) -> Option<Op<'a>> {
            match (ino, name) {
                $((ENVELOPE, $name) => Some(Op::$variant(Payload { bytes, of: PhantomData })),)*
                _ => None,
            }
        }

        $(impl $payload {
            /// Returns the command to submit to the cluster.
            pub(crate) fn to_command(&self) -> Command {
                let name = $name[..].into();
                Command::SetXattr { ino: ENVELOPE, name, value: encode(self), how: XattrMode::Set }
            }
        })*
    };
}

envelopes! {
    b"zk" => Znodes(ZnodeCommand),
    b"graft" => Graft(EditBatch),
    b"by" => Authored(Authored),
    b"from" => Attributed(Attributed),
    b"erase" => Erase(Erase),
    b"replace" => Replace(Replace),
    b"break" => ConditionalBreak(ConditionalBreak),
    b"skip" => SkipZxids(SkipZxids),
    b"token" => IssueScopedToken(ScopedToken),
    b"follow" => Follow(FollowCommand),
    b"orphans" => Orphans(OrphanCommand),
    b"watermark" => Watermark(ReplicaWatermark),
    b"reader" => IssueReadToken(ReadToken),
    b"writer" => Writer(WriteCommand),
    b"publish" => Publication(Publication),
}

/// Defines both directions for results that [`Reply`] has no variant for. They carry no tag: the
/// command determines the type.
macro_rules! results {
    ($($result:ty),*) => {
        $(impl $result {
            pub(super) fn to_reply(&self) -> Reply {
                Reply::Created { ino: ENVELOPE, name: Some(encode(self)) }
            }

            /// Returns `None` for an ordinary reply, such as `Done`.
            pub(crate) fn from_reply(reply: &Reply) -> Option<Self> {
                match reply {
                    Reply::Created { ino: ENVELOPE, name: Some(bytes) } => decode(bytes),
                    _ => None,
                }
            }
        })*
    };
}

results!(ZnodeReply, RefusedEdit);

impl Notice {
    pub(super) fn about(self, ino: Ino) -> Change {
        Change::Broken { session: SessionId::NONE, ino, owner: self as u64 }
    }

    /// Returns the file, if the change is this notice.
    pub(crate) fn file_of(self, change: &Change) -> Option<Ino> {
        change.noticed_file().filter(|ino| *change == self.about(*ino))
    }
}

impl Change {
    /// Returns the file, if the change is any [`Notice`].
    pub(crate) fn noticed_file(&self) -> Option<Ino> {
        match *self {
            Change::Broken { session: SessionId::NONE, ino, .. } => Some(ino),
            _ => None,
        }
    }
}

/// The arguments of a command, still encoded. They can be large, and a replica that only admits or
/// forwards the command does not need them.
pub(crate) struct Payload<'a, T> {
    bytes: &'a [u8],
    of: PhantomData<T>,
}

impl<T: Decode<()>> Payload<'_, T> {
    /// Returns the arguments, or `Invalid` if they are malformed.
    pub(crate) fn decode(&self) -> Result<T, Refusal> {
        decode(self.bytes).ok_or(Refusal::Invalid)
    }
}

impl Payload<'_, ZnodeCommand> {
    /// Returns the feature level that the command needs, without decoding its operations.
    pub(super) fn level(&self) -> Level {
        match take::<u32>(self.bytes) {
            Some((ATTENDANCE_VARIANT.., _)) => ATTENDANCE_LEVEL,
            Some((ZNODE_REQUEST_VARIANT, rest)) => match take::<(Attachment, u64, u32)>(rest) {
                Some(((_, _, QUOTA_UPDATE_VARIANT), _)) => QUOTA_LEVEL,
                _ => ZNODE_LEVEL,
            },
            _ => ZNODE_LEVEL,
        }
    }
}

impl Payload<'_, Attributed> {
    /// Returns [`Attributed::bypasses_own_kernel`], without decoding the rest.
    pub(super) fn bypasses_own_kernel(&self) -> bool {
        take(self.bytes).is_some_and(|(bypasses, _)| bypasses)
    }
}

impl Command {
    /// Returns the position of a ZooKeeper client's request, without decoding the rest of it.
    /// Returns `None` for any other command.
    pub(crate) fn request_position(&self) -> Option<RequestPosition> {
        let Op::Znodes(payload) = self.op() else { return None };
        let ((variant, from, sequence), _) = take::<(u32, _, _)>(payload.bytes)?;
        (variant == ZNODE_REQUEST_VARIANT).then_some(RequestPosition { from, sequence })
    }

    /// Returns the command that this one stands for.
    pub(crate) fn op(&self) -> Op<'_> {
        use Command::*;
        match *self {
            OpenSession { ref host, ref client, replica, nonce, timeout_ms, seen } => {
                Op::OpenSession { host, client, replica, nonce, timeout_ms, seen }
            }
            MoveSession { session, nonce, moves, replica } => {
                Op::MoveSession { session, nonce, moves, replica }
            }
            CloseSession => Op::CloseSession,
            ExpireSessions { ref sessions } => Op::ExpireSessions { sessions },
            Create(ref create) => Op::Create(create),
            Link { ino, parent, ref name } => Op::Link { ino, parent, name },
            Unlink { parent, ref name } => Op::Unlink { parent, name },
            RemoveDirectory { parent, ref name } => Op::RemoveDirectory { parent, name },
            Rename { from, ref name, to, ref new_name, how } => {
                Op::Rename { from, name, to, new_name, how }
            }
            Write(ref write) => Op::Write(write),
            SetAttributes { ino, ref set } => Op::SetAttributes { ino, set },
            Allocate { ino, offset, length, how } => Op::Allocate { ino, offset, length, how },
            Store(ref stored) => Op::Store(stored),
            SetXattr { ino, ref name, ref value, how } => {
                open_envelope(ino, name, value).unwrap_or(Op::SetXattr { ino, name, value, how })
            }
            RemoveXattr { ino, ref name } => Op::RemoveXattr { ino, name },
            LetGo { ref inodes } => Op::LetGo { inodes },
            Lock(ref lock) => Op::Lock(lock),
            Unlock { ino, owner, start, end } => Op::Unlock { ino, owner, start, end },
            CancelWait { ino, waiter } => Op::CancelWait { ino, waiter },
            JoinQueue { directory, ref name, ref ticket, ref create, wait } => {
                Op::JoinQueue { directory, name, ticket, create, wait }
            }
            DropTicket { directory, ticket } => Op::DropTicket { directory, ticket },
            RecordSnapshot { host, ref name, size, ref manifest } => {
                Op::RecordSnapshot { host, name, size, manifest }
            }
            Found { cluster, ref members, limits, name_key } => {
                Op::Found { cluster, members, limits, name_key }
            }
            SetMembers { ref members } => Op::SetMembers { members },
            Work => Op::Work,
            IssueToken { token, ref terms } => Op::IssueToken { token, terms },
            RedeemToken { token, ref name, joiner } => Op::RedeemToken { token, name, joiner },
            RevokeToken { token } => Op::RevokeToken { token },
            DeclareProgram { replica, ref program } => Op::DeclareProgram { replica, program },
            RaiseLevel { to } => Op::RaiseLevel { to },
            Probe { level } => Op::Probe { level },
            KeepSealed { ino, ref old, ref new } => Op::KeepSealed { ino, old, new },
            AmendSnapshot { host, ref name, seen, ref manifest, ref shows } => {
                Op::AmendSnapshot { host, name, seen, manifest, shows }
            }
            ForgetSnapshot { host, ref name, seen } => Op::ForgetSnapshot { host, name, seen },
            SetLimits { file_bytes, tree_bytes, inodes } => {
                Op::SetLimits { file_bytes, tree_bytes, inodes }
            }
            BreakLock { ino } => Op::BreakLock { ino },
            EndEphemeral { ino, unrenewed } => Op::EndEphemeral { ino, unrenewed },
            AsOwner { ref users, ref deed } => Op::AsOwner { users, deed },
            DropSetId { ino, bits } => Op::DropSetId { ino, bits },
            LeaveQueue { ino, waiter } => Op::LeaveQueue { ino, waiter },
            EndEntry { parent, ref name, ino } => Op::EndEntry { parent, name, ino },
        }
    }
}

/// Returns the file of an encoded write, with or without an author, from its first bytes. Returns
/// `None` for any other command.
pub(super) fn written_file(mut command: &[u8]) -> Option<Ino> {
    let mut is_outermost = true;
    loop {
        let (ino, rest) = match take(command)? {
            ((WRITE_VARIANT, file), _) => return Some(file),
            ((ENVELOPE_VARIANT, ino), rest) => (ino, rest),
            _ => return None,
        };

        let ((name, _length), value) = take::<(&[u8], u64)>(rest)?;
        command = match open_envelope(ino, name, value)? {
            Op::Authored(_) if is_outermost => take::<Author>(value)?.1,
            Op::Attributed(_) if is_outermost => take::<(bool, Origin)>(value)?.1,
            Op::Writer(_) => match take(value)? {
                (IN_PLACE_VARIANT, rest) => take::<(Vec<Close>, bool)>(rest)?.1,
                _ => return None,
            },
            _ => return None,
        };
        is_outermost = false;
    }
}

/// Decodes the start of `bytes`, and returns it with the rest.
fn take<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Option<(T, &'a [u8])> {
    let config = standard().with_limit::<PEER_FRAME_BYTES_MAX>();
    let (value, used) = bincode::borrow_decode_from_slice(bytes, config).ok()?;
    Some((value, &bytes[used..]))
}

fn decode<T: Decode<()>>(bytes: &[u8]) -> Option<T> {
    let config = standard().with_limit::<PEER_FRAME_BYTES_MAX>();
    let (value, used) = bincode::decode_from_slice(bytes, config).ok()?;
    (used == bytes.len()).then_some(value)
}

fn encode(value: &impl Encode) -> Box<[u8]> {
    bincode::encode_to_vec(value, standard()).expect("encoding into memory cannot fail").into()
}
