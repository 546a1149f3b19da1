//! Removal of ephemeral entries before their session ends: when their process exits or their lease
//! expires.
//!
//! The cluster knows nothing about processes, and its clock advances only with log entries. The
//! mount that owns the session therefore watches both and submits the removal. The tree decides by
//! its own clock whether a lease has really expired.
//!
//! With `--reregister`, the mount also keeps a copy of each bound entry, in memory and in a state
//! file. After a lost session, the reconciler creates the entry again from it.

mod bindings;
mod copy;
mod reconciler;
mod reregister;
pub(crate) mod saved;
mod state_file;
pub(crate) mod takeover;

use super::{Caller, MountConfig, MountCore};
use crate::cluster::{Answer, Done};
use crate::procfs::acting_process::acting_process;
use crate::procfs::exit_watch::ProcessWatch;
use crate::procfs::processes;
use crate::procfs::sighting::Sighting;
use crate::tree::{
    Batch, Command, EphemeralOptions, Ino, Leased, Name, Reply, SessionId, Time, Zxid,
};
use crate::util::threads::Shutdown;
use bindings::{Binding, Bindings, Entry, Occupant, Owner};
use crossbeam_channel::Sender;
use parking_lot::{Mutex, MutexGuard};
use state_file::StateFile;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The interval between two checks for expired leases.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The process-bound and leased entries of one mount.
pub(crate) struct Ephemerals {
    core: Arc<MountCore>,
    /// Whether the lease thread is running. It runs only while some entry has a lease.
    has_lease_thread: Mutex<bool>,
    /// Locked before the tree.
    bound: Mutex<Bindings>,
    /// Wakes the reconciler; `None` until it runs.
    reconciler: Mutex<Option<Sender<()>>>,
    state_file: Option<StateFile>,
}

/// A process-bound or leased entry that a submitted command is about to create.
#[derive(Clone)]
pub(crate) struct PendingEphemeral {
    entry: Entry,
    /// The existing inode that is renamed or linked to the entry, or `None` for a new inode.
    moved: Option<Ino>,
    pub terms: EphemeralOptions,
}

impl PendingEphemeral {
    /// Returns the entry's inode, if it is known.
    fn ino(&self, answer: &Answer) -> Option<Ino> {
        match answer {
            Ok(Reply::Created { ino, .. }) => Some(*ino),
            _ => self.moved,
        }
    }
}

/// For each leased inode: its last renewal time, and when this mount first saw that value.
type Renewals = HashMap<Ino, (Time, Instant)>;

impl Ephemerals {
    /// Creates the part, with the bindings of the mount's state file.
    pub(super) fn new(
        core: &Arc<MountCore>,
        exit_watch: &Arc<ProcessWatch>,
        config: &MountConfig,
    ) -> Arc<Ephemerals> {
        let this = Arc::new(Ephemerals {
            core: Arc::clone(core),
            has_lease_thread: Mutex::default(),
            bound: Mutex::new(Bindings::new(&core.handles, exit_watch)),
            reconciler: Mutex::default(),
            state_file: StateFile::of(config),
        });

        if let Some(saved) = this.state_file.as_ref().and_then(StateFile::load) {
            this.restore(saved);
        }
        this
    }

    /// Changes the bindings.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Bindings) -> T) -> T {
        let mut bound = self.bound.lock();
        let result = change(&mut bound);
        self.unlock(bound);
        result
    }

    /// Unlocks the bindings after a change, and wakes the reconciler if it has work.
    fn unlock(self: &Arc<Self>, bound: MutexGuard<'_, Bindings>) {
        let has_work = bound.needs_reconciling || bound.needs_storing;
        drop(bound);

        if has_work {
            self.wake_reconciler();
        }
    }

    /// Returns the process-bound or leased entry that `command` would create, if any.
    pub(super) fn pending_entry(&self, command: &Command) -> Option<PendingEphemeral> {
        let (from, directory, name) = match command {
            Command::Create(create) => (None, create.parent, &create.name),
            Command::Link { parent, name, .. } => (None, *parent, name),
            Command::Rename { from, name, to, new_name, .. } => {
                (Some((*from, name)), *to, new_name)
            }
            _ => return None,
        };
        let tree = self.core.cluster.tree();
        let terms = tree.terms_of_new(from.map(|(from, _)| from), directory);
        if terms == EphemeralOptions::default() {
            return None;
        }
        let moved = match command {
            Command::Link { ino, .. } => Some(*ino),
            _ => from.and_then(|(from, name)| tree.lookup(from, name).ok()),
        };
        let entry = Entry { parent: directory, name: name.clone() };
        Some(PendingEphemeral { entry, moved, terms })
    }

    /// Starts watching the new entry, then passes `answer` to `done`, so `caller` is still blocked
    /// when its process is looked up.
    ///
    /// If the outcome is unknown, the entry may exist. It is then watched once the outcome is
    /// settled.
    pub(super) fn watch_then_reply(
        self: &Arc<Self>,
        caller: Caller,
        ephemeral: PendingEphemeral,
        session: Option<SessionId>,
        answer: Answer,
        done: Done,
    ) {
        if answer.as_ref().is_err_and(|failure| !failure.may_take_effect()) {
            return done(answer);
        }
        let this = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let process = acting_process(caller.pid);
            match session {
                _ if answer.is_ok() => this.watch(&ephemeral, ephemeral.ino(&answer), process),
                Some(session) => {
                    let (key, later) = ((ephemeral.entry.parent, 0), Arc::clone(&this));
                    let on_settled = move || later.watch(&ephemeral, ephemeral.moved, process);
                    this.core.pending.releases.when_settled(session, key, Box::new(on_settled));
                }
                None => {}
            }
            done(answer);
        });
    }

    /// Watches the entry of an unnamed file that has just got its name. May block.
    pub(super) fn watch_named(self: &Arc<Self>, ino: Ino, process: Option<u32>) {
        let to_link =
            |(parent, name): (Ino, &[u8])| Command::Link { ino, parent, name: name.into() };
        let link = self.core.cluster.tree().place(ino).map(to_link);

        if let Some(entry) = link.and_then(|link| self.pending_entry(&link)) {
            self.watch(&entry, Some(ino), process);
        }
    }

    /// Removes a process-bound entry whose creator was killed before it got the reply.
    pub(super) fn undo(&self, ephemeral: &PendingEphemeral, late: &Answer) {
        if late.is_ok()
            && ephemeral.terms.bound
            && let Some((occupant, _)) = self.find_entry(ephemeral, ephemeral.ino(late))
        {
            self.end_entry(ephemeral.entry.clone(), occupant);
        }
    }

    /// Watches the entry's lease and process. If `expected` is set, does nothing unless the name
    /// still refers to that inode.
    fn watch(
        self: &Arc<Self>,
        ephemeral: &PendingEphemeral,
        expected: Option<Ino>,
        process: Option<u32>,
    ) {
        // Lock before reading the tree, so that a later removal of the name finds the binding.
        let mut bound = self.bound.lock();
        let Some((occupant, bound_at)) = self.find_entry(ephemeral, expected) else {
            return;
        };
        if ephemeral.terms.lease > 0 {
            self.ensure_lease_thread();
        }
        if !ephemeral.terms.bound {
            return;
        }

        let entry = &ephemeral.entry;
        bound.insert(entry, Binding::new(occupant, bound_at));
        bound.refresh_copy(entry, &self.core.cluster.tree());
        self.add_owner(bound, entry, process.map_or(Sighting::EXITED, Sighting::now));
    }

    /// Binds an entry of this session to `process`. Returns `false` if the entry is already being
    /// removed.
    ///
    /// Earlier owners stay if they are ancestors of `process`, so that a helper run by a service
    /// does not take the service's entry with it when it exits.
    fn rebind(self: &Arc<Self>, entry: &Entry, ino: Ino, process: u32) -> bool {
        let ancestors: Vec<u32> = processes::with_ancestors(process).collect();
        let mut bound = self.bound.lock();

        let Some(Binding { owners, .. }) = bound.entries.get_mut(entry) else {
            // An entry created before `--bind process` was set has no process.
            return !bound.has_just_ended(ino);
        };

        let former = owners.extract_if(.., |owner| !ancestors.contains(&owner.process.pid));
        let former = Vec::from_iter(former);
        let is_new = owners.iter().all(|owner| owner.process.pid != process);

        former.iter().for_each(|owner| bound.unwatch(owner.key));
        if is_new {
            self.add_owner(bound, entry, Sighting::now(process));
        }
        true
    }

    /// Adds a process to the owners of a bound entry.
    fn add_owner(
        self: &Arc<Self>,
        mut bound: MutexGuard<'_, Bindings>,
        entry: &Entry,
        process: Sighting,
    ) {
        let owner = bound.add_owner(entry, process);
        let is_watched = self.watch_owner(&bound, entry, owner);
        self.unlock(bound);

        if !is_watched {
            self.process_ended(entry.clone(), owner.key);
        }
    }

    /// Starts watching a process. Returns `false` if it has exited, or no longer owns the entry.
    fn watch_owner(self: &Arc<Self>, bound: &Bindings, entry: &Entry, owner: Owner) -> bool {
        let Owner { key, process } = owner;
        let this = Arc::downgrade(self);
        let watched = entry.clone();
        let on_exit = move || {
            if let Some(this) = this.upgrade() {
                this.process_ended(watched, key);
            }
        };

        bound.entries.get(entry).is_some_and(|it| it.owners.iter().any(|owner| owner.key == key))
            && bound.exit_watch.watch(key, process.pid, Box::new(on_exit)).is_ok()
    }

    /// Returns whether this mount recently removed the inode's entry because its process exited.
    pub(super) fn has_just_ended(&self, ino: Ino) -> bool {
        self.bound.lock().has_just_ended(ino)
    }

    /// Returns the entry's occupant and the tree's zxid, or `None` if the entry is missing or is
    /// not `expected`.
    fn find_entry(
        &self,
        ephemeral: &PendingEphemeral,
        expected: Option<Ino>,
    ) -> Option<(Occupant, Zxid)> {
        let tree = self.core.cluster.tree();
        let occupant = ephemeral.entry.occupant(&tree)?;
        expected.is_none_or(|made| made == occupant.ino).then_some((occupant, tree.zxid()))
    }

    /// Handles the exit of the process watched under `key`, once the bindings have followed its
    /// last changes.
    fn process_ended(self: &Arc<Self>, entry: Entry, key: u64) {
        let this = Arc::clone(self);
        let zxid = self.core.cluster.tree().zxid();
        let remove = move || this.remove_owner(entry, key);
        self.core.invalidation.watermark.after(zxid, Box::new(remove));
    }

    /// Removes an owner, and the entry if that was its last one.
    fn remove_owner(self: &Arc<Self>, entry: Entry, key: u64) {
        if let Some(occupant) = self.update(|bound| bound.remove_owner(&entry, key)) {
            self.end_entry(entry, occupant);
        }
    }

    /// Updates the bindings for a batch of the change feed.
    pub(super) fn follow(self: &Arc<Self>, batch: &Batch) {
        self.update(|bound| bound.follow(batch, &*self.core.cluster));
    }

    /// Returns a job to its queue, because its worker has got an error.
    pub(super) fn return_claim(&self, session: SessionId, parent: Ino, name: Name, ino: Ino) {
        self.end_entry(Entry { parent, name }, Occupant { ino, session });
    }

    /// Submits the removal of the entry, retrying until it commits or the session ends.
    fn end_entry(&self, Entry { parent, name }: Entry, Occupant { ino, session }: Occupant) {
        let command = Command::EndEntry { parent, name, ino };
        self.core.pending.releases.release(session, (ino, 0), command, Box::new(|| ()));
    }

    /// Starts the lease thread unless it is running.
    fn ensure_lease_thread(self: &Arc<Self>) {
        let mut is_running = self.has_lease_thread.lock();
        if *is_running {
            return;
        }
        let this = Arc::downgrade(self);
        match self.core.threads.spawn("keepfs-leases", move || run_lease_thread(&this)) {
            Ok(_) => *is_running = true,
            Err(error) => log::warn!("cannot expire the leases of ephemeral entries: {error}"),
        }
    }

    /// Submits the removal of entries whose lease was not renewed in time. Returns `false` if no
    /// entry has a lease.
    fn expire_leases(&self, renewals: &mut Renewals) -> bool {
        let Some(session) = self.core.cluster.session() else { return true };
        let mut is_running = self.has_lease_thread.lock();
        let leased = self.core.cluster.tree().leased(session);
        *is_running = !leased.is_empty();
        drop(is_running);
        renewals.retain(|ino, _| leased.iter().any(|entry| entry.ino == *ino));
        for Leased { ino, renewed, lease } in &leased {
            let now = Instant::now();
            let (at, since) = renewals.entry(*ino).or_insert((*renewed, now));
            if at != renewed {
                (*at, *since) = (*renewed, now);
            } else if since.elapsed() >= Duration::from_secs((*lease).into()) {
                let command = Command::EndEphemeral { ino: *ino, unrenewed: true };
                self.core.pending.releases.release(session, (*ino, 0), command, Box::new(|| ()));
            }
        }
        !leased.is_empty()
    }
}

fn run_lease_thread(this: &Weak<Ephemerals>) {
    let mut renewals = Renewals::new();
    while Shutdown::current().sleep(LEASE_CHECK_INTERVAL) {
        let Some(this) = this.upgrade() else { return };
        if !this.expire_leases(&mut renewals) {
            return;
        }
    }
}
