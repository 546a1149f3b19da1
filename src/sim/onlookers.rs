//! Observers, and the files that they look at.

use crate::replica::ClientId;
use crate::replica::relay::Notice;
use crate::session::Interest;
use crate::tree::{Ino, ReplicaId, Zxid};

/// Questions of the writers are numbered from here on.
pub(super) const FIRST_WRITE: u64 = 1 << 49;

#[derive(Default)]
pub(super) struct Onlookers {
    pub all: Vec<Onlooker>,
    pub files: Vec<Written>,
    /// Files are written until then.
    pub until: u64,
    /// Nothing breaks: observers must show what was answered.
    pub are_judged: bool,
}

/// A file with one writer.
#[derive(Clone, Default)]
pub(super) struct Written {
    pub ino: Option<Ino>,
    /// The last change that was answered.
    pub answered: Zxid,
    /// Who was believed to keep up then, the writer's replica included.
    pub attentive: Vec<ReplicaId>,
}

pub(super) struct Onlooker {
    pub host: usize,
    /// The start of that host which it has come to.
    pub boot: u64,
    pub client: ClientId,
    /// Where its tree stands.
    pub applied: Zxid,
    /// What it may have shown, and whether the replica counts on no more.
    pub shown: Interest,
    pub is_agreed: bool,
    /// About to be shown for the first time.
    pub wants: Option<usize>,
    /// No earlier than that its next word arrives, and its replica's.
    pub says_at: u64,
    pub hears_at: u64,
}

/// What one of them does next.
pub(super) enum Step {
    Come,
    Look,
    /// Its replica's word.
    Hear(Notice),
    /// What it shows by now.
    Show,
}
