//! The tree's history, for front ends: past trees, lists of changes, undo and erasure.
//!
//! A [`HistoryStore`] supplies undo records, from the local disk or from a replica. Everything else
//! runs on the host that asks, which reverts a copy of its own tree. All functions here block.

mod access;
mod author;
mod changes;
mod page;
mod request;
mod undo;

pub(crate) use access::Viewer;
pub(crate) use author::AuthorRow;
pub(crate) use changes::{Scope, file_text, unified_diff};
pub(crate) use page::LoggedChange;
pub(crate) use request::{Action, ChangeRow, Request, normalize};
pub(crate) use undo::{CommandRow, Outside, Planning, Report, Undo};

use super::graft::remarks::Remarks;
use super::graft::{Step, Summary, current_tree, explain};
use crate::cluster::Cluster;
use crate::cluster::history::{HistoryStore, Reach, Rewinder, When, not_found, when};
use crate::tree::history::{Focus, Past};
use crate::tree::{Tree, Zxid};
use serde::{Deserialize, Serialize};
use std::io;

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
        /// Of a publication. They are no variant, because the commands of 0.1.9 know none.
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
