//! Tracks directories renamed by other hosts, so that the helper can look up their new names.
//!
//! Invalidation removes the old dentry. But a process whose working directory is in or below the
//! directory keeps seeing the old location (`getcwd`, `..`) until the new name is looked up. No
//! FUSE notification does that, so the helper does, for directories that the kernel still caches.
//!
//! If the parent has changed, that lookup needs locks which the kernel tries twice without waiting.
//! It fails with ESTALE while this host changes the old parent, or renames across directories.

use super::event::Event;
use super::queue::ReplayInput;
use crate::tree::{Ino, Kind};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Delay before the lookup. By then the kernel has evicted a directory that is not in use.
const LOOKUP_DELAY: Duration = Duration::from_millis(20);
/// Maximum queue length. Further directories are relocated only when a process looks them up.
const MOVED_MAX: usize = 16_384;

/// Renamed directories, each with the time at which its lookup is due.
#[derive(Default)]
pub struct MovedDirectories(VecDeque<(Instant, Ino)>);

impl MovedDirectories {
    /// Schedules a lookup of each directory that another host has renamed.
    pub fn receive(&mut self, inputs: &[ReplayInput]) {
        for input in inputs {
            let ReplayInput::Foreign(Event::Moved { ino, kind, other, .. }) = input else {
                continue;
            };
            for (ino, kind) in other.iter().copied().chain([(*ino, *kind)]) {
                if kind == Kind::Directory && self.0.len() < MOVED_MAX {
                    self.0.push_back((Instant::now() + LOOKUP_DELAY, ino));
                }
            }
        }
    }

    pub fn due_at(&self) -> Option<Instant> {
        self.0.front().map(|(time, _)| *time)
    }

    pub fn take_due(&mut self) -> Option<Ino> {
        self.due_at().filter(|time| *time <= Instant::now())?;
        self.0.pop_front().map(|(_, ino)| ino)
    }
}
