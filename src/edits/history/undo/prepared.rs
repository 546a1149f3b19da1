//! An undo between its planning and its commit, which may happen on different hosts.
//!
//! The order of all fields and variants in a [`Planning`] is part of the wire format.

use super::paths::is_at_or_below;
use super::planning::Plan;
use super::report::Report;
use crate::edits::graft::{ancestors, publish};
use crate::tree::Zxid;
use crate::tree::projection::{Detail, WANTED_PATHS_MAX};
use bincode::config::standard;
use bincode::{Decode, Encode};
use std::collections::BTreeSet;

#[derive(Encode, Decode)]
pub(crate) struct Prepared {
    pub(super) plan: Plan,
    pub(super) report: Report,
}

/// A message of a replica that plans an undo for a process.
#[derive(Encode, Decode)]
pub(crate) enum Planning {
    /// The search has gone back to this zxid.
    Reached(Zxid),
    Done(Box<Prepared>),
}

impl Planning {
    pub fn to_bytes(&self) -> Vec<u8> {
        bincode::encode_to_vec(self, standard()).expect("encoding into memory cannot fail")
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Planning> {
        Some(bincode::decode_from_slice(bytes, standard()).ok()?.0)
    }
}

impl Prepared {
    pub(super) fn reverts_publication(&self) -> bool {
        let command = self.report.reverted.as_ref().and_then(|it| it.author.command.as_deref());
        command == Some(publish::COMMAND)
    }

    /// Returns the paths that the commit looks at, and how much of them.
    pub fn needs(&self) -> (Vec<&[u8]>, Detail) {
        // A publication is reverted by another, which compares the contents.
        let detail = if self.reverts_publication() { Detail::Whole } else { Detail::Entry };
        let paths = BTreeSet::from_iter(self.plan.edits.iter().map(|it| &it.edit.path[..]));
        let Some(&last) = paths.last().filter(|_| paths.len() > WANTED_PATHS_MAX) else {
            return (Vec::from_iter(paths), detail);
        };

        let top = ancestors(last).find(|top| paths.iter().all(|path| is_at_or_below(path, top)));
        (vec![top.unwrap_or_default()], detail.max(Detail::Names))
    }
}
