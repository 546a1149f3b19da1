//! Refuses the edits that would give a file new readers, unless the user has allowed them.

use super::shown;
use crate::tree::graft::Readers;
use crate::util::escape;
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The most paths that a refusal names.
const NAMED_MAX: usize = 10;

/// A path that gets new readers. The field names are keys of the JSON output.
#[derive(Clone, Debug, Serialize, Deserialize, Encode, Decode)]
pub(crate) struct Widening {
    path: String,
    /// The modes, owners or ACL, as text.
    change: String,
}

/// The refusal of at least one [`Widening`].
#[derive(Debug, thiserror::Error)]
#[error("{0}; nothing was changed: if that is intended, add --allow-new-readers")]
pub(crate) struct NewReaders(String);

impl Widening {
    /// Returns `None` if `new` lets nobody read who cannot under `old`, but the user `author`.
    pub fn of(path: &[u8], old: &Readers, new: &Readers, author: u32) -> Option<Widening> {
        let modes = format!("mode {:04o} to {:04o}", old.mode, new.mode);

        let change = if !old.is_widened_by(new, author) {
            old.is_acl_widened_by(new).then(|| "another ACL".to_owned())?
        } else if (old.uid, old.gid) == (new.uid, new.gid) {
            modes
        } else {
            format!("{modes}, owner {}:{} to {}:{}", old.uid, old.gid, new.uid, new.gid)
        };
        Some(Widening { path: shown(path), change })
    }

    /// Fails unless there are none.
    pub fn refuse(all: &[Widening]) -> Result<(), NewReaders> {
        if all.is_empty() {
            return Ok(());
        }

        let mut named = Vec::from_iter(all.iter().take(NAMED_MAX).map(Widening::to_string));
        let unnamed = all.len() - named.len();
        named.extend((unnamed > 0).then(|| format!("{unnamed} more")));
        Err(NewReaders(format!("more users could read {}", named.join(" and "))))
    }
}

impl fmt::Display for Widening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", escape::line(&self.path), escape::line(&self.change))
    }
}
