//! Directories that other hosts have moved. The kernel forgets the old name, but for whoever stands
//! in or below one, it is where it was (`getcwd`, `..`) until the new name is looked up. No
//! notification does that, so the helper does: for those that the kernel has not let go of.

use super::event::Event;
use super::pending::Heard;
use crate::tree::{Ino, Kind};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// By then the kernel has let go of one that nobody uses.
const LET_GO: Duration = Duration::from_millis(20);
/// Beyond so many, one is found when somebody asks for it.
const MOVED_MAX: usize = 16_384;

/// With when each is due.
#[derive(Default)]
pub struct Moved(VecDeque<(Instant, Ino)>);

impl Moved {
    pub fn hear(&mut self, heard: &[Heard]) {
        for heard in heard {
            let Heard::Foreign(Event::Moved { ino, kind, other, .. }) = heard else { continue };
            for (ino, kind) in other.iter().copied().chain([(*ino, *kind)]) {
                if kind == Kind::Directory && self.0.len() < MOVED_MAX {
                    self.0.push_back((Instant::now() + LET_GO, ino));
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
