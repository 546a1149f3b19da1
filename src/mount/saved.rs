//! The state that a daemon hands to its successor, and its encoding.
//!
//! The encoding is the [`VERSION`] and the CRC-32 of the rest, both little-endian, and then a
//! [`SavedMount`] in bincode. Each part defines its own share. A change to any of those types needs
//! a new version, and a decoder for that of the last release. Bytes after the end are ignored, so a
//! part can be [`Appended`] without one.
//!
//! The functions that save take their structures apart without `..`. A new field then does not
//! compile until it is saved, or left out for a stated reason.

use crate::cluster::kept_session::KeptSession;
use crate::mount::backup::snapshots::SavedSnapshotInodes;
use crate::mount::commands::SavedCommand;
use crate::mount::drafts::deferred_unlinks::SavedUnlinks;
use crate::mount::drafts::saved::{DraftDetails, Successors};
use crate::mount::drafts::scratch::SavedScratchFiles;
use crate::mount::drafts::{Progress, versions};
use crate::mount::ephemeral::saved::SavedEphemerals;
use crate::mount::handles::HandleKind;
use crate::mount::handles::emptying::SavedEmptyVersions;
use crate::mount::handles::saved::{HandleDetails, SavedHandles, SpillRights};
use crate::mount::history::views::SavedView;
use crate::mount::holdings::{HoldingsFile, LockKind, Record};
use crate::mount::invalidate::catch_up::SavedCache;
use crate::mount::kernel::SavedKernelState;
use crate::mount::locks::saved::SavedLocks;
use crate::mount::pending::request_timeout::TimeLeft;
use crate::mount::pending::waiters::{Wait, WaiterInfo};
use crate::mount::tickets::saved::SavedTickets;
use crate::mount::{Mount, MountCore};
use crate::procfs::processes::process_of;
use crate::tree::{LockOwner, Tree, Zxid};
use bincode::config::standard;
use bincode::de::{BorrowDecoder, Decoder};
use bincode::error::DecodeError;
use bincode::{BorrowDecode, Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const VERSION: u32 = 1;

/// Everything that a mount hands over, apart from its journals.
#[derive(Encode, Decode)]
pub(super) struct SavedMount {
    pub session: Option<KeptSession>,
    pub cache: SavedCache,
    pub snapshot_inodes: SavedSnapshotInodes,
    pub past_views: Vec<SavedView>,
    pub files: SavedFiles,
}

/// The open files and what belongs to them. Once requests have failed, only the holdings say
/// what is still open and locked.
#[derive(Encode, Decode)]
pub(super) struct SavedFiles {
    handles: SavedHandles,
    kernel: SavedKernelState,
    locks: SavedLocks,
    tickets: SavedTickets,
    ephemerals: SavedEphemerals,
    commands: Vec<SavedCommand>,
    drafts: Vec<Progress>,
    versions: versions::Table,
    spill_rights: SpillRights,
    successors: Successors,
    handle_details: HandleDetails,
    draft_details: DraftDetails,
    scratch_files: SavedScratchFiles,
    unlinks: SavedUnlinks,
    empty_versions: Appended<SavedEmptyVersions>,
}

/// A last part, which the previous release neither writes nor reads.
#[derive(Encode)]
struct Appended<T>(T);

impl<C, T: Decode<C> + Default> Decode<C> for Appended<T> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        match T::decode(decoder) {
            // The checksum has shown that nothing was cut off.
            Err(DecodeError::UnexpectedEnd { .. }) => Ok(Appended(T::default())),
            decoded => decoded.map(Appended),
        }
    }
}

impl<'de, C, T: Decode<C> + Default> BorrowDecode<'de, C> for Appended<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

/// The cause of an error if the previous daemon is too old for its mount to be taken over.
#[derive(Debug, thiserror::Error)]
#[error("the previous daemon is too old")]
pub(super) struct TooOld;

impl TooOld {
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<TooOld>())
    }
}

/// What the keeper needs to answer requests as the successor would.
#[derive(Default, Encode, Decode)]
pub(super) struct Closes {
    /// The handles whose close succeeds.
    pub valid: BTreeSet<u64>,
    /// Whether the session will be resumed. If not, jobs are told at once that their locks are
    /// lost.
    pub keeps_jobs: bool,
    /// Of the waits that the daemon has returned to the kernel.
    pub time_left: TimeLeft,
    /// The drafts, and the tickets that end if their last close is by an exit.
    judged: BTreeSet<u64>,
    /// The processes that have deferred a truncation, by handle.
    truncators: BTreeMap<u64, Option<u32>>,
    lock_owners: BTreeSet<LockOwner>,
}

impl Closes {
    /// Returns what the holdings say, in place of a daemon.
    pub fn after_crash(holdings: &HoldingsFile) -> Closes {
        let keeps_jobs = holdings.header().session.is_some();
        let mut closes = Closes { keeps_jobs, ..Closes::default() };

        for lock in holdings.records().into_iter().filter_map(Record::lock) {
            if let LockKind::Range(owner) = lock.kind {
                closes.lock_owners.insert(owner);
            }
        }
        closes
    }

    /// Returns whether a close may unlock or change a file, so that only a daemon can answer.
    pub fn has_effect(&self, fh: u64, owner: LockOwner, thread: u32) -> bool {
        self.lock_owners.contains(&owner)
            || self.judged.contains(&fh)
            || self.truncators.get(&fh).is_some_and(|opener| *opener == process_of(thread))
    }
}

impl SavedMount {
    pub fn encode(&self) -> Vec<u8> {
        let body = bincode::encode_to_vec(self, standard()).expect("encoding to memory succeeds");
        [&VERSION.to_le_bytes(), &crc32fast::hash(&body).to_le_bytes(), &body[..]].concat()
    }

    /// Fails with [`TooOld`] if the state is intact, but lacks its last parts.
    pub fn decode(bytes: &[u8]) -> io::Result<SavedMount> {
        let unusable = |why: &str| io::Error::other(format!("the previous daemon's state {why}"));
        let (version, rest) = bytes.split_first_chunk().ok_or_else(|| unusable("was not saved"))?;
        let version = u32::from_le_bytes(*version);
        if version != VERSION {
            return Err(unusable(&format!(
                "has format {version}, and this keepfs reads {VERSION}"
            )));
        }

        let (_, body) = rest
            .split_first_chunk()
            .filter(|(checksum, body)| u32::from_le_bytes(**checksum) == crc32fast::hash(body))
            .ok_or_else(|| unusable("is damaged"))?;

        match bincode::decode_from_slice(body, standard()) {
            Ok((saved, _)) => Ok(saved),
            Err(DecodeError::UnexpectedEnd { .. }) => Err(io::Error::other(TooOld)),
            Err(_) => Err(unusable("is damaged")),
        }
    }
}

impl Mount {
    /// Saves a mount whose only unanswered requests are `waiters`. All changes of `tree` must have
    /// been processed.
    pub(super) fn save(
        &self,
        session: Option<KeptSession>,
        tree: &Tree,
        waiters: &[WaiterInfo],
    ) -> SavedMount {
        #[rustfmt::skip]
        let Mount {
            core, locks, tickets, ephemerals, snapshots, past_views,
            // The successor raises the events by comparing the saved cache with its tree.
            inotify: _,
            // Their requests fail (K4), and the spool is on the disk.
            streams: _, spool: _, backup_controls: _, history_requests: _,
            // The successor has its own.
            listings: _, exit_watch: _, parking: _,
        } = self;
        #[rustfmt::skip]
        let MountCore {
            handles, commands, drafts, scratch_files, versions, deferred_unlinks, cache,
            // The successor finds what these have left undone in the tree and the holdings.
            orphans: _, close_reports: _, lock_hazards: _, abandoned: _, cleanup: _,
            // Their requests have ended, or are among the `waiters`.
            invalidation: _, read_lease: _, pending: _,
            // The successor has its own.
            cluster: _, view: _, mountpoint: _, channel: _, threads: _, hooks: _, oversized: _,
        } = &**core;

        let mut commands = commands.save();
        for handle in handles.all() {
            commands.extend(handle.command.as_ref().map(|opener| opener.save(handle.fh)));
        }

        let progress = drafts.all().iter().map(|it| it.progress.lock().clone()).collect();
        let draft_details = drafts.save_details();
        let scratch_files = scratch_files.save();
        let unlinks = deferred_unlinks.save();
        let mut handle_details = HandleDetails::default();

        SavedMount {
            session,
            cache: SavedCache::of(self, tree),
            snapshot_inodes: snapshots.inodes.save(),
            past_views: past_views.save(),
            files: SavedFiles {
                handles: handles.save(tree, &mut handle_details),
                kernel: cache.save(),
                locks: locks.save(tree),
                tickets: tickets.save(waiters),
                ephemerals: ephemerals.save(),
                commands,
                drafts: progress,
                versions: versions.save(),
                spill_rights: handles.save_spill_rights(),
                successors: drafts.save_successors(),
                handle_details,
                draft_details,
                scratch_files,
                unlinks,
                empty_versions: Appended(handles.save_empty_versions()),
            },
        }
    }

    pub(super) fn closes(&self, waiters: &[WaiterInfo]) -> Closes {
        let handles = &self.core.handles;
        let session = self.core.last_session();

        let mut closes =
            Closes { keeps_jobs: true, lock_owners: self.locks.owners(), ..Closes::default() };
        for handle in handles.all() {
            let is_ticket = matches!(handle.kind, HandleKind::Ticket);
            let is_draft = self.core.drafts.get(handle.ino, handle.fh).is_some();
            if is_draft || is_ticket && self.tickets.ends_with_closer(handle.ino).is_some() {
                closes.judged.insert(handle.fh);
            }
            if handles.is_truncation_deferred_for(&handle) {
                closes.truncators.insert(handle.fh, process_of(handle.opener));
            }
            if is_ticket
                || matches!(handle.kind, HandleKind::File) && !handle.lost_truncation(session)
            {
                closes.valid.insert(handle.fh);
            }
        }

        closes.time_left = self.core.pending.deadlines.inherited();
        for waiter in waiters.iter().filter(|it| !matches!(it.id.0, Wait::Reopen(_))) {
            closes.time_left.add(waiter.thread, waiter.deadline);
        }
        closes
    }

    /// Restores the open files, before the first request and after subscribing to changes.
    pub(super) fn restore_files(&self, files: SavedFiles) {
        let commands = self.core.commands.restore(files.commands);

        self.core.handles.restore(
            files.handles,
            commands,
            files.spill_rights,
            files.handle_details,
        );
        self.core.handles.restore_empty_versions(files.empty_versions.0);
        self.core.handles.recover_failed_writes();
        self.core.cache.restore(files.kernel);
        self.core.restore_drafts(files.drafts);
        self.core.drafts.restore_successors(&files.successors);
        self.core.drafts.restore_details(files.draft_details);
        self.core.scratch_files.restore(files.scratch_files);
        self.core.deferred_unlinks.restore(files.unlinks);
        self.core.restore_versions(files.versions);
        self.locks.restore(files.locks);
        self.tickets.restore(files.tickets);
        self.ephemerals.restore(files.ephemerals);
    }

    /// Restores the writers and locks that are left after the keeper has failed requests. They were
    /// saved with the tree at `saved_at`.
    pub(super) fn restore_remaining_files(&self, files: SavedFiles, saved_at: Zxid) {
        let handles = &self.core.handles;
        // Read them first: restoring a handle can record it again.
        let records = handles.holdings().all().into_iter();
        let open = BTreeSet::from_iter(records.filter_map(Record::file).map(|file| file.fh));

        let commands = self.core.commands.restore(files.commands);
        handles.restore(
            files.handles.writers(),
            commands,
            files.spill_rights,
            files.handle_details,
        );
        handles.restore_empty_versions(files.empty_versions.0);
        handles.recover_failed_writes();
        self.core.cache.restore(files.kernel);

        // The deferred unlinks are dropped: their files stay, because no new one has followed.
        self.core.drafts.restore_details(files.draft_details);
        self.core.scratch_files.restore(files.scratch_files);

        // Nobody has seen whether their writers were killed meanwhile.
        self.core.restore_drafts(files.drafts);
        for draft in self.core.drafts.all() {
            self.core.lose(&draft, fuser::Errno::EIO, "the daemon was stopped for too long");
        }

        for handle in handles.all().into_iter().filter(|handle| !open.contains(&handle.fh)) {
            self.core.remove_handle(handle.fh);
            // Its close has failed, so another writer must not apply its truncation.
            if handle.truncates() && handles.truncators(handle.ino).is_empty() {
                handles.take_truncation(handle.ino, None);
            }
        }

        self.tickets.restore_queues(files.tickets);
        self.recover_locks();
        // An older tree will yet report each break.
        let is_caught_up = self.core.cluster.tree().zxid() >= saved_at;
        if is_caught_up {
            self.locks.fence_broken(&files.locks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! golden {
        ($name:literal) => {
            include_bytes!(concat!("../../tests/golden/", $name)).as_slice()
        };
    }

    /// What 0.1.9 has saved at the first stop of these scenarios in `tests/system/restarts`.
    const GOLDEN: [&[u8]; 3] = [
        golden!("handover-0.1.9/draft_upgrade"),
        golden!("handover-0.1.9/files"),
        golden!("handover-0.1.9/locks"),
    ];

    #[test]
    fn format_1_is_unchanged() {
        // A hash map is written in any order, which also changes the checksum.
        let sorted_body = |state: &[u8]| {
            let mut body = state[2 * size_of::<u32>()..].to_vec();
            body.sort_unstable();
            body
        };

        for state in GOLDEN {
            let encoded = SavedMount::decode(state).unwrap().encode();
            let without_appended = encoded.strip_suffix(&[0]).unwrap();
            assert_eq!(sorted_body(without_appended), sorted_body(state));
        }
    }

    #[test]
    fn an_intact_state_without_its_last_parts_is_too_old() {
        for state in [golden!("handover1/files"), golden!("handover1/locks")] {
            assert!(SavedMount::decode(state).is_err_and(|error| TooOld::is_cause_of(&error)));
        }
    }

    #[test]
    fn a_state_that_was_cut_short_is_unusable_but_not_too_old() {
        let state = GOLDEN[2];

        for length in 0..state.len() {
            let decoded = SavedMount::decode(&state[..length]);
            assert!(decoded.is_err_and(|error| !TooOld::is_cause_of(&error)), "{length} bytes");
        }
    }
}
