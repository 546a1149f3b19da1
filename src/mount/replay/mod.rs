//! Replay: `inotify` on this host tells of what other hosts change.
//!
//! The kernel tells watchers of what is done through a mount, and of nothing else: taking a name or
//! a page back from it (`notify`) fires no event. So what another host did is done once more
//! through the own mount, by a helper process; the daemon knows it by its id and answers without
//! changing anything. A daemon that did so itself could not end: its last descriptors on its own
//! mount would wait for it.
//!
//! 1. [`event`] reads from a batch of changes what a watcher would have seen. The notifier hands it
//!    over once the kernel has forgotten what is stale, and waits for nothing here.
//! 2. [`pending`] keeps events in order until it is known whether anybody watches, which
//!    [`watchers`] finds out: the processes of this host are looked at when something changed, and
//!    no more than a fiftieth of the time.
//! 3. [`telling`] hands one event at a time to the process, which [`helper`] runs; [`actions`] is
//!    what it does, and [`root`] where.
//! 4. [`answers`] shows it the tree as it was before the change, as far as that is in question: a
//!    name that is to appear is not there yet, one that is to go still is.
//!
//! Whatever goes wrong here costs an event, and nobody waits: not a reply, not an unmount. Only
//! who executes a file at the moment when a write to it is told does ([`starts`]).

pub mod actions;
mod answers;
mod event;
mod helper;
mod jump;
mod missed;
mod moved;
mod pending;
mod renames;
mod root;
mod scene;
mod stage;
mod starts;
mod telling;
mod watchers;

pub use event::{Event, Place, events};
pub use jump::Jump;
pub use missed::missed;
pub use pending::Heard;
pub use stage::Replay;

use crate::mount::Mount;
use crate::mount::proc::covers::Covers;
use crate::mount::proc::{self, mounts};
use crate::tree::{Ino, Kind};
use actions::Action;
use crossbeam_channel::{Receiver, bounded};
use helper::Helper;
use moved::Moved;
use pending::{Numbered, Pending, UNHEARD};
use scene::Scene;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use watchers::Watchers;

/// How long a new file may stay empty before it counts as closed: whoever makes one mostly writes
/// to it, and only then closes it.
const EMPTY: Duration = Duration::from_millis(50);
/// For how long events gather at most where nobody is known to watch.
const GATHERS: Duration = Duration::from_millis(50);
/// Helpers that may end over one event.
const DEATHS_MAX: u32 = 3;

/// What the replayer's thread owns.
struct Replayer {
    mount: Arc<Mount>,
    /// This program, whose verb `replay` is the helper.
    program: PathBuf,
    mountpoint: PathBuf,
    device: Device,
    pending: Pending,
    /// Events up to this number have their names from a tree of which everything was heard.
    caught_up: u64,
    /// New files that nobody has written to yet, and when they are told to be closed all the same.
    empty: VecDeque<(Instant, Ino)>,
    moved: Moved,
    watchers: Watchers,
    covers: Covers,
    helper: Option<Helper>,
    /// It may have something of the mount open.
    helper_rests_at: Option<Instant>,
    /// None could be started; the next attempt is not made before this.
    not_before: Option<Instant>,
    /// Helpers that ended since the last action that one has done.
    deaths: u32,
}

/// The number of a filesystem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    pub major: u32,
    pub minor: u32,
}

/// `MAJOR:MINOR`
impl FromStr for Device {
    type Err = String;
    fn from_str(text: &str) -> Result<Device, String> {
        let parts = text.split_once(':').and_then(|(major, minor)| {
            Some(Device { major: major.parse().ok()?, minor: minor.parse().ok()? })
        });
        parts.ok_or_else(|| format!("{text:?} is no MAJOR:MINOR"))
    }
}

/// Begins to replay through what is mounted at `mountpoint`; ends with [`Replay::close`], and tells
/// by closing the channel. Fails if threads are used up.
pub fn start(
    mount: &Arc<Mount>,
    program: PathBuf,
    mountpoint: PathBuf,
) -> io::Result<Option<Receiver<()>>> {
    let Some(device) = mount.link.device.get().and_then(|device| device.parse().ok()) else {
        log::warn!("inotify tells only of this host's changes: {} shows no mount", mounts::TYPE);
        mount.replay.close();
        return Ok(None);
    };
    let _ = mount.replay.mounts.set(proc::own_mount_table_changes()?);
    let replayer = Replayer {
        mount: Arc::clone(mount),
        program,
        mountpoint,
        device,
        pending: Pending::default(),
        caught_up: 0,
        empty: VecDeque::new(),
        moved: Moved::default(),
        watchers: Watchers::new(device),
        covers: Covers::new(mount.link.device.get())?,
        helper: None,
        helper_rests_at: None,
        not_before: None,
        deaths: 0,
    };
    let (ends, ended) = bounded(0);
    let run = move || {
        replayer.run();
        drop(ends);
    };
    thread::Builder::new().name("mount-replay".into()).spawn(run)?;
    Ok(Some(ended))
}

impl Replayer {
    fn run(mut self) {
        let mount = Arc::clone(&self.mount);
        let mut heard = Vec::new();
        self.pending.fit(mount.cluster.tree().usage().inodes);
        while mount.replay.take(&mut heard, self.gather()) {
            self.hear(&mut heard);
            // One at a time, for what comes meanwhile may make the next one superfluous.
            match self.next() {
                Some(event) if self.replay(&event) => self.remember_empty(&event.1),
                Some(event) => self.put_back(event),
                None => {
                    self.find_moved();
                    self.rest();
                    self.look();
                }
            }
            if self.pending.is_empty() {
                mount.replay.rest();
            }
        }
    }

    fn hear(&mut self, heard: &mut Vec<Heard>) {
        if !heard.is_empty() {
            self.pending.fit(self.mount.cluster.tree().usage().inodes);
        }
        self.moved.hear(heard);
        self.pending.hear(heard.drain(..), self.watchers.known());
    }

    /// While it is not known whether anybody watches, and not the time to look, what is heard can
    /// only wait: then nobody is woken for it. When there is something to do then.
    fn gather(&self) -> Option<Instant> {
        let at = self.wakes_at();
        if let Some(at) = at.filter(|_| self.pending.is_unsure() && self.watchers.know_none()) {
            self.mount.replay.gather(at.min(Instant::now() + GATHERS));
        }
        at
    }

    /// When there is something to do though nothing is heard; `None`: never.
    fn wakes_at(&self) -> Option<Instant> {
        let now = Instant::now();
        if self.watchers.is_looking() {
            return Some(now);
        }
        let closed_at = self.empty.front().map(|(time, _)| *time);
        let replay = if self.pending.is_ready() { Some(now) } else { closed_at };
        let replay = replay.map(|time| self.rests_until().map_or(time, |until| until.max(time)));
        let (look, ask) = (Some(self.watchers.may_look_at()), self.watchers.may_ask_at());
        let look = look.into_iter().chain(ask).min().filter(|_| self.pending.is_unsure());
        [replay, look, self.moved.due_at(), self.helper_rests_at].into_iter().flatten().min()
    }

    fn find_moved(&mut self) {
        let action = self.moved.take_due().and_then(|directory| self.mount.finding(directory));
        let may_help = self.rests_until().is_none_or(|until| until <= Instant::now());
        if let Some(action) = action.filter(|_| may_help) {
            self.perform(Scene::default(), &action);
        }
    }

    /// Has the helper let go of the mount when there was nothing to do for a while.
    fn rest(&mut self) {
        if self.helper_rests_at.is_some_and(|time| time <= Instant::now()) {
            if self.helper.is_some() {
                self.perform(Scene::default(), &Action::Rest);
            }
            self.helper_rests_at = None;
        }
    }

    /// Without a helper, when there may be one.
    fn rests_until(&self) -> Option<Instant> {
        self.not_before.filter(|_| self.helper.is_none())
    }

    fn next(&mut self) -> Option<Numbered> {
        if self.rests_until().is_some_and(|until| Instant::now() < until) {
            return None;
        }
        self.pending.next().or_else(|| Some((UNHEARD, self.take_empty()?)))
    }

    /// There was no helper for this event. One that several died of is given up.
    fn put_back(&mut self, event: Numbered) {
        match self.deaths >= DEATHS_MAX {
            true => self.deaths = 0,
            false => self.pending.put_back(event),
        }
    }

    fn remember_empty(&mut self, event: &Event) {
        match event {
            Event::Made { ino, kind: Kind::File, .. } => {
                self.empty.push_back((Instant::now() + EMPTY, *ino));
            }
            Event::Written { ino: told, .. } | Event::Closed { ino: told, .. } => {
                self.empty.retain(|(_, ino)| ino != told);
            }
            _ => {}
        }
    }

    fn take_empty(&mut self) -> Option<Event> {
        self.empty.front().filter(|(time, _)| *time <= Instant::now())?;
        let (_, ino) = self.empty.pop_front()?;
        Event::closed(ino, &self.mount.cluster.tree())
    }

    /// Looks at one more process for watchers.
    fn look(&mut self) {
        let may_ask = self.watchers.may_ask_at().is_some_and(|time| time <= Instant::now());
        if may_ask && self.pending.is_unsure() && self.watchers.ask() {
            return self.pending.admit(self.watchers.known());
        }
        if !self.watchers.is_looking() {
            let wanted = self.pending.is_unsure() || self.watchers.are_old();
            if !wanted || Instant::now() < self.watchers.may_look_at() {
                return;
            }
            self.watchers.begin();
            self.pending.ask();
        }
        let found = self.watchers.step();
        if found || !self.watchers.is_looking() {
            self.pending.admit(self.watchers.known());
        }
        if !self.watchers.is_looking() {
            self.pending.drop_unwatched();
        }
    }
}
