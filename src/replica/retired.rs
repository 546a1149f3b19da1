//! Public items that no longer have an effect. They are kept so that existing programs compile.

use super::Replica;
use crate::tree::{Ino, ReplicaId, Zxid};
use raft::eraftpb::Entry;

#[doc(hidden)]
pub const WAKING_BYTES: usize = 4096;

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doze {
    Light,
    Deep,
}

/// The type of [`super::ReplicaConfig::runs`], which is ignored.
#[derive(Clone, Copy, Debug)]
pub struct Runs {
    pub pledges: u64,
    pub pause: u64,
}

impl Runs {
    pub fn usual(visibility_timeout: u64) -> Runs {
        Runs { pledges: 4, pause: 4_000_000.min(visibility_timeout / 8) }
    }
}

/// An argument of [`Replica::ready`], which ignores it. Pass `&()`.
pub trait ReadGate {
    /// Never called.
    fn pledge(&self, zxid: Zxid, files: &[Ino]) -> bool;

    /// Never called.
    #[doc(hidden)]
    fn reduce(&self, _zxid: Zxid) {}
}

impl ReadGate for () {
    fn pledge(&self, _: Zxid, _: &[Ino]) -> bool {
        false
    }
}

impl Replica {
    /// Returns `false`: a writer on another host may wait for any committed entry.
    #[doc(hidden)]
    pub fn is_in_no_hurry(&self, _committed: &[Entry]) -> bool {
        false
    }

    /// Returns `None`: a replica handles every message as it arrives.
    #[doc(hidden)]
    pub fn dozes(&self) -> Option<(ReplicaId, Doze)> {
        None
    }
}
