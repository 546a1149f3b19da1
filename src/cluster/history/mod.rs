//! The source of the tree's history, and the walk back through it. `edits::history` builds the
//! lists of changes and the undo on them.

mod rewinder;
pub(crate) mod when;

pub(crate) use rewinder::Rewinder;
pub(crate) use when::When;

use crate::tree::history::Selection;
use crate::tree::{Stamp, Zxid};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::{self, ErrorKind};

/// The source of a host's undo records.
pub trait HistoryStore: Send + Sync {
    /// Returns how far back the history reaches, or `None` if this host keeps none. Never blocks.
    fn reach(&self) -> Option<Reach>;

    /// Calls `each` with consecutive encoded blocks, newest first, until it returns `false` or the
    /// history ends. The first block contains the entry `from`.
    fn read_back(&self, from: Zxid, each: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()>;

    /// Like [`HistoryStore::read_back`], but the blocks may lack the records that are not selected.
    /// Fails with `Unsupported`, before the first block, if the store has no index.
    fn select(&self, _: &Selection, _: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// The oldest state in a history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reach {
    pub zxid: Zxid,
    /// Its time in RFC 3339, or `None` for the state before the cluster's first entry.
    pub time: Option<String>,
    /// The history's size on disk.
    pub bytes: u64,
    /// Why changes within the age limit are missing.
    pub gap: Option<String>,
}

impl Reach {
    pub(crate) fn new(zxid: Zxid, stamp: Stamp) -> Reach {
        let time = (stamp > 0).then(|| When::Time(stamp).to_string());
        Reach { zxid, time, bytes: 0, gap: None }
    }
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.time.as_deref().unwrap_or("the cluster's start");
        write!(f, "back to {time} (zxid {})", self.zxid)?;
        self.gap.iter().try_for_each(|gap| write!(f, ": {gap}"))
    }
}

pub(crate) fn not_found(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::NotFound, message.into())
}
