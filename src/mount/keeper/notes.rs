//! The file in memory in which a daemon and its keeper leave notes for the successor.
//!
//! ```text
//! byte 0    1 once the keeper has begun to fail requests
//! byte 8    the progress
//! byte 64   the saved state, if the daemon has handed over
//! ```

use crate::tree::{Stamp, Tree, Zxid};
use bincode::config::standard;
use bincode::{Decode, Encode};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const PROGRESS_AT: u64 = 8;
const STATE_AT: u64 = 64;

pub(crate) struct Notes(pub(super) File);

/// A tree whose changes have all been invalidated in the kernel.
#[derive(Clone, Copy, Default, PartialEq, Encode, Decode)]
pub(crate) struct Progress {
    pub cluster: Option<u128>,
    pub zxid: Zxid,
    pub stamp: Stamp,
}

impl Progress {
    pub fn of(tree: &Tree) -> Progress {
        Progress { cluster: tree.cluster(), zxid: tree.zxid(), stamp: tree.stamp() }
    }
}

impl Notes {
    /// Removes everything but the progress.
    pub fn clear(&self) -> io::Result<()> {
        self.0.set_len(STATE_AT)?;
        self.0.write_all_at(&[0], 0)
    }

    pub(super) fn set_expired(&self) -> io::Result<()> {
        self.0.write_all_at(&[1], 0)
    }

    /// Returns whether requests may have failed. The keeper has then answered closes and unlocks,
    /// so the saved handles and locks are out of date.
    pub fn is_expired(&self) -> bool {
        let mut byte = [0];
        self.0.read_exact_at(&mut byte, 0).is_err() || byte != [0]
    }

    pub fn set_progress(&self, progress: Progress) -> io::Result<()> {
        let bytes = bincode::encode_to_vec(progress, standard()).map_err(io::Error::other)?;
        self.0.write_all_at(&bytes, PROGRESS_AT)
    }

    pub fn progress(&self) -> io::Result<Progress> {
        let mut bytes = [0; (STATE_AT - PROGRESS_AT) as usize];
        self.0.read_exact_at(&mut bytes, PROGRESS_AT)?;
        Ok(bincode::decode_from_slice(&bytes, standard()).map_err(io::Error::other)?.0)
    }

    pub fn set_state(&self, state: &[u8]) -> io::Result<()> {
        self.0.write_all_at(state, STATE_AT)
    }

    /// Returns the saved state, which is empty after a crash.
    pub(super) fn state(&self) -> io::Result<Vec<u8>> {
        let mut state = vec![0; self.0.metadata()?.len().saturating_sub(STATE_AT) as usize];
        self.0.read_exact_at(&mut state, STATE_AT)?;
        Ok(state)
    }
}
