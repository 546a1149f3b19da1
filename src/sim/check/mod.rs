//! The invariants that every simulated run must satisfy, under any faults.
//!
//! * All replicas have the same entry and state hash at each index.
//! * A proposal takes effect once, and is acknowledged only afterwards.
//! * Registers are linearizable. Appended lines and sequential names appear exactly once.
//! * No two clients have valid leases on conflicting locks, and fencing tokens increase.
//! * A session ends only after its lease, unless its own client closes it.
//! * A lock holder's write is applied before the next holder's grant, or never.
//! * An acknowledged write is visible under every read lease, and on every in-sync host.
//! * A session whose keep-alives reach the leader does not expire.
//! * No command exceeds the cluster's feature level, or that of a replica that applies it.
//!
//! `world/steps.rs` asserts the steps that lead to these, and `world/expiry.rs` that sessions end.

pub(crate) mod linearizability;
pub(crate) mod mutual_exclusion;
pub(crate) mod rounds;
pub(crate) mod voters;

use super::{MILLISECOND, SECOND, layout};
use crate::replica::Batch;
use crate::tree::{
    Change, Command, FIRST_LEVEL, Ino, Level, NewContents, Proposal, Publish, SessionId, Tree,
    Write, WriteCommand, WritePosition, Zxid, entry,
};
use linearizability::{Operation, find_violation};
use mutual_exclusion::{HeldLock, Lease, LockHolders};
use raft::eraftpb::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// A run is aborted after this many violations.
const VIOLATIONS_MAX: usize = 20;

/// A write to the file that the current release's path led to.
#[derive(Clone, Copy)]
pub(super) struct PathWrite {
    pub at: Zxid,
    /// What had the name: the file, or its directory.
    pub release: Ino,
    pub file: Ino,
}

/// Records the history of a run and collects invariant violations.
#[derive(Default)]
pub(super) struct Checker {
    violations: Vec<String>,
    /// Whether the run injects no faults, in which case no session may end.
    faultless: bool,
    must_succeed: bool,
    /// The term and data of each entry.
    entries: BTreeMap<Zxid, (u64, Vec<u8>)>,
    proposals: BTreeMap<Zxid, Proposal>,
    digests: BTreeMap<Zxid, u64>,
    /// The index at which each proposal took effect, by session and sequence number.
    effects: BTreeMap<(SessionId, u64), Zxid>,
    /// The index of each write, keyed by its data, which is unique within a run.
    written: BTreeMap<Vec<u8>, Zxid>,
    /// The index and file of each write acknowledged since the last visibility check.
    answered: Vec<(Zxid, Ino)>,
    /// The index of each file's last write that has returned.
    pub last_returned: BTreeMap<Ino, Zxid>,
    /// The last such write that has returned.
    pub last_path_write: Option<PathWrite>,
    registers: BTreeMap<usize, Vec<Operation>>,
    lines: BTreeSet<Vec<u8>>,
    sequential: BTreeSet<Vec<u8>>,
    pub locks: LockHolders,
    /// Each write made under a lock: the lock, and the data that identifies it in `written`.
    fenced_writes: Vec<(HeldLock, Vec<u8>)>,
    /// For each session: when the leader last received a keep-alive, and the longest gap so far.
    keep_alives: BTreeMap<SessionId, (u64, u64)>,
    ended: BTreeSet<SessionId>,
    /// The level of each command above the first feature level, by index.
    command_levels: BTreeMap<Zxid, Level>,
    /// Each increase of the cluster's feature level, by index.
    levels: BTreeMap<Zxid, Level>,
}

impl Checker {
    pub fn new(faultless: bool) -> Checker {
        Checker { faultless, ..Checker::default() }
    }

    pub fn violation(&mut self, now: u64, message: String) {
        let seconds = now as f64 / SECOND as f64;
        let is_repeated = self.violations.iter().any(|known| known.ends_with(&message));
        if !is_repeated {
            self.violations.push(format!("{seconds:.6}s: {message}"));
        }
    }

    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    pub fn should_abort(&self) -> bool {
        self.violations.len() >= VIOLATIONS_MAX
    }

    /// Returns the number of distinct entries committed.
    pub fn entries(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Returns the last entry that any host has committed.
    pub fn last_committed(&self) -> Zxid {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub fn renew_lease(&mut self, now: u64, host: usize, lease: Lease) {
        if let Some(violation) = self.locks.renew(now, host, lease) {
            self.violation(now, violation);
        }
        self.check_lease_has_ended(now, lease.session);
    }

    fn check_lease_has_ended(&mut self, now: u64, session: SessionId) {
        if self.ended.contains(&session)
            && let Some(host) = self.locks.lessee(now, session)
        {
            self.locks.end_lease(now, host);
            self.violation(
                now,
                format!("h{host} has a valid lease on the ended session {session}"),
            );
        }
    }

    /// Treats every later failure as a violation. Rejections by the tree are still allowed.
    pub fn must_succeed(&mut self) {
        self.must_succeed = true;
    }

    pub fn failed(&mut self, now: u64, message: String) {
        if self.must_succeed {
            self.violation(now, format!("an operation failed in a healthy cluster: {message}"));
        }
    }

    /// Checks the entries that a host is about to apply against those of other hosts.
    pub fn committed(&mut self, now: u64, host: usize, entries: &[Entry]) {
        for entry in entries {
            let bytes = entry.data.to_vec();
            if let Some(known) = self.entries.get(&entry.index) {
                if *known != (entry.term, bytes) {
                    let message = format!("h{host} applies a different entry at {}", entry.index);
                    self.violation(now, message);
                }
                continue;
            }
            if let Ok((_, proposal)) = entry::decode(&bytes, Level::MAX) {
                if proposal.command.level() > FIRST_LEVEL {
                    self.command_levels.insert(entry.index, proposal.command.level());
                }
                self.proposals.insert(entry.index, proposal);
            }
            self.entries.insert(entry.index, (entry.term, bytes));
        }
    }

    /// Checks a batch that a host has applied. Returns how many sessions it ended that no host had
    /// seen end.
    pub fn applied(
        &mut self,
        now: u64,
        host: usize,
        zxid: Zxid,
        digest: u64,
        batch: &Batch,
    ) -> u64 {
        self.compare_digest(now, host, zxid, digest);
        let mut ended = 0;
        for applied in batch.applied.iter().filter(|applied| !applied.changes.is_empty()) {
            self.took_effect(now, applied.zxid);
            for change in &applied.changes {
                match change {
                    Change::SessionOpened { session } => {
                        self.keep_alives.entry(*session).or_insert((now, 0));
                    }
                    Change::SessionEnded { session } if self.ended.insert(*session) => {
                        ended += 1;
                        self.session_ended(now, applied.zxid, *session);
                    }
                    Change::Level { level } => self.level_raised(now, applied.zxid, *level),
                    _ => {}
                }
            }
        }
        ended
    }

    fn level_raised(&mut self, now: u64, zxid: Zxid, level: Level) {
        let before = self.level_before(zxid);
        if level <= before || *self.levels.entry(zxid).or_insert(level) != level {
            self.violation(now, format!("the level rises from {before} to {level} at {zxid}"));
        }
    }

    fn level_before(&self, zxid: Zxid) -> Level {
        self.levels.range(..zxid).next_back().map_or(FIRST_LEVEL, |(_, level)| *level)
    }

    pub fn highest_level(&self) -> Level {
        self.level_before(Zxid::MAX)
    }

    pub fn raised(&self) -> u64 {
        self.levels.len() as u64
    }

    /// Checks that a host that supports `max_level` has applied no newer command up to `zxid`.
    pub fn check_supported(&mut self, now: u64, host: usize, max_level: Level, zxid: Zxid) {
        if let Some((at, level)) =
            self.command_levels.range(..=zxid).find(|(_, level)| **level > max_level)
        {
            let message = format!(
                "h{host} supports level {max_level} but applied a level {level} command at {at}"
            );
            self.violation(now, message);
        }
    }

    /// Checks that no command exceeded the cluster's feature level at its index.
    fn check_command_levels(&mut self, now: u64) {
        for (at, level) in std::mem::take(&mut self.command_levels) {
            let allowed = self.level_before(at);
            if level > allowed {
                let message =
                    format!("entry {at} needs level {level}, but the cluster had {allowed}");
                self.violation(now, message);
            }
        }
    }

    pub fn compare_digest(&mut self, now: u64, host: usize, zxid: Zxid, digest: u64) {
        let known = *self.digests.entry(zxid).or_insert(digest);
        if known != digest {
            self.violation(now, format!("h{host} has a different digest at {zxid}"));
        }
    }

    fn took_effect(&mut self, now: u64, zxid: Zxid) {
        let Some(proposal) = self.proposals.get(&zxid) else { return };
        if proposal.session != SessionId::NONE {
            let key = (proposal.session, proposal.sequence);
            let first = *self.effects.entry(key).or_insert(zxid);
            if first != zxid {
                let message = format!("the proposal of {first} takes effect again at {zxid}");
                return self.violation(now, message);
            }
        }
        if let Some(write) = as_write(&proposal.command) {
            self.written.insert(write.data.into(), zxid);
        }
    }

    /// Records that the leader received a keep-alive for `session`.
    pub fn record_keep_alive(&mut self, now: u64, session: SessionId) {
        if let Some((last, silence)) = self.keep_alives.get_mut(&session) {
            *silence = (*silence).max(now - *last);
            *last = now;
        }
    }

    /// Checks that a session expired only after a gap of nearly the timeout. The margin allows for
    /// message delays and clock drift.
    fn session_ended(&mut self, now: u64, zxid: Zxid, session: SessionId) {
        if self.faultless {
            self.violation(now, format!("session {session} ended without faults"));
        }
        let expired = self
            .proposals
            .get(&zxid)
            .is_some_and(|proposal| matches!(proposal.command, Command::ExpireSessions { .. }));
        let (last, silence) = self.keep_alives.get(&session).copied().unwrap_or_default();
        if expired && silence.max(now - last) < self.timeout_of(session) * 4 / 5 {
            self.violation(now, format!("session {session} expired despite keep-alives"));
        }
        self.check_lease_has_ended(now, session);
    }

    fn timeout_of(&self, session: SessionId) -> u64 {
        match self.proposals[&session.0].command {
            Command::OpenSession { timeout_ms, .. } => u64::from(timeout_ms) * MILLISECOND,
            _ => unreachable!("a session's id is the index of its opening"),
        }
    }

    /// Checks a write that was acknowledged on a host whose tree is at index `seen`. Returns the
    /// write's index, or `None` if it never took effect.
    pub fn acknowledged(&mut self, now: u64, bytes: &[u8], seen: Zxid) -> Option<Zxid> {
        let at = self.written.get(bytes).copied();
        if at.is_none_or(|at| at > seen) {
            let line = String::from_utf8_lossy(bytes).into_owned();
            self.violation(now, format!("acknowledged before it took effect: {line}"));
        }
        if let Some(at) = at
            && let Some(write) = self.proposals.get(&at).and_then(|of| as_write(&of.command))
        {
            self.answered.push((at, write.ino));
            let last = self.last_returned.entry(write.ino).or_default();
            *last = at.max(*last);
        }
        at
    }

    pub fn take_answered(&mut self) -> Vec<(Zxid, Ino)> {
        std::mem::take(&mut self.answered)
    }

    /// Records that `bytes` are being written under `lock`.
    pub fn record_fenced_write(&mut self, lock: HeldLock, bytes: Vec<u8>) {
        self.fenced_writes.push((lock, bytes));
    }

    /// Checks that no holder's write was applied after the next holder's grant.
    fn check_fenced_writes(&mut self, now: u64) {
        for (lock, bytes) in std::mem::take(&mut self.fenced_writes) {
            let Some(at) = self.written.get(&bytes).copied() else { continue };
            if let Some(next) = self.locks.superseded_by(&lock, at) {
                let message = format!("the write at {at} under {lock:?} lands after {next:?}");
                self.violation(now, message);
            }
        }
    }

    pub fn register(&mut self, register: usize, operation: Operation) {
        self.registers.entry(register).or_default().push(operation);
    }

    /// Returns whether `bytes` are the data of the write at index `at`.
    pub fn is_value_of(&self, bytes: &[u8], at: Zxid) -> bool {
        self.written.get(bytes) == Some(&at)
    }

    /// Records an acknowledged append.
    pub fn appended(&mut self, line: Vec<u8>) {
        self.lines.insert(line);
    }

    /// Records a name assigned by a sequential directory, and checks that it is unique.
    pub fn numbered(&mut self, now: u64, name: Vec<u8>) {
        if !self.sequential.insert(name.clone()) {
            let name = String::from_utf8_lossy(&name).into_owned();
            self.violation(now, format!("the sequential name {name} was given twice"));
        }
    }

    /// Runs the final checks: the tree is consistent and contains every acknowledged change once.
    pub fn final_check(&mut self, now: u64, tree: &Tree) {
        if let Err(problem) = tree.check() {
            self.violation(now, format!("the tree is inconsistent: {problem}"));
        }
        if tree.has_work() {
            self.violation(now, "deferred session cleanup has not finished".to_string());
        }
        self.check_fenced_writes(now);
        self.check_command_levels(now);
        for (register, operations) in std::mem::take(&mut self.registers) {
            if let Some((earlier, later)) = find_violation(&operations) {
                let message = format!("register {register}: {later:?} contradicts {earlier:?}");
                self.violation(now, message);
            }
        }
        let log = layout::file(tree, layout::LOG);
        let mut lines = BTreeSet::new();
        for line in log.split_inclusive(|byte| *byte == b'\n') {
            if !lines.insert(line.to_vec()) || !self.written.contains_key(line) {
                let line = String::from_utf8_lossy(line).into_owned();
                self.violation(now, format!("duplicate or unknown line in the log file: {line}"));
            }
        }
        if !self.lines.is_subset(&lines) {
            let lost: Vec<_> = self.lines.difference(&lines).collect();
            self.violation(now, format!("{} acknowledged lines are lost: {lost:?}", lost.len()));
        }
        let names: BTreeSet<Vec<u8>> =
            layout::names(tree, layout::SEQUENTIAL).into_iter().collect();
        if !self.sequential.is_subset(&names) {
            self.violation(now, "an acknowledged sequential name is lost".to_string());
        }
        let moved = layout::MOVE.iter().map(|directory| layout::names(tree, directory).len());
        let moved: usize = moved.sum();
        if moved != layout::MOVED_FILES {
            self.violation(now, format!("{moved} of {} moved files", layout::MOVED_FILES));
        }
        for view in tree.locks() {
            if tree.session(view.session).is_none() {
                self.violation(now, format!("a lock of an ended session: {view:?}"));
            }
        }
        for (name, owner) in layout::owners(tree, layout::EPHEMERAL) {
            if tree.session(owner).is_none() {
                let name = String::from_utf8_lossy(&name).into_owned();
                self.violation(now, format!("{name} outlives its session {owner}"));
            }
        }
    }
}

/// Returns the write that a command makes, in place or by publishing a draft.
fn as_write(command: &Command) -> Option<Write> {
    match command {
        Command::Write(write) => Some(write.clone()),
        Command::Writer(payload) => match payload.decode().ok()? {
            WriteCommand::Publish(Publish { ino, contents: NewContents::Whole(new), .. }) => {
                let data = new.to_content()?.read(0, new.size).into();
                Some(Write { ino, place: WritePosition::Replace(0), data, clear_set_id: false })
            }
            _ => None,
        },
        _ => None,
    }
}
