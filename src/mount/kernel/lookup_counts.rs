//! The FUSE lookup counts, which tell which inodes the kernel holds and what it may cache of each.
//!
//! An inode that the kernel does not hold needs no invalidation.
//!
//! The mount records each inode that the kernel holds, in 16 bytes, in a sorted map of chunks. The
//! kernel may hold millions. A hash map would be faster, but five times as large. A page per range
//! of inode numbers would be smaller only until most inodes in it are deleted, because numbers are
//! never reused.

use crate::mount::journal::Journal;
use crate::tree::{Ino, Name};
use crate::util::cow_map::CowMap;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The maximum number of inodes that [`LookupCounts::all_if_few`] returns.
const FEW_MAX: usize = 1 << 17;

/// The number of inodes in one 4 KiB chunk of the table.
const CHUNK: usize = 256;

/// The inodes that the kernel holds.
pub struct LookupCounts {
    /// The mount root, which the kernel always holds.
    root: Ino,
    table: Mutex<Table>,
    /// Set while a persistent mount is served. It is locked after the table.
    journal: Mutex<Option<Journal>>,
    /// The names looked up in the root. Every path starts with one of them.
    root_names: Mutex<BTreeSet<Name>>,
    started: Instant,
}

type Table = CowMap<Ino, InodeState, CHUNK>;

/// The lookup count and cache state of one inode.
#[derive(Clone, Copy, Default)]
struct InodeState {
    /// The lookup count in the low bits and the flags above it.
    lookups_and_flags: u32,
    /// When the inode was last returned in a reply.
    last_lookup: Ticks,
}

/// The entries must stay small: after a walk of the whole tree, the kernel may hold millions of
/// inodes.
const _: () = assert!(size_of::<(Ino, InodeState)>() == 16);

/// Flag: the kernel may cache pages of the file's data or the directory's listing.
const PAGES: u32 = 1 << 31;
/// Flag: the kernel may cache entries of this directory, including negative ones.
const ENTRIES: u32 = 1 << 30;
/// Flag: attributes and pages were invalidated, and nothing has been sent to the kernel since.
const INVALIDATED: u32 = 1 << 29;
/// Flag: no page has been sent since the last invalidation of the pages began.
const DROPPING_PAGES: u32 = 1 << 28;
/// The value at which the lookup count saturates.
const LOOKUPS_MAX: u32 = DROPPING_PAGES - 1;

impl LookupCounts {
    /// Creates the table for a mount of `root`.
    pub fn new(root: Ino) -> LookupCounts {
        let (table, root_names) = Default::default();
        LookupCounts { root, table, journal: Mutex::default(), root_names, started: Instant::now() }
    }

    /// Loads the inodes that earlier daemons have left in `journal`, and keeps it current. The
    /// kernel may cache anything of them.
    pub(crate) fn start_journal(&self, journal: Journal) {
        let mut table = self.table.lock();
        let last_lookup = Ticks::of(self.started.elapsed());
        for (ino, lookups) in [(self.root.0, 0)].into_iter().chain(journal.read()) {
            let lookups_and_flags = lookups as u32 | PAGES | ENTRIES;
            table.insert(Ino(ino), InodeState { lookups_and_flags, last_lookup });
        }

        *self.journal.lock() = Some(journal);
    }

    pub(super) fn stop_journal(&self) {
        *self.journal.lock() = None;
    }

    fn record(&self, table: &Table, ino: Ino, lookups: u32) {
        if let Some(journal) = &mut *self.journal.lock() {
            let all = || table.iter().map(|(ino, state)| (ino.0, state.lookups().into())).collect();
            journal.set(ino.0, lookups.into(), all);
        }
    }

    /// Counts a lookup of the inode. Call it before the reply is sent.
    pub fn count_lookup(&self, ino: Ino) {
        let mut table = self.table.lock();
        let now = Ticks::of(self.started.elapsed());
        let lookups = if let Some(state) = table.get_mut(ino) {
            state.count();
            state.lookups_and_flags &= !INVALIDATED;
            state.last_lookup = now;
            state.lookups()
        } else {
            table.insert(ino, InodeState { lookups_and_flags: 1, last_lookup: now });
            1
        };
        self.record(&table, ino, lookups);
    }

    /// Handles FORGET: subtracts `lookups` and drops the inode when none are left.
    pub fn forget(&self, ino: Ino, lookups: u64) {
        let mut table = self.table.lock();
        let Some(state) = table.get_mut(ino) else { return };
        let left = state.forget(lookups);
        if left == 0 && ino != self.root {
            table.remove(ino);
        }
        self.record(&table, ino, left);
    }

    /// Returns whether the kernel holds the inode.
    pub fn is_held(&self, ino: Ino) -> bool {
        ino == self.root || self.table.lock().contains(ino)
    }

    /// Returns whether the kernel may cache attributes or pages of the inode.
    pub fn may_be_cached(&self, ino: Ino) -> bool {
        let table = self.table.lock();
        let known = table.get(ino).map(|known| known.lookups_and_flags & INVALIDATED == 0);
        known.unwrap_or(ino == self.root)
    }

    /// Records that the inode's attributes, and its pages if `pages` is set, are about to be
    /// invalidated.
    ///
    /// Call it before the invalidation, so that any later reply clears the mark. Replies in flight
    /// are safe: a read keeps its pages locked until it is answered, and the kernel discards
    /// outdated attributes by their version.
    pub fn mark_invalidated(&self, ino: Ino, pages: bool) {
        self.update(ino, |state| {
            if pages {
                state.lookups_and_flags |= INVALIDATED | DROPPING_PAGES;
            } else if state.lookups_and_flags & PAGES == 0 {
                state.lookups_and_flags |= INVALIDATED;
            }
        });
    }

    /// Records that the invalidation announced by [`Self::mark_invalidated`] has dropped all pages,
    /// except any that were sent meanwhile.
    pub fn mark_pages_dropped(&self, ino: Ino) {
        self.update(ino, |state| {
            if state.lookups_and_flags & DROPPING_PAGES != 0 {
                state.lookups_and_flags &= !(PAGES | DROPPING_PAGES);
            }
        });
    }

    /// Records that cacheable attributes are about to be sent, or that an invalidation did not
    /// reach the inode.
    pub fn mark_attributes_cached(&self, ino: Ino) {
        self.update(ino, |state| state.lookups_and_flags &= !INVALIDATED);
    }

    /// Returns whether the inode was returned in a reply within `span`, so that the kernel may not
    /// have inserted it into its table yet. May stay true for up to two ticks longer, but never for
    /// less.
    pub fn looked_up_within(&self, ino: Ino, span: Duration) -> bool {
        let table = self.table.lock();
        let now = Ticks::of(self.started.elapsed());
        table.get(ino).is_some_and(|state| state.last_lookup.are_within(span, now))
    }

    /// Records that pages of the inode's data or listing are about to be sent.
    pub fn mark_pages_cached(&self, ino: Ino) {
        self.update(ino, |state| {
            state.lookups_and_flags =
                state.lookups_and_flags & !(INVALIDATED | DROPPING_PAGES) | PAGES;
        });
    }

    /// Returns whether the kernel was sent any pages that it is not known to have dropped.
    pub fn may_hold_pages(&self, ino: Ino) -> bool {
        self.table.lock().get(ino).is_some_and(|state| state.lookups_and_flags & PAGES != 0)
    }

    /// Records that a cacheable entry, positive or negative, is about to be sent.
    pub fn mark_entry_cached(&self, directory: Ino, name: &[u8]) {
        self.update(directory, |state| state.lookups_and_flags |= ENTRIES);
        if directory == self.root {
            let mut names = self.root_names.lock();
            if !names.contains(name) {
                names.insert(name.into());
            }
        }
    }

    /// Takes the names that the kernel may cache in the root.
    pub fn take_root_names(&self) -> BTreeSet<Name> {
        std::mem::take(&mut self.root_names.lock())
    }

    /// Clears the directory's [`ENTRIES`] flag and returns its old value. If that is `true`, the
    /// caller must invalidate the entries.
    pub fn take_entries_flag(&self, directory: Ino) -> bool {
        self.update(directory, InodeState::take_entries_flag).unwrap_or(false)
    }

    /// Returns every inode that the kernel holds, in ascending order.
    pub fn all(&self) -> Vec<Ino> {
        self.table.lock().iter().map(|(ino, _)| ino).collect()
    }

    /// Returns the root and all held inodes, or `None` if there are more than [`FEW_MAX`].
    pub fn all_if_few(&self) -> Option<Vec<Ino>> {
        let table = self.table.lock();
        let held = table.iter().take(FEW_MAX + 1).map(|(ino, _)| ino);
        let held: Vec<Ino> = std::iter::once(self.root).chain(held).collect();
        (held.len() <= FEW_MAX).then_some(held)
    }

    fn update<T>(&self, ino: Ino, f: impl FnOnce(&mut InodeState) -> T) -> Option<T> {
        let mut table = self.table.lock();
        if ino == self.root && !table.contains(ino) {
            table.insert(ino, InodeState::default());
        }
        table.get_mut(ino).map(f)
    }
}

impl InodeState {
    fn lookups(&self) -> u32 {
        self.lookups_and_flags & LOOKUPS_MAX
    }

    fn set_lookups(&mut self, lookups: u32) {
        self.lookups_and_flags = self.lookups_and_flags & !LOOKUPS_MAX | lookups;
    }

    fn count(&mut self) {
        self.set_lookups((self.lookups() + 1).min(LOOKUPS_MAX));
    }

    /// Subtracts `lookups` and returns the remainder.
    ///
    /// A saturated count may stand for more lookups. It is cleared only by a FORGET of at least
    /// that many, which the kernel sends when it evicts the inode.
    fn forget(&mut self, lookups: u64) -> u32 {
        let left = u64::from(self.lookups()).saturating_sub(lookups) as u32;
        if left == 0 || self.lookups() < LOOKUPS_MAX {
            self.set_lookups(left);
        }
        self.lookups()
    }

    fn take_entries_flag(&mut self) -> bool {
        let had = self.lookups_and_flags & ENTRIES != 0;
        self.lookups_and_flags &= !ENTRIES;
        had
    }
}

/// The time since the mount started, in units of [`TICK_MS`]. It saturates after eight years, and
/// every lookup then counts as recent.
#[derive(Clone, Copy, Default)]
struct Ticks(u32);

const TICK_MS: u64 = 64;

impl Ticks {
    fn of(elapsed: Duration) -> Ticks {
        Ticks(u32::try_from(elapsed.as_millis() / u128::from(TICK_MS)).unwrap_or(u32::MAX))
    }

    /// Returns whether this time may be less than `span` before `now`. Both are rounded down by up
    /// to one tick.
    fn are_within(self, span: Duration, now: Ticks) -> bool {
        let ticks = now.0.saturating_sub(self.0).saturating_sub(1);
        Duration::from_millis(u64::from(ticks) * TICK_MS) < span
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_holds_an_inode_until_it_has_forgotten_every_lookup() {
        let inodes = LookupCounts::new(Ino::ROOT);
        inodes.count_lookup(Ino(20));
        inodes.count_lookup(Ino(20));
        inodes.forget(Ino(20), 1);
        assert!(inodes.is_held(Ino(20)));
        inodes.forget(Ino(20), 1);
        assert!(!inodes.is_held(Ino(20)));
        assert!(inodes.is_held(Ino::ROOT));
    }

    #[test]
    fn the_kernel_holds_pages_only_of_inodes_it_holds() {
        let inodes = LookupCounts::new(Ino::ROOT);
        inodes.mark_pages_cached(Ino(20));
        assert!(!inodes.may_hold_pages(Ino(20)));
        inodes.count_lookup(Ino(20));
        assert!(!inodes.may_hold_pages(Ino(20)));
        inodes.mark_pages_cached(Ino(20));
        assert!(inodes.may_hold_pages(Ino(20)));
        inodes.forget(Ino(20), 1);
        assert!(!inodes.may_hold_pages(Ino(20)));
    }

    /// Lookups and FORGETs are counted exactly until the count saturates.
    #[test]
    fn a_saturated_count_is_forgotten_only_as_a_whole() {
        let mut state = InodeState::default();
        state.set_lookups(LOOKUPS_MAX - 1);
        state.lookups_and_flags |= PAGES;
        assert_eq!(state.forget(1), LOOKUPS_MAX - 2);
        for _ in 0..3 {
            state.count();
        }
        assert_eq!(state.forget(1), LOOKUPS_MAX);
        assert_eq!(state.lookups_and_flags & (PAGES | ENTRIES), PAGES);
        assert_eq!(state.forget(u64::from(LOOKUPS_MAX) + 1), 0);
    }

    #[test]
    fn an_invalidated_inode_is_cached_again_after_any_reply() {
        let inodes = LookupCounts::new(Ino::ROOT);
        assert!(inodes.may_be_cached(Ino::ROOT) && !inodes.may_be_cached(Ino(20)));
        inodes.count_lookup(Ino(20));
        let replies: [&dyn Fn(); 3] =
            [&|| inodes.count_lookup(Ino(20)), &|| inodes.mark_attributes_cached(Ino(20)), &|| {
                inodes.mark_pages_cached(Ino(20))
            }];
        for reply in replies {
            inodes.mark_invalidated(Ino(20), false);
            assert!(!inodes.may_be_cached(Ino(20)) && inodes.is_held(Ino(20)));
            reply();
            assert!(inodes.may_be_cached(Ino(20)));
        }
        inodes.mark_invalidated(Ino(20), false);
        assert!(inodes.may_be_cached(Ino(20)), "its pages were not invalidated");
        inodes.mark_invalidated(Ino(20), true);
        assert!(!inodes.may_be_cached(Ino(20)));
    }

    #[test]
    fn pages_count_as_dropped_unless_one_was_sent_during_the_invalidation() {
        let inodes = LookupCounts::new(Ino::ROOT);
        inodes.count_lookup(Ino(20));
        inodes.mark_invalidated(Ino(20), true);
        inodes.mark_pages_cached(Ino(20));
        inodes.mark_pages_dropped(Ino(20));
        assert!(inodes.may_hold_pages(Ino(20)));

        inodes.mark_invalidated(Ino(20), true);
        assert!(inodes.may_hold_pages(Ino(20)), "the invalidation is not complete");
        inodes.mark_pages_dropped(Ino(20));
        assert!(!inodes.may_hold_pages(Ino(20)));
    }

    #[test]
    fn the_entries_flag_is_taken_once() {
        let inodes = LookupCounts::new(Ino::ROOT);
        inodes.mark_entry_cached(Ino(20), b"nobody");
        assert!(!inodes.take_entries_flag(Ino(20)));
        inodes.count_lookup(Ino(20));
        inodes.mark_entry_cached(Ino(20), b"somebody");
        inodes.mark_entry_cached(Ino::ROOT, b"somebody");
        for directory in [Ino(20), Ino::ROOT] {
            assert!(inodes.take_entries_flag(directory));
            assert!(!inodes.take_entries_flag(directory));
        }
        assert_eq!(inodes.all(), [Ino::ROOT, Ino(20)]);
        assert!(!inodes.may_hold_pages(Ino(20)));
    }

    /// Holds for any position within a tick, and after the ticks have saturated.
    #[test]
    fn a_lookup_counts_as_recent_for_at_least_the_span() {
        let span = Duration::from_secs(1);
        let after = |answered: Duration, elapsed: Duration| {
            Ticks::of(answered).are_within(span, Ticks::of(answered + elapsed))
        };
        for ms in 0..200 {
            let answered = Duration::from_millis(ms);
            assert!(after(answered, Duration::ZERO));
            assert!(after(answered, span - Duration::from_nanos(1)));
            assert!(!after(answered, span + Duration::from_millis(2 * TICK_MS)));
        }
        let nine_years = Duration::from_secs(9 * 365 * 86_400);
        assert!(after(nine_years, span / 2));
    }
}
