//! The bytes of commands and their results, in logs, messages and the state hash.
//!
//! A [`Command`] is its number and its fields, in bincode. The commands of levels 3 to 6 have no
//! number. Each is stored as an *envelope*: a `SetXattr` on inode 0, which never exists. The name
//! selects the variant, and the value is its [`Payload`]. Their results are the name in a
//! `Reply::Created` of inode 0, and a [`Notice`] is a `Change::Broken` of no session. No other
//! module depends on this.
//!
//! # Adding a command
//!
//! 1. Add a variant to `Command`, and give it the next number in `commands!`. A new variant or
//!    field in the arguments of an existing command would have that command's level, so it needs a
//!    new command too.
//! 2. Follow the compiler's errors, which ask for its level, access rules and handler.
//! 3. In the handler, change files through `Txn::execute`, which checks each step.
//! 4. Add a sample to the new level's golden files.
//!
//! A command validates first and mutates afterward, so a rejected one changes nothing. The digest
//! chains each entry with its reply and changes, so a replica that applied any entry differently
//! has another digest from there on. It covers refusals, so the order of a command's checks must
//! not change. `replica/tests.rs` pins it for each level and kind of proposer, and for malformed
//! payloads.

use super::graft::{EditBatch, Publication, RefusedEdit};
use super::history::{Attributed, Authored, Erase};
use super::level::{ATTENDANCE_LEVEL, Level, QUOTA_LEVEL, ZNODE_LEVEL};
use super::znodes::{Attachment, FollowCommand, RequestPosition, ZnodeCommand, ZnodeReply};
use super::{
    Change, Command, ConditionalBreak, Ino, Notice, OrphanCommand, ReadToken, Refusal, Replace,
    ReplicaWatermark, Reply, ScopedToken, SessionId, SkipZxids, WriteCommand, XattrMode,
};
use crate::limits::PEER_FRAME_BYTES_MAX;
use bincode::config::standard;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{AllowedEnumVariants, DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};
use std::fmt;
use std::marker::PhantomData;

const ENVELOPE: Ino = Ino(0);
/// The number of [`Command::SetXattr`].
const ENVELOPE_VARIANT: u32 = 13;
/// The variant index of [`ZnodeCommand::Request`].
const ZNODE_REQUEST_VARIANT: u32 = 5;
/// The variant index of [`super::znodes::Request::UpdateWithinQuotas`].
const QUOTA_UPDATE_VARIANT: u32 = 2;
/// The variant index of [`ZnodeCommand::Attendance`], the first that level 3 lacks.
const ATTENDANCE_VARIANT: u32 = 8;

/// Defines both directions for each command. A numbered one lists its fields in the order of their
/// bytes.
macro_rules! commands {
    (
        numbered {
            $($number:literal => $variant:ident $({ $($field:ident),* })? $(($only:ident))?,)*
        }
        envelopes {
            $($name:literal => $enveloped:ident($payload:ty),)*
        }
    ) => {
        impl Encode for Command {
            fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
                match self {
                    $(Command::$variant $({ $($field),* })? $(($only))? => {
                        u32::encode(&$number, encoder)?;
                        $($($field.encode(encoder)?;)*)?
                        $($only.encode(encoder)?;)?
                        Ok(())
                    })*
                    $(Command::$enveloped(payload) => payload.envelope($name).encode(encoder),)*
                }
            }
        }

        impl<Context> Decode<Context> for Command {
            #[deny(unreachable_patterns)]
            fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
                let command = match u32::decode(decoder)? {
                    $($number => {
                        $($(let $field = Decode::decode(decoder)?;)*)?
                        $(let $only = Decode::decode(decoder)?;)?
                        Command::$variant $({ $($field),* })? $(($only))?
                    })*
                    found => {
                        let allowed = &AllowedEnumVariants::Allowed(&[$($number),*]);
                        let type_name = "Command";
                        return Err(DecodeError::UnexpectedVariant { type_name, allowed, found });
                    }
                };
                Ok(command.open_envelope())
            }
        }

        impl Command {
            /// Turns a `SetXattr` that has the bytes of an envelope into the command in it. Returns
            /// any other command unchanged.
            #[deny(unreachable_patterns)]
            pub(crate) fn open_envelope(self) -> Command {
                let Command::SetXattr { ino: ENVELOPE, name, value, how } = self else {
                    return self;
                };
                match &name[..] {
                    $($name => Command::$enveloped(Payload::new(value, how)),)*
                    _ => Command::SetXattr { ino: ENVELOPE, name, value, how },
                }
            }

            /// Returns the envelope of a command that has no number.
            pub(crate) fn envelope(&self) -> Option<Envelope<'_>> {
                match self {
                    $(Command::$enveloped(payload) => Some(payload.envelope($name)),)*
                    _ => None,
                }
            }
        }

        $(impl $payload {
            /// Returns the command to submit to the cluster.
            pub(crate) fn to_command(&self) -> Command {
                Command::$enveloped(Payload::new(encode(self), XattrMode::Set))
            }
        })*
    };
}

commands! {
    numbered {
        0 => OpenSession { host, client, replica, nonce, timeout_ms, seen },
        1 => MoveSession { session, nonce, moves, replica },
        2 => CloseSession,
        3 => ExpireSessions { sessions },
        4 => Create(create),
        5 => Link { ino, parent, name },
        6 => Unlink { parent, name },
        7 => RemoveDirectory { parent, name },
        8 => Rename { from, name, to, new_name, how },
        9 => Write(write),
        10 => SetAttributes { ino, set },
        11 => Allocate { ino, offset, length, how },
        12 => Store(stored),
        13 => SetXattr { ino, name, value, how },
        14 => RemoveXattr { ino, name },
        15 => LetGo { inodes },
        16 => Lock(lock),
        17 => Unlock { ino, owner, start, end },
        18 => CancelWait { ino, waiter },
        19 => JoinQueue { directory, name, ticket, create, wait },
        20 => DropTicket { directory, ticket },
        21 => RecordSnapshot { host, name, size, manifest },
        22 => Found { cluster, members, limits, name_key },
        23 => SetMembers { members },
        24 => Work,
        25 => IssueToken { token, terms },
        26 => RedeemToken { token, name, joiner },
        27 => RevokeToken { token },
        28 => DeclareProgram { replica, program },
        29 => RaiseLevel { to },
        30 => Probe { level },
        31 => KeepSealed { ino, old, new },
        32 => AmendSnapshot { host, name, seen, manifest, shows },
        33 => ForgetSnapshot { host, name, seen },
        34 => SetLimits { file_bytes, tree_bytes, inodes },
        35 => BreakLock { ino },
        36 => EndEphemeral { ino, unrenewed },
        37 => AsOwner { users, deed },
        38 => DropSetId { ino, bits },
        39 => LeaveQueue { ino, waiter },
        40 => EndEntry { parent, name, ino },
    }
    envelopes {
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
}

bincode::impl_borrow_decode!(Command);

/// The fields of the `SetXattr` that stands for a command without a number.
pub(crate) struct Envelope<'a> {
    pub name: &'static [u8],
    pub value: &'a [u8],
    how: XattrMode,
}

impl Encode for Envelope<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (ENVELOPE_VARIANT, ENVELOPE, self.name, self.value, self.how).encode(encoder)
    }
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
pub(crate) struct Payload<T> {
    bytes: Box<[u8]>,
    /// The envelope's mode. It has no effect, but the state hash covers it.
    how: XattrMode,
    of: PhantomData<fn() -> T>,
}

impl<T> Payload<T> {
    fn new(bytes: Box<[u8]>, how: XattrMode) -> Self {
        Payload { bytes, how, of: PhantomData }
    }

    fn envelope(&self, name: &'static [u8]) -> Envelope<'_> {
        Envelope { name, value: &self.bytes, how: self.how }
    }
}

// A derive would demand each of these traits of `T` too.
impl<T> Clone for Payload<T> {
    fn clone(&self) -> Self {
        Payload::new(self.bytes.clone(), self.how)
    }
}

impl<T> PartialEq for Payload<T> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.how == other.how
    }
}

impl<T> fmt::Debug for Payload<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes.fmt(formatter)
    }
}

impl<T: Decode<()>> Payload<T> {
    /// Returns the arguments, or `Invalid` if they are malformed.
    pub(crate) fn decode(&self) -> Result<T, Refusal> {
        decode(&self.bytes).ok_or(Refusal::Invalid)
    }
}

impl Payload<ZnodeCommand> {
    /// Returns the feature level that the command needs, without decoding its operations.
    pub(super) fn level(&self) -> Level {
        match take::<u32>(&self.bytes) {
            Some((ATTENDANCE_VARIANT.., _)) => ATTENDANCE_LEVEL,
            Some((ZNODE_REQUEST_VARIANT, rest)) => match take::<(Attachment, u64, u32)>(rest) {
                Some(((_, _, QUOTA_UPDATE_VARIANT), _)) => QUOTA_LEVEL,
                _ => ZNODE_LEVEL,
            },
            _ => ZNODE_LEVEL,
        }
    }
}

impl Payload<Attributed> {
    /// Returns whether [`Attributed::bypasses_own_kernel`] is set, or the origin has a login: the
    /// console shares its session with the mount. Decodes only those fields.
    pub(super) fn bypasses_own_kernel(&self) -> bool {
        let head = take::<(bool, u32, Option<&str>)>(&self.bytes);
        head.is_some_and(|((bypasses, _uid, login), _)| bypasses || login.is_some())
    }
}

impl Command {
    /// Returns the position of a ZooKeeper client's request, without decoding the rest of it.
    /// Returns `None` for any other command.
    pub(crate) fn request_position(&self) -> Option<RequestPosition> {
        let Command::Znodes(payload) = self else { return None };
        let ((variant, from, sequence), _) = take::<(u32, _, _)>(&payload.bytes)?;
        (variant == ZNODE_REQUEST_VARIANT).then_some(RequestPosition { from, sequence })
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
