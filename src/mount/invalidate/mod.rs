//! Kernel cache invalidation, which makes committed changes visible on this mount.
//!
//! The [`Invalidator`] thread processes the batches of the change feed in order:
//!
//! 1. It waits until all replies built from an older tree are sent ([`Invalidation::reply_lock`]).
//! 2. It computes an [`InvalidationPlan`]: the affected inodes and entries that the kernel may
//!    cache.
//! 3. It invalidates the inodes, and has the [`EntryInvalidator`] thread invalidate the entries.
//! 4. It releases orphans, grants locks, completes barriers and reports the batch as visible.
//!
//! Invalidating an entry takes the directory's lock, which a local operation holds until it is
//! answered. In that case the invalidator does not wait, but invalidates all entries of the mount,
//! which takes no lock. That is not possible before Linux 6.16, or if another filesystem is mounted
//! inside this one ([`Submounts`]). The entry is then invalidated as soon as the operation is
//! answered, and may be stale until then.
//!
//! [`MountSubscriber`] completes a batch without the invalidator if no cached pages or entries are
//! affected.

pub(crate) mod catch_up;
mod entries;
mod indeterminate;
mod plan;
mod watermark;

use crate::cluster::feed::Reader;
use crate::cluster::{CacheSubscriber, Event};
use crate::mount::history::PastInode;
use crate::mount::in_flight::InFlight;
use crate::mount::kernel::{KernelNotifier, Pages, WasCached};
use crate::mount::{Mount, inotify};
use crate::procfs::submounts::Submounts;
use crate::tree::{Applied, Batch, Change, Ino, Kind, Notice, SessionId, Tree, Zxid};
use entries::{EntryInvalidator, dropped};
use indeterminate::IndeterminateOps;
use parking_lot::{Mutex, RwLock};
use plan::{InvalidationPlan, PlanContext};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;
use watermark::Watermark;

/// The state shared by the request threads and the invalidator.
#[derive(Default)]
pub struct Invalidation {
    pub watermark: Watermark,
    pub indeterminate: IndeterminateOps,
    /// Whether reads bypass the kernel's cache, because writers may not wait for this mount.
    pub(super) is_uncached: AtomicBool,
    /// Whether an inherited cache is still out of date. No later batch is visible before it.
    pub(super) is_catching_up: AtomicBool,
    /// Held shared from reading the tree until the reply is sent. The invalidator briefly takes it
    /// exclusively before each batch, so no reply older than a change is sent after that change's
    /// invalidation.
    pub reply_lock: RwLock<()>,
    /// The Raft snapshots that the invalidator has not processed yet, merged into one difference.
    jump: Mutex<Option<inotify::SnapshotDiff>>,
}

impl Invalidation {
    pub(super) fn new(in_flight: InFlight) -> Invalidation {
        Invalidation { watermark: Watermark::new(in_flight), ..Invalidation::default() }
    }

    /// Returns whether all changes up to `zxid` are invalidated and have raised their events.
    pub(super) fn has_processed(&self, zxid: Zxid) -> bool {
        self.watermark.reached() >= zxid && !self.is_catching_up.load(Ordering::SeqCst)
    }
}

/// How long after a reply the kernel may still be inserting the inode into its table. The reply
/// only wakes the requesting thread, which then does the insertion.
pub(super) const INSERT_WINDOW: Duration = Duration::from_secs(1);
/// The delays between attempts to invalidate such an inode, in microseconds; about 100 ms in total.
const RETRY_DELAYS_US: [u64; 10] = [20, 50, 100, 200, 500, 1_000, 5_000, 10_000, 30_000, 50_000];
/// The most inodes of a batch that the cluster's thread invalidates, at one system call each.
const INLINE_INODES_MAX: usize = 64;

/// Returns the invalidations that a batch requires. `session` is the mount's own.
fn plan(mount: &Mount, session: Option<SessionId>, applied: &[Applied]) -> InvalidationPlan {
    let mut plan = InvalidationPlan::default();
    plan.inodes.extend(erased_files(mount).into_iter().map(|ino| (ino, Pages::Invalidate)));

    let is_indeterminate = mount.core.invalidation.indeterminate.is_active();
    let tree = mount.core.cluster.tree();
    let context = PlanContext { tree: &tree, inodes: &mount.core.cache.inodes };
    for applied in applied {
        let by_kernel =
            Some(applied.origin) == session && !is_indeterminate && !may_adopt(applied, &tree);
        let is_draft = by_kernel && has_notice(applied, Notice::Published);
        for change in &applied.changes {
            if is_draft {
                plan.add_published(change, &context);
            } else if by_kernel {
                plan.add_local(change, &context);
            } else {
                plan.add_remote(change, &context);
            }
        }
    }
    plan
}

/// Returns the open files of the history if an erasure, which ends all views, is not visible yet.
/// The others cannot be reached without a request.
fn erased_files(mount: &Mount) -> Vec<Ino> {
    let erasure = mount.core.cluster.tree().last_erasure();
    if erasure <= mount.core.invalidation.watermark.reached() {
        return Vec::new();
    }

    let open = mount.core.handles.all().into_iter().map(|handle| handle.ino);
    open.filter(|ino| PastInode::of(*ino).is_some()).collect()
}

fn has_notice(applied: &Applied, notice: Notice) -> bool {
    applied.changes.iter().any(|change| notice.file_of(change).is_some())
}

/// Returns whether an entry may be one by which a daemon without root becomes the owner of a new
/// tree. The kernel did not request such a change.
fn may_adopt(applied: &Applied, tree: &Tree) -> bool {
    let [Change::Attributes { ino }] = applied.changes[..] else { return false };
    Ino::OWNED_BY_DAEMON.contains(&ino) || tree.znodes().root() == Some(ino)
}

/// Carries out a plan if that cannot block. Returns `false` if the invalidator must do it.
///
/// Invalidating attributes takes no page or directory lock. It can wait for the inode's eviction,
/// and that for the inode's pages, so there must be none.
fn invalidate_inline(mount: &Mount, plan: &InvalidationPlan) -> bool {
    let cannot_block = plan.names.is_empty()
        && plan.uncacheable_dirs.is_empty()
        && plan.inodes.len() <= INLINE_INODES_MAX
        && plan.inodes.values().all(|pages| *pages == Pages::Keep)
        && !plan.inodes.keys().any(|ino| mount.core.cache.inodes.may_hold_pages(*ino));
    let invalidate = |ino: &Ino| invalidate_once(mount, *ino, Pages::Keep) == Some(WasCached::Yes);
    cannot_block && plan.inodes.keys().all(invalidate)
}

/// Invalidates one inode and records the effect. Returns `None` if the notification failed.
pub(super) fn invalidate_once(mount: &Mount, ino: Ino, pages: Pages) -> Option<WasCached> {
    let kernel = mount.core.channel.kernel.get()?;
    let cache = &mount.core.cache;
    let drops_pages = pages == Pages::Invalidate;
    let attributes = mount.core.cluster.tree().attributes(ino);

    // Only files are marked as invalidated: a directory listing in flight may still be cached
    // afterward.
    if attributes.is_some_and(|current| current.kind == Kind::File) {
        cache.inodes.mark_invalidated(ino, drops_pages);
    } else if drops_pages {
        cache.listings.outdate(ino);
    }

    // A page that a mapping dirties meanwhile survives the invalidation.
    let drops_all_pages = drops_pages && !cache.mapped.is_open(ino);
    let was_cached = log_failure(kernel.invalidate_inode(ino, pages));
    if was_cached != Some(WasCached::Yes) {
        cache.inodes.mark_attributes_cached(ino);
    } else if drops_all_pages && !cache.mapped.is_open(ino) {
        cache.inodes.mark_pages_dropped(ino);
    }
    was_cached
}

/// The mount's kernel cache, including replies in flight, as a subscriber of the cluster.
pub struct MountSubscriber(pub Weak<Mount>);

impl CacheSubscriber for MountSubscriber {
    fn is_untouched_by(&self, batch: &Batch) -> bool {
        let Some(mount) = self.0.upgrade() else { return false };
        // If no reply is in flight, everything read from an older tree is in the lookup counts.
        let all_replied = mount.core.invalidation.reply_lock.try_write().is_some();
        let is_catching_up = mount.core.invalidation.is_catching_up.load(Ordering::SeqCst);
        if !all_replied || batch.reset || is_catching_up {
            return false;
        }

        let plan = plan(&mount, mount.core.last_session(), &batch.applied);
        invalidate_inline(&mount, &plan)
    }

    fn takes(&self, batch: &Batch) -> bool {
        let Some(mount) = self.0.upgrade() else { return false };
        let session = mount.core.last_session();
        mount.inotify.replay.receive(inotify_input(&mount, session, batch));
        mount.dispatch_batch(session, batch);
        mount.core.invalidation.watermark.advance(batch.last);
        mount.core.invalidation.indeterminate.on_visible(batch.last);
        true
    }

    fn opens_files(&self) -> bool {
        true
    }

    fn jumps(&self, before: &Tree, after: &Tree) {
        let Some(mount) = self.0.upgrade().filter(|mount| mount.inotify.replay.is_open()) else {
            return;
        };
        let mut jump = mount.core.invalidation.jump.lock();
        let before = jump.take().map_or_else(|| before.clone(), |earlier| earlier.before);
        *jump = Some(inotify::SnapshotDiff { before, after: after.clone() });
    }

    fn tell_shown(&self, report: &mut dyn FnMut(&[Ino])) {
        let Some(mount) = self.0.upgrade() else { return };
        // The inodes of a reply in flight are not in the lookup counts yet.
        let Some(_all_replied) = mount.core.invalidation.reply_lock.try_write() else { return };
        if let Some(held) = mount.core.cache.inodes.all_if_few() {
            report(&held);
        }
    }
}

/// Returns the inotify input for a batch: remote changes, and the local changes that supersede
/// them.
fn inotify_input(
    mount: &Mount,
    session: Option<SessionId>,
    batch: &Batch,
) -> Vec<inotify::ReplayInput> {
    let mut input = Vec::new();
    if !mount.inotify.replay.is_open() {
        return input;
    }

    // Another session records a stream, but this kernel reports its writes and its `close`.
    let closing = mount.core.pending.waiters.closing_streams().into_iter();
    let closing = Vec::from_iter(closing.filter_map(|fh| Some(mount.core.handles.get(fh)?.ino)));

    let is_indeterminate = mount.core.invalidation.indeterminate.is_active();
    let tree = mount.core.cluster.tree();
    for applied in &batch.applied {
        let is_own = Some(applied.origin) == session
            && !is_indeterminate
            && !has_notice(applied, Notice::Unseen);
        // The kernel has reported a draft's writes while nobody could read them. Only its close,
        // or its rename, is yet to be reported.
        let is_draft = has_notice(applied, Notice::Published) && !has_notice(applied, Notice::Open);
        if is_own && !is_draft && input.is_empty() && !mount.inotify.replay.is_busy() {
            continue;
        }
        // An inode that the kernel does not hold cannot be watched.
        let is_held = |event: &inotify::Event| {
            event.concerns().any(|ino| mount.core.cache.inodes.is_held(ino))
        };
        let within = |at: &inotify::EntryKey| mount.core.view.contained(at.0, &tree);
        let with_origin = |event| match event {
            inotify::Event::Made { .. } | inotify::Event::Written { .. } if is_draft => {
                inotify::ReplayInput::Foreign(event)
            }
            inotify::Event::Written { ino, .. } | inotify::Event::Closed { ino, .. }
                if closing.contains(&ino) =>
            {
                inotify::ReplayInput::Own(event)
            }
            _ if is_own => inotify::ReplayInput::Own(event),
            _ => inotify::ReplayInput::Foreign(event),
        };
        inotify::events(applied, &tree, |event| {
            input.extend(event.restricted_to(within).filter(is_held).map(with_origin));
        });
    }
    input
}

/// The thread that invalidates the kernel's cache for each batch of changes.
pub struct Invalidator {
    mount: Arc<Mount>,
    kernel: Arc<KernelNotifier>,
    entries: EntryInvalidator,
    submounts: Submounts,
    /// The mount's session, as of the events processed so far.
    session: Option<SessionId>,
    catch_up: Option<catch_up::CatchUp>,
}

impl Invalidator {
    /// Creates the invalidator and starts its entry thread. Fails if that cannot be spawned.
    pub fn new(mount: Arc<Mount>, kernel: Arc<KernelNotifier>) -> io::Result<Invalidator> {
        let entries = EntryInvalidator::start(&mount.core.threads, Arc::clone(&kernel))?;
        let submounts = Submounts::new(mount.core.channel.device.get())?;
        Ok(Invalidator { mount, kernel, entries, submounts, session: None, catch_up: None })
    }

    /// Processes events until the change feed ends.
    pub fn run(mut self, events: &Reader) {
        self.finish_catch_up();

        while let Ok(event) = events.next(None) {
            match event {
                Event::Batch(batch) => self.process_batch(&batch),
                Event::SessionOpened(session) => {
                    // An inherited session may have ended before this mount subscribed.
                    if let Some(old) = self.session.replace(session).filter(|old| *old != session) {
                        self.mount.session_lost(old);
                    }
                    // Files may have been unlinked in it before that, too.
                    self.recheck_orphans();
                }
                Event::SessionLost(session) => {
                    self.session = None;
                    self.mount.session_lost(session);
                }
                Event::Stopping => self.mount.end_all_waits(),
            }
        }
        self.mount.end_all_waits();
    }

    /// Makes one batch visible.
    fn process_batch(&mut self, batch: &Batch) {
        drop(self.mount.core.invalidation.reply_lock.write());
        // `jump` is dropped last, because freeing a tree of a million inodes is slow.
        let is_covered = |jump: &mut inotify::SnapshotDiff| jump.after.zxid() <= batch.last;
        let jump = self.mount.core.invalidation.jump.lock().take_if(is_covered);
        if batch.reset {
            self.invalidate_everything();
            if let Some(inotify::SnapshotDiff { before, after }) = &jump {
                let held = self.mount.core.cache.inodes.all().into_iter();
                let deleted = held.filter(|ino| after.attributes(*ino).is_none());
                deleted.for_each(|ino| self.mount.core.cache.save_unlinked_attrs(ino, before));
            }
            let skipped = self.mount.core.invalidation.watermark.reached() + 1..=batch.last;
            self.mount
                .inotify
                .replay
                .receive(self.mount.inotify.missed_events(skipped, jump.as_ref()));
        } else {
            let plan = plan(&self.mount, self.session, &batch.applied);
            self.invalidate(plan);
            // Raise events after invalidating, so that a watcher sees the new state.
            self.mount.inotify.replay.receive(inotify_input(&self.mount, self.session, batch));
        }
        self.mount.dispatch_batch(self.session, batch);
        self.mount.core.invalidation.watermark.advance(batch.last);
        if batch.reset {
            self.mount.recheck_grants();
            self.recheck_orphans();
        }
        self.mount.core.invalidation.indeterminate.on_visible(batch.last);
        self.mount.core.cluster.made_visible(batch.last);
    }

    fn invalidate(&mut self, mut plan: InvalidationPlan) {
        for (ino, pages) in plan.inodes {
            self.invalidate_inode(ino, pages);
        }
        if !plan.uncacheable_dirs.is_empty() && self.invalidate_all_entries().is_err() {
            // Invalidating a directory's own entry also drops the entries in it.
            self.invalidate_entries(dropped(plan.uncacheable_dirs).collect());
        }
        let directories = &self.mount.core.cache.dir_locks;
        plan.names.retain(|(directory, _), _| !directories.stays_contested(*directory));
        if !plan.names.is_empty() {
            self.invalidate_entries(plan.names);
        }
    }

    /// Invalidates one inode, retrying while the kernel may still be inserting it into its table.
    fn invalidate_inode(&self, ino: Ino, pages: Pages) {
        let inodes = &self.mount.core.cache.inodes;
        let mut delays = RETRY_DELAYS_US.iter();
        while invalidate_once(&self.mount, ino, pages) == Some(WasCached::No) {
            let may_be_inserting =
                inodes.is_held(ino) && inodes.looked_up_within(ino, INSERT_WINDOW);
            match delays.next() {
                Some(delay) if may_be_inserting => {
                    thread::sleep(Duration::from_micros(*delay));
                }
                _ => return,
            }
        }
    }

    /// Invalidates entries one by one, or all entries of the mount if that would block.
    fn invalidate_entries(&mut self, names: entries::EntrySet) {
        // A request that waits for the read lease may hold a directory's lock.
        if self.mount.core.read_lease.holds_back_all_names() {
            return self.entries.enqueue(names);
        }

        let is_unlocked = self
            .mount
            .core
            .cache
            .dir_locks
            .begin_invalidation(names.keys().map(|(directory, _)| *directory));
        let idle = self.entries.is_idle();
        if is_unlocked && idle {
            self.entries.enqueue(names);
            if self.entries.wait(self.mount.core.cache.dir_locks.contended()) {
                self.mount.core.cache.dir_locks.begin_invalidation([]);
                return;
            }
            let _ = self.invalidate_all_entries();
        } else if self.invalidate_all_entries().is_err() {
            self.entries.enqueue(names);
        }
    }

    /// Invalidates all entries. Also fails with `Unsupported` if that would detach a filesystem
    /// mounted inside this one.
    fn invalidate_all_entries(&mut self) -> io::Result<()> {
        if self.submounts.exist() {
            return Err(ErrorKind::Unsupported.into());
        }
        self.mount.core.cache.dir_locks.contest(|| self.kernel.invalidate_all_entries())
    }

    /// Invalidates the whole cache after a Raft snapshot is installed. This detaches submounts,
    /// whose directories may no longer exist.
    fn invalidate_everything(&mut self) {
        if self.kernel.invalidate_all_entries().is_err() {
            self.invalidate_top_level();
        }
        for ino in self.mount.core.cache.inodes.all() {
            self.mount.core.cache.listings.outdate(ino);
            log_failure(self.kernel.invalidate_inode(ino, Pages::Invalidate));
        }
    }

    /// Invalidates the entries of the root, and with them everything below. The fallback for
    /// kernels that cannot invalidate all entries at once.
    fn invalidate_top_level(&mut self) {
        let (names, root) =
            (self.mount.core.cache.inodes.take_root_names(), self.mount.core.view.root);
        self.invalidate_entries(dropped(names.into_iter().map(|name| (root, name))).collect());
    }

    /// Handles the inodes that were unlinked in the log entries that a Raft snapshot skipped.
    fn recheck_orphans(&self) {
        let Some(session) = self.session else { return };
        let orphans = self.mount.core.cluster.tree().kept_for(session);
        for ino in orphans {
            self.mount.dispatch_change(Some(session), &Change::Orphaned { ino });
        }
    }
}

/// Logs a failed invalidation, unless the filesystem is unmounted, and returns `None` for it.
fn log_failure(result: io::Result<WasCached>) -> Option<WasCached> {
    result
        .inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotConnected {
                log::warn!("cannot invalidate the kernel's cache: {error}");
            }
        })
        .ok()
}
