//! The encoding of images and patches. They travel, and are cached, in the place of log entries.
//!
//! ```text
//! byte  0      1       2..10         10..
//!       255    kind    zxid (LE)     records, bincode
//! ```
//!
//! The first byte of a log entry is its feature level, so an older release stops there. The order
//! of all variants and fields is part of the wire format.

use crate::limits::PEER_FRAME_BYTES_MAX;
use crate::tree::inode::{Inode, content};
use crate::tree::jobs::JobState;
use crate::tree::locks::LockDelta;
use crate::tree::meta::session::SessionState;
use crate::tree::meta::tokens::{ScopeRecord, TokenRecords};
use crate::tree::snapshot::{ClusterState, EntryRecord};
use crate::tree::writers::Writers;
use crate::tree::znodes::projection::{ZnodeHead, ZnodeUpdate};
use crate::tree::{
    Change, Ino, Level, Name, Proposal, Refusal, Reply, SessionId, Stamp, Tree, Zxid,
};
use bincode::{Decode, Encode};
use std::sync::Arc;

const MARK: u8 = 255;
const HEADER_BYTES: usize = 2 + size_of::<Zxid>();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PieceKind {
    /// Takes a projection to the zxid. No entry before that one has changed it.
    Patch = 0,
    /// Some bytes of an image. A record can span pieces.
    ImagePart = 1,
    /// The last bytes of an image.
    ImageEnd = 2,
}

impl PieceKind {
    pub(super) fn of_image(is_complete: bool) -> PieceKind {
        if is_complete { PieceKind::ImageEnd } else { PieceKind::ImagePart }
    }
}

/// A patch, or a part of an image.
#[derive(Clone, Copy)]
pub(crate) struct Piece<'a> {
    pub kind: PieceKind,
    pub zxid: Zxid,
    pub(super) records: &'a [u8],
}

impl Piece<'_> {
    /// Returns `None` for a log entry.
    pub fn parse(bytes: &[u8]) -> Option<Piece<'_>> {
        let ([MARK, kind, zxid @ ..], records) = bytes.split_first_chunk::<HEADER_BYTES>()? else {
            return None;
        };

        let kinds = [PieceKind::Patch, PieceKind::ImagePart, PieceKind::ImageEnd];
        let kind = *kinds.get(usize::from(*kind))?;
        Some(Piece { kind, zxid: Zxid::from_le_bytes(*zxid), records })
    }

    /// Returns the index to which a log entry or a patch takes a tree that is at `next - 1`.
    pub fn end_of(bytes: &[u8], next: Zxid) -> Zxid {
        Piece::parse(bytes).map_or(next, |patch| patch.zxid)
    }

    /// Returns the patch that only advances a projection to `zxid`.
    pub fn progress(zxid: Zxid) -> Vec<u8> {
        Piece { kind: PieceKind::Patch, zxid, records: &[] }.encode()
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [&[MARK, self.kind as u8], &self.zxid.to_le_bytes()[..], self.records].concat()
    }
}

#[derive(Encode, Decode)]
pub(super) enum Record {
    Head(Head),
    /// The host's token. It starts an image.
    Token {
        token: u64,
        records: TokenRecords,
        scopes: Vec<ScopeRecord>,
    },
    /// The entry's time, and [`Proposal::origin`].
    Applied {
        stamp: Stamp,
        origin: SessionId,
    },
    /// The entry is the host's own. It precedes the entry's effects.
    Proposal {
        proposal: Proposal,
        reply: Result<Reply, Refusal>,
    },
    OwnSession {
        id: SessionId,
        state: SessionState,
    },
    /// A session that a later record refers to.
    OtherSession {
        id: SessionId,
        state: SessionState,
    },
    Inode {
        ino: Ino,
        inode: Inode,
        appends: u64,
        form: Form,
    },
    Entry(EntryRecord<Name>),
    NoEntry {
        directory: Ino,
        name: Name,
    },
    Locks {
        ino: Ino,
        delta: LockDelta,
    },
    Orphan {
        ino: Ino,
        unlinked_at: Zxid,
        path: Option<Arc<[u8]>>,
    },
    /// All orphans that an own session keeps by name.
    Kept {
        session: SessionId,
        inodes: Vec<Ino>,
    },
    /// The inode was freed, or has left the subtrees.
    Gone {
        ino: Ino,
    },
    Znodes(ZnodeUpdate),
    Change(Change),
    /// From level 6 on.
    Writers {
        ino: Ino,
        writers: Option<Arc<Writers>>,
    },
    /// All registered jobs of the host. From level 6 on.
    Jobs(Vec<JobState>),
}

/// How the inode of a record relates to the one that the host may have.
#[derive(Encode, Decode)]
pub(super) enum Form {
    /// It has no locks, writers or znode, but those that follow.
    Whole,
    Changed,
    /// Like `Changed`, but its content is the former with these edits.
    Edited(content::Patch),
}

/// The state of the cluster that every host gets.
#[derive(Clone, Encode, Decode)]
pub(super) struct Head {
    pub level: Level,
    pub cluster: ClusterState,
    znodes: ZnodeHead,
}

impl Head {
    pub fn of(tree: &Tree) -> Head {
        Head { level: tree.level, cluster: ClusterState::of(tree), znodes: tree.znodes.head() }
    }

    /// Returns whether `tree` still has this head.
    pub fn is_current(&self, tree: &Tree) -> bool {
        self.level == tree.level
            && self.cluster.is_current(tree)
            && self.znodes == tree.znodes.head()
    }

    pub fn store(self, tree: &mut Tree) {
        tree.level = self.level;
        self.cluster.store(tree);
        tree.znodes.set_head(self.znodes);
    }
}

impl Record {
    pub fn append_to(&self, bytes: &mut Vec<u8>) {
        bincode::encode_into_std_write(self, bytes, bincode::config::standard())
            .expect("encoding a record into memory cannot fail");
    }

    /// Decodes the first record of `bytes`, and advances them past it.
    pub fn take_from(bytes: &mut &[u8]) -> Result<Record, bincode::error::DecodeError> {
        let config = bincode::config::standard().with_limit::<PEER_FRAME_BYTES_MAX>();
        let (record, used) = bincode::decode_from_slice(bytes, config)?;

        *bytes = &bytes[used..];
        Ok(record)
    }
}
