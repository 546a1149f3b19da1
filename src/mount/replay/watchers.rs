//! Who on this host watches what: `inotify` and `fanotify` show it in the `fdinfo` of their
//! descriptors. There is no hearing of a new one, so all processes are looked at, one at a time and
//! none too often; and more often those that watch something, for whoever watches a tree of
//! directories goes on to watch each new one.

use super::Device;
use super::event::Event;
use crate::mount::proc::{self, Process};
use crate::tree::Ino;
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// Looking takes this thread one part of a core in so many; to look at those that watch, as much.
const SHARE: u32 = 50;
/// While somebody watches, how old may be what is known of it.
const OLD: Duration = Duration::from_secs(10);

/// What is watched.
#[derive(Debug, Default, PartialEq)]
pub struct Watched {
    /// A `fanotify` mark on the filesystem.
    everything: bool,
    inodes: HashSet<Ino>,
}

pub struct Watchers {
    device: Device,
    known: Watched,
    /// Of the look under way.
    found: Watched,
    left: Vec<Process>,
    is_looking: bool,
    /// The look under way, or the last one: when it began, and what it took.
    began: Instant,
    spent: Duration,
    may_look_at: Instant,
    /// Who was seen to watch something.
    watching: Vec<Process>,
    may_ask_at: Instant,
}

impl Watchers {
    pub fn new(device: Device) -> Watchers {
        let now = Instant::now();
        Watchers {
            device,
            known: Watched::default(),
            found: Watched::default(),
            left: Vec::new(),
            is_looking: false,
            began: now,
            spent: Duration::ZERO,
            may_look_at: now,
            watching: Vec::new(),
            may_ask_at: now,
        }
    }

    pub fn known(&self) -> &Watched {
        &self.known
    }

    /// Nobody was found who watches anything.
    pub fn know_none(&self) -> bool {
        self.known.is_empty()
    }

    pub fn is_looking(&self) -> bool {
        self.is_looking
    }

    /// When the next look may begin.
    pub fn may_look_at(&self) -> Instant {
        self.may_look_at
    }

    /// When those may be looked at again that watch something; `None`: nobody does.
    pub fn may_ask_at(&self) -> Option<Instant> {
        (!self.watching.is_empty()).then_some(self.may_ask_at)
    }

    /// Looks at them; true if one watches something that was not known to be watched.
    pub fn ask(&mut self) -> bool {
        let began = time_of_thread();
        let mut is_news = false;
        for process in std::mem::take(&mut self.watching) {
            is_news |= self.look_at(process);
        }
        self.may_ask_at = Instant::now() + (time_of_thread() - began) * SHARE;
        is_news
    }

    /// Somebody watched something, and may not do so any more.
    pub fn are_old(&self) -> bool {
        !self.known.is_empty() && self.began.elapsed() > OLD
    }

    pub fn begin(&mut self) {
        self.began = Instant::now();
        let began = time_of_thread();
        self.left = proc::all_processes().collect();
        // Whoever came last is the likeliest to have begun to watch.
        self.left.sort_unstable_by_key(|process| process.id);
        self.found = Watched::default();
        self.is_looking = true;
        self.spent = time_of_thread() - began;
    }

    /// Looks at one more process; true if it watches something that was not known to be watched.
    pub fn step(&mut self) -> bool {
        let began = time_of_thread();
        let mut is_news = false;
        if let Some(process) = self.left.pop() {
            is_news = self.look_at(process);
        } else {
            self.known = std::mem::take(&mut self.found);
            self.is_looking = false;
        }
        self.spent += time_of_thread() - began;
        self.may_look_at = Instant::now() + self.spent * SHARE;
        is_news
    }

    fn look_at(&mut self, process: Process) -> bool {
        let watched = watched_by(process.id, self.device);
        if watched.is_empty() {
            return false;
        }
        if !self.watching.contains(&process) {
            self.watching.push(process);
        }
        let is_news = !self.known.includes(&watched);
        self.known.add(&watched);
        self.found.add(&watched);
        is_news
    }
}

impl Watched {
    pub fn is_empty(&self) -> bool {
        !self.everything && self.inodes.is_empty()
    }

    pub fn concerns(&self, event: &Event) -> bool {
        event.concerns().any(|ino| self.has(ino))
    }

    pub fn has(&self, ino: Ino) -> bool {
        self.everything || self.inodes.contains(&ino)
    }

    fn includes(&self, other: &Watched) -> bool {
        self.everything >= other.everything && other.inodes.is_subset(&self.inodes)
    }

    fn add(&mut self, other: &Watched) {
        self.everything |= other.everything;
        self.inodes.extend(&other.inodes);
    }

    /// Adds what one line of an `fdinfo` tells: `inotify wd:1 ino:3c4a7 sdev:fe00000 mask:...`.
    fn add_line(&mut self, line: &str, device: Device) {
        if !line.starts_with("inotify ") && !line.starts_with("fanotify ") {
            return;
        }
        let field = |name: &str| {
            let value = line.split(' ').find_map(|word| word.strip_prefix(name))?;
            u64::from_str_radix(value, 16).ok()
        };
        if field("sdev:") != Some(u64::from(device.major) << 20 | u64::from(device.minor)) {
            return;
        }
        match field("ino:") {
            Some(ino) => drop(self.inodes.insert(Ino(ino))),
            None => self.everything = true,
        }
    }
}

/// What this thread has had of a core: on a busy host, the clock says nothing of what a look costs.
fn time_of_thread() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Nothing of a process that is gone, or that this one may not look at.
fn watched_by(process: u32, device: Device) -> Watched {
    let mut watched = Watched::default();
    for descriptor in proc::descriptors(process).into_iter().flatten() {
        let info = descriptor.info().unwrap_or_default();
        info.lines().for_each(|line| watched.add_line(line, device));
    }
    watched
}
