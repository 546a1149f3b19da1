//! The tree's history, for front ends: past trees, lists of changes, undo and erasure.
//!
//! A [`HistoryStore`] supplies undo records, from the local disk or from a replica. Everything else
//! runs on the host that asks, which reverts a copy of its own tree. All functions here block.

mod access;
mod author;
mod changes;
mod page;
mod request;
mod rewinder;
mod undo;
mod when;

pub(crate) use access::Viewer;
pub(crate) use author::AuthorRow;
pub(crate) use changes::{Scope, file_text, unified_diff};
pub(crate) use page::LoggedChange;
pub(crate) use request::{Action, ChangeRow, Request, normalize};
pub(crate) use rewinder::Rewinder;
pub(crate) use undo::{CommandRow, Outside, Report, Undo};
pub(crate) use when::When;

use super::activity::Activity;
use super::disk_stalls::DiskStall;
use super::graft::remarks::Remarks;
use super::graft::{Step, Summary, current_tree, explain};
use super::health::{Health, HostFacts, TreeFacts};
use super::{Cluster, Status};
use crate::tree::history::{Focus, Past, Selection};
use crate::tree::{Stamp, Tree, Zxid};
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

/// [`Status`], which is released and cannot gain fields, with the fields that came later. A new
/// field belongs in one of the three groups. The JSON is flat.
#[derive(Serialize, Deserialize)]
pub(crate) struct FullStatus {
    #[serde(flatten)]
    pub status: Status,
    #[serde(default)]
    pub history: Option<Reach>,
    #[serde(flatten)]
    pub host: HostFacts,
    #[serde(flatten)]
    pub tree: TreeFacts,
    #[serde(flatten)]
    pub health: Health,
}

impl FullStatus {
    /// What a rehearsal's cluster says of itself.
    pub const REHEARSAL: &str =
        "this cluster is a rehearsal: its data is a copy, and no backup starts by itself";

    pub fn of(cluster: &dyn Cluster) -> FullStatus {
        let history = cluster.history().and_then(HistoryStore::reach);
        let Activity { disks, mut host, mut health, .. } = cluster.activity();
        host.newer_binary = crate::util::executable::replacement();

        let mut status = disks.amend(cluster.status());
        status.mounted &= !host.is_own_mount_lost;
        health.stalled_disks = disks.stalls;

        FullStatus { status, history, host, tree: TreeFacts::of(cluster), health }
    }

    /// Takes from a replica's status what a new process without the whole tree cannot know.
    pub fn take_tree_state(&mut self, other: FullStatus) {
        let FullStatus { status, tree, history: _, host: _, health: _ } = other;
        let Status { applied, commit, digest, alarms, leader_since_secs, .. } = status;
        let own = self.status.clone();

        self.status = Status { applied, commit, digest, alarms, leader_since_secs, ..own };
        self.tree = tree;
    }

    /// Returns whether the members are listed as one of them sees them. An observer is connected
    /// to only one.
    pub fn knows_members(&self) -> bool {
        !self.status.is_of_observer() || self.status.members.iter().any(|member| member.is_self)
    }

    /// Returns the stall of this host's own disk.
    pub fn local_stall(&self) -> Option<&DiskStall> {
        let mut stalls = self.health.stalled_disks.iter();
        stalls.find(|stall| stall.member == self.status.name && !self.status.is_of_observer())
    }
}

impl From<Status> for FullStatus {
    fn from(status: Status) -> FullStatus {
        FullStatus {
            status,
            history: None,
            host: HostFacts::default(),
            tree: TreeFacts::default(),
            health: Health::default(),
        }
    }
}

/// The output of a running [`Request`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Output {
    /// The search has gone back to this zxid.
    Progress(Zxid),
    Change(ChangeRow),
    /// The history ended before the listing did.
    Oldest(Reach),
    Step(Step),
    Undone {
        to: Zxid,
        summary: Summary,
        #[serde(default)]
        report: Box<Report>,
    },
    /// The last message from a mount.
    End {
        error: Option<String>,
        /// Of a publication. The commands of earlier releases would fail at a variant for them.
        #[serde(default)]
        remarks: Box<Remarks>,
    },
}

/// Returns the tree at `when`, without the erased files. It is right at least for `focus`.
pub(crate) fn past_at(cluster: &dyn Cluster, when: When, focus: &Focus) -> io::Result<Past> {
    let rewinder = Rewinder::new(store(cluster)?, present_after(cluster, when)?);
    let mut rewinder = rewinder.focus(focus.base, &focus.path, focus.depth);
    rewinder.rewind(when)?;
    rewinder.past.unlink_erased();
    Ok(rewinder.past)
}

/// Returns a copy of the tree that has every entry up to `when`. Needs a quorum only if the local
/// tree cannot tell that.
fn present_after(cluster: &dyn Cluster, when: When) -> io::Result<Tree> {
    let local = cluster.frozen();
    if !when.includes(local.zxid() + 1, local.stamp()) {
        return Ok(local);
    }
    let tree = present(cluster)?;
    if when.includes(tree.zxid() + 1, when::now().max(tree.stamp() + 1)) {
        return Err(not_found(format!("{when} is in the future")));
    }
    Ok(tree)
}

fn present(cluster: &dyn Cluster) -> io::Result<Tree> {
    current_tree(cluster).map_err(|failure| io::Error::other(explain(failure)))
}

fn store(cluster: &dyn Cluster) -> io::Result<&dyn HistoryStore> {
    cluster.history().ok_or_else(|| not_found("this host has no history"))
}

fn not_found(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::NotFound, message.into())
}
