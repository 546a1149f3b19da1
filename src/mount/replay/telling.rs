//! How one event is told: what is still true of it, what the helper is shown, how often it tries.

use super::Replayer;
use super::actions::{self, Action};
use super::event::{Event, Meaning, Place};
use super::helper::Helper;
use super::pending::{Numbered, UNHEARD};
use super::scene::Scene;
use crate::tree::{Ino, Kind, Zxid};
use crossbeam_channel::bounded;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

/// Attempts at an event while its names go on changing, or the kernel believes to know
/// better.
const ATTEMPTS: u32 = 100;
/// Attempts where it is likelier that there is nobody to tell.
const FEW_ATTEMPTS: u32 = 3;
/// Attempts at a file that is being executed: a script is so only until its interpreter starts.
const ATTEMPTS_AT_PROGRAMS: u32 = 10;
/// Attempts at a move that the kernel will not take as one, a quarter of a second: its halves can
/// be told, and later events wait.
const ATTEMPTS_AT_MOVES: u32 = 35;
/// Each attempt is made so much later than the one before: a directory on the way may be locked for
/// as long as a change takes. Together two seconds.
const PAUSE_GROWS: Duration = Duration::from_micros(400);
/// The notifier is never far behind; should it be, an event may be left out.
const NOTIFIER_PATIENCE: Duration = Duration::from_secs(30);
/// After the last event, the helper lets go of the mount.
const REST: Duration = Duration::from_secs(1);
/// After a helper that could not be started, none for this long.
const PAUSE: Duration = Duration::from_secs(5);

/// What came of an event.
#[derive(PartialEq)]
enum Told {
    Done,
    /// As far as there was something to tell.
    Partly,
    Refused,
    NoHelper,
}

impl Replayer {
    /// False: there is no helper.
    pub(super) fn replay(&mut self, event: &Numbered) -> bool {
        if let Some(closed) = self.closed_before(&event.1) {
            self.tell(&(UNHEARD, closed));
        }
        if !event.1.is_of_names() && event.0 > self.caught_up {
            self.caught_up = self.pending.heard();
            let zxid = self.mount.cluster.tree().zxid();
            self.catch_up(zxid);
        }
        let has_helper = self.tell(&self.pending.as_named_then(event));
        self.mount.replay.reserve(Vec::new());
        has_helper
    }

    /// A new file that is renamed while it is empty was closed under its old name.
    fn closed_before(&mut self, event: &Event) -> Option<Event> {
        let Event::Moved { from, ino, .. } = event else { return None };
        self.empty.remove(self.empty.iter().rposition(|(_, new)| new == ino)?);
        let closed = Event::closed(*ino, &self.mount.cluster.tree());
        closed.map(|_| Event::Closed { at: from.clone(), ino: *ino })
    }

    /// A move that the kernel does not take as one is told in halves.
    fn tell(&mut self, event: &Numbered) -> bool {
        let is_entangled = event.1.is_entangled(&self.mount.cluster.tree());
        let told = if is_entangled { Told::Refused } else { self.attempt(event, false) };
        let has_helper = match told {
            Told::Done => return true,
            Told::Partly => true,
            Told::Refused => {
                let mut halves = event.1.halves().into_iter();
                halves.all(|half| self.attempt(&(event.0, half), true) != Told::NoHelper)
            }
            Told::NoHelper => false,
        };
        has_helper && event.1.victim().is_none_or(|(ino, kind)| self.tell_end(ino, kind))
    }

    /// Who watches an inode hears that it is no more, also where its name cannot be shown to go.
    fn tell_end(&mut self, ino: Ino, kind: Kind) -> bool {
        let ending = || self.mount.ending(ino, kind).filter(|_| self.watchers.known().has(ino));
        let Some((scene, action)) = ending() else { return true };
        for attempt in 0..FEW_ATTEMPTS {
            thread::sleep(PAUSE_GROWS * attempt);
            match self.perform(scene.clone(), &action) {
                Some(libc::ESTALE) => {}
                errno => return errno.is_some(),
            }
        }
        true
    }

    /// `stand_in`: see [`Scene::with_stand_in`].
    fn attempt(&mut self, whole: &Numbered, stand_in: bool) -> Told {
        for attempt in 0..ATTEMPTS {
            thread::sleep(PAUSE_GROWS * attempt);
            let Some((event, names)) = self.as_of_now(whole) else { return Told::Partly };
            let Some((action, gone)) = self.mount.action(&event) else { return Told::Partly };
            // What is mounted from here on, `scene` may not have seen.
            self.mount.replay.have_mounts_changed();
            let minds_mounts = attempt < ATTEMPTS / 2;
            let Some(scene) = self.scene(&event, &action) else { return Told::Partly };
            let stand_in = stand_in || self.would_kill(&event);
            let scene = if stand_in { scene.with_stand_in() } else { scene };
            // One that this host has removed is dead for its kernel, and stays so.
            let may_be_dead = !gone.is_empty() && attempt >= FEW_ATTEMPTS;
            let may_forget = !scene.names.is_empty() && attempt < FEW_ATTEMPTS;
            self.reserve(&event, &scene, attempt);
            let scene = Scene { names_now: names, gone, minds_mounts, ..scene };
            match self.perform_in_turn(scene, &action, attempt) {
                Some(libc::ENOENT) if may_be_dead => return Told::Partly,
                // One of the names has changed since, or the file is being executed.
                Some(libc::EAGAIN) => {}
                // Something was mounted since, perhaps on one of the names.
                Some(libc::ENOMEM) => {}
                Some(libc::ENOENT | libc::EEXIST | libc::ESTALE)
                    if minds_mounts && self.mount.replay.have_mounts_changed() => {}
                Some(libc::ESTALE)
                    if attempt >= ATTEMPTS_AT_MOVES && matches!(event, Event::Moved { .. }) =>
                {
                    return Told::Refused;
                }
                // The kernel was told of a name, or its absence, since the notifier took it back.
                Some(libc::ENOENT | libc::EEXIST | libc::ESTALE) if event.is_of_names() => {
                    self.mount.forget_places(&event);
                }
                // Somebody has asked for a name that the file has no more.
                Some(libc::ENOENT) if may_forget => self.mount.forget_places(&event),
                Some(0) if event == whole.1 => return Told::Done,
                Some(0) => return Told::Partly,
                None => return Told::NoHelper,
                Some(errno) => {
                    let error = io::Error::from_raw_os_error(errno);
                    log::debug!("no inotify event for {event:?}: {error}");
                    return Told::Refused;
                }
            }
        }
        Told::Refused
    }

    /// Has the kernel remember nothing of the names, where that is in the way.
    fn reserve(&self, event: &Event, scene: &Scene, attempt: u32) {
        if event.is_of_names() || attempt > 0 {
            self.mount.replay.reserve(event.places().cloned().collect());
        }
        // A directory that is fetched to its old name is believed there for a moment, if it was
        // at the new one.
        if attempt == 0 && scene.moves_directory() {
            self.mount.forget_places(event);
        }
    }

    /// The kernel lets nobody work in a directory that it has seen removed, and what is left of a
    /// move may be the removal of one that lives.
    fn would_kill(&self, event: &Event) -> bool {
        let Event::Removed { ino, kind: Kind::Directory, .. } = *event else { return false };
        let tree = self.mount.cluster.tree();
        tree.path(ino).is_some() && self.mount.view.has(ino, &tree)
    }

    /// To show the kernel how a name was would take away what others have mounted at or below it:
    /// above such a mount, only what needs no showing is told.
    fn scene(&mut self, event: &Event, action: &Action) -> Option<Scene> {
        let mut paths = action.paths().map(actions::Path::from_root);
        let Some(path) = paths.find(|path| self.covers.touch(path)) else {
            return Some(event.scene());
        };
        (!event.is_of_names() && !self.covers.paths().contains(&path)).then(Scene::default)
    }

    /// What is to be told of an event, and what its names mean. Where that is something else by
    /// now, another event says so; or this host has changed it, whose kernel has told of it.
    fn as_of_now(&mut self, (number, event): &Numbered) -> Option<(Event, Vec<Meaning>)> {
        let tree = self.mount.cluster.tree();
        let zxid = tree.zxid();
        let mean = |(at, _): &Meaning| (at.clone(), tree.lookup(at.0, &at.1).ok());
        let (outcome, names) = (event.outcome(), event.outcome().iter().map(mean).collect());
        drop(tree);
        if names == outcome {
            return Some((event.clone(), names));
        }
        self.catch_up(zxid);
        let holds = |place: &Place| {
            let is_true =
                names.iter().zip(&outcome).any(|(now, then)| now == then && now.0 == *place);
            is_true || self.pending.is_followed(*number, place)
        };
        let left = event.clone().as_far_as(holds)?;
        let is_left = |(at, _): &Meaning| left.outcome().iter().any(|(place, _)| place == at);
        Some((left.clone(), names.into_iter().filter(is_left).collect()))
    }

    /// Hears everything up to `zxid`.
    fn catch_up(&mut self, zxid: Zxid) {
        let (tell, told) = bounded(1);
        let then = move || {
            let _ = tell.send(());
        };
        self.mount.showing.visible.after(zxid, Box::new(then));
        let _ = told.recv_timeout(NOTIFIER_PATIENCE);
        let mut heard = Vec::new();
        self.mount.replay.take(&mut heard, Some(Instant::now()));
        self.hear(&mut heard);
    }

    /// [`Replayer::perform`], so that no program fails to start for it.
    fn perform_in_turn(&mut self, scene: Scene, action: &Action, attempt: u32) -> Option<i32> {
        let (Action::Write { at, ino } | Action::Close { at, ino }) = action else {
            return self.perform(scene, action);
        };
        if self.helper.is_none() {
            self.start_helper();
            self.helper.as_ref()?;
        }
        Arc::clone(&self.mount).between_starts(Ino(*ino), |runs| match action {
            _ if !runs => self.perform(scene, action),
            _ if attempt < ATTEMPTS_AT_PROGRAMS => Some(libc::EAGAIN),
            Action::Write { .. } => self.perform(scene, &Action::Modify { at: at.clone() }),
            _ => Some(libc::ETXTBSY),
        })
    }

    /// The errno it ended with; `None`: there is no helper.
    pub(super) fn perform(&mut self, scene: Scene, action: &Action) -> Option<i32> {
        if self.helper.is_none() {
            self.start_helper();
        }
        let helper = self.helper.as_mut()?;
        self.helper_rests_at = Some(Instant::now() + REST);
        self.mount.replay.set(Some(scene));
        let done = helper.perform(action);
        // Two names of one file are renamed without a request, and without an event.
        let is_void = matches!(action, Action::Move { .. })
            && self.mount.replay.scene(|scene| scene.is_done) != Some(true);
        self.mount.replay.set(None);
        match done {
            Ok(errno) => {
                self.deaths = 0;
                Some(if errno == 0 && is_void { libc::ESTALE } else { errno })
            }
            Err(error) => {
                if self.mount.replay.is_open() {
                    log::warn!("the helper for inotify events ended, another one follows: {error}");
                }
                self.deaths += 1;
                self.helper = None;
                None
            }
        }
    }

    fn start_helper(&mut self) {
        let is_first_failure = self.not_before.is_none();
        match Helper::start(&self.mount, &self.program, &self.mountpoint, self.device) {
            Ok(helper) => self.helper = Some(helper),
            Err(error) if is_first_failure && self.mount.replay.is_open() => {
                log::warn!("inotify tells only of this host's changes, until it can: {error}");
            }
            Err(_) => {}
        }
        self.not_before = self.helper.is_none().then(|| Instant::now() + PAUSE);
    }
}
