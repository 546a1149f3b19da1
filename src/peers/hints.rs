//! Fallback addresses of members, from this replica's settings.
//!
//! Recorded addresses change only through the log, which needs a quorum. After all members have
//! moved, these addresses let them form one. A wrong hint is harmless: the handshake checks the
//! name, the data directory and the cluster of the replica that answers.

use super::Peers;
use super::wire::dial::unconfirmed_rotation;
use crate::tree::Member;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

/// Addresses by member name.
#[derive(Default)]
pub(super) struct Hints(RwLock<BTreeMap<String, String>>);

impl Hints {
    /// Dials the member at its recorded address and, if that fails, at its hint.
    pub(super) fn dial<T>(
        &self,
        member: &Member,
        dial: impl Fn(&Member) -> io::Result<T>,
    ) -> io::Result<T> {
        dial(member).or_else(|recorded| {
            let hint = self.0.read().get(&member.name).cloned();
            let Some(address) = hint.filter(|hint| *hint != member.address) else {
                return Err(recorded);
            };
            let moved = Member { address, ..member.clone() };
            dial(&moved).map_err(|hinted| match recorded.kind() {
                // The caller acts on the reason for a refusal, so that error stays as it is.
                ErrorKind::PermissionDenied => recorded,
                _ if unconfirmed_rotation(&recorded).is_some() => recorded,
                kind => io::Error::new(kind, format!("{recorded}; at {}: {hinted}", moved.address)),
            })
        })
    }
}

impl Peers {
    /// Sets the fallback addresses, by member name.
    pub(crate) fn set_hints(&self, hints: BTreeMap<String, String>) {
        *self.shared.hints.0.write() = hints;
    }
}
