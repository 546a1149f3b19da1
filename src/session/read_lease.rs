//! Decides when a mount's reads are current, when it renews its lease, and when it is offline.
//!
//! It reads no clock. Times are nanoseconds of `CLOCK_BOOTTIME`, which includes a suspend.
//!
//! A read lease is a barrier, and lasts 400 ms from its start. Any barrier that starts after a
//! commit includes it, so no writer needs to wait for longer. A mount renews only while it is read.
//! If its last barrier was slower than a lease, it asks for none, and each request waits for a
//! barrier of its own.
//!
//! The root's attributes cannot wait, because `.keepfs` lies behind them. If a barrier is late, the
//! mount drops the root's cached listing instead.

use super::deadlines::TIMEOUTS_MAX;
use super::{Failure, READ_LEASE};

const MILLISECOND: u64 = 1_000_000;
/// The part of a lease that its holder uses. The rest allows for clocks of different speeds.
const USABLE_READ_LEASE: u64 = READ_LEASE / 20 * 19;
/// The interval between two calls of [`LeaseState::tick`].
pub(crate) const TICK: u64 = 100 * MILLISECOND;
/// A longer gap between ticks is a pause of this process, in which it has not tried the cluster.
const PAUSE_MIN: u64 = 5 * TICK;
/// The age at which a lease that is in use is renewed.
const RENEW_AFTER: u64 = READ_LEASE / 2;
/// How long the root's attributes wait for a barrier, once in each outage.
const ROOT_PATIENCE: u64 = 50 * MILLISECOND;

/// A host is behind once it has needed this long to become current.
pub(crate) const BEHIND_AFTER: u64 = 10_000 * MILLISECOND;
/// A download is long after this time. Gaps of up to [`BEHIND_AFTER`] belong to it.
const LONG_DOWNLOAD: u64 = 2000 * MILLISECOND;

/// What must be current before a request is answered.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scope {
    /// The tree only. The request may hold a lock that an invalidation waits for.
    Tree,
    /// Also the kernel's pages and listings.
    Cache,
    /// The same, but only if the cluster answers promptly. The ways to `.keepfs` and of `df` lead
    /// through the root's attributes.
    Root,
}

/// The reason why a request need not wait.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Admission {
    Current,
    Unconfirmed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Barrier {
    pub started: u64,
    pub is_lease: bool,
}

#[derive(Default)]
pub(crate) struct LeaseState {
    offline_after: u64,
    valid_until: u64,
    revoked_at: u64,
    /// The time of the last read.
    pub used_at: u64,
    /// The starts of the last barriers that were sent, applied and invalidated.
    sent: u64,
    applied: u64,
    visible: u64,
    is_in_flight: bool,
    /// Whether the last barrier took longer than a lease. Writers would wait for the next in vain.
    is_slow: bool,
    retry_at: u64,
    /// Since when this mount has tried to complete a barrier.
    trying_since: Option<u64>,
    /// When the host last got more of the changes that a barrier waits behind.
    downloaded_at: u64,
    downloading_since: u64,
    ticked_at: u64,
    pub is_offline: bool,
    /// Set after [`BEHIND_AFTER`] of trying, and until a barrier takes less than that.
    pub is_behind: bool,
}

impl LeaseState {
    pub fn new(offline_after: u64, now: u64) -> LeaseState {
        let trying_since = Some(now);
        LeaseState { offline_after, trying_since, ticked_at: now, ..LeaseState::default() }
    }

    /// Returns for how much longer writers wait for this mount.
    pub fn left(&self, now: u64) -> u64 {
        self.valid_until.saturating_sub(now)
    }

    pub fn is_ready(&self) -> bool {
        self.visible > 0 || self.is_offline
    }

    /// Returns whether ticks do nothing until the next barrier starts or the quorum is lost.
    pub fn is_idle(&self, now: u64) -> bool {
        self.trying_since.is_none() && now >= self.valid_until.max(self.used_at + READ_LEASE)
    }

    pub fn has_tried_for(&self, time: u64, now: u64) -> bool {
        self.trying_since.is_some_and(|since| now >= since + time)
    }

    /// Returns `None` if a request that arrived at `since` must wait.
    pub fn admit(&self, scope: Scope, since: u64, now: u64) -> Option<Admission> {
        let confirmed = if scope == Scope::Tree { self.applied } else { self.visible };
        if since < confirmed || self.left(now) > 0 {
            return Some(Admission::Current);
        }

        let is_overdue = scope == Scope::Root && self.has_tried_for(ROOT_PATIENCE, now);
        (self.is_offline || is_overdue).then_some(Admission::Unconfirmed)
    }

    /// Returns the barrier to start, if one is due. `newest` is the last waiting request's arrival.
    pub fn next_barrier(&mut self, newest: Option<u64>, now: u64) -> Option<Barrier> {
        let is_used = now < self.used_at + READ_LEASE;
        let is_settled = self.visible == self.applied;
        let is_needed = newest.is_some_and(|since| since >= self.applied);
        let is_wanted = is_used || self.trying_since.is_some();
        let is_due = is_needed || is_wanted && is_settled && now >= self.sent + RENEW_AFTER;
        if !is_due || self.is_in_flight || now < self.retry_at {
            return None;
        }

        self.sent = now;
        self.is_in_flight = true;
        self.trying_since.get_or_insert(now);
        Some(Barrier { started: now, is_lease: is_used && is_settled && !self.is_slow })
    }

    pub fn on_applied(&mut self, barrier: Barrier) {
        assert_eq!(barrier.started, self.sent, "one barrier is in flight at a time");
        self.is_in_flight = false;
        self.applied = barrier.started;
    }

    pub fn on_visible(&mut self, Barrier { started, is_lease }: Barrier, now: u64) {
        assert!(started <= self.applied, "a barrier is applied before it is visible");
        self.visible = self.visible.max(started);
        self.is_slow = now >= started + USABLE_READ_LEASE;
        self.is_behind &= now >= started + BEHIND_AFTER;
        self.trying_since = (self.sent > self.visible || self.is_behind).then_some(now);
        self.is_offline = false;

        if is_lease && started > self.revoked_at {
            self.valid_until = self.valid_until.max(started + USABLE_READ_LEASE);
        }
    }

    pub fn on_failure(&mut self, failure: Failure, now: u64) {
        self.is_in_flight = false;
        self.is_slow = true;
        self.retry_at = now + TICK;

        // A client fails a barrier after `op_timeout`, which may have begun before the mount did.
        self.is_offline |= self.visible == 0 || failure == Failure::Stopping;
    }

    /// Returns `true` if the download has become long while the mount was idle. The mount then
    /// starts a barrier, to learn whether a read would wait.
    pub fn on_download(&mut self, now: u64) -> bool {
        if now >= std::mem::replace(&mut self.downloaded_at, now) + BEHIND_AFTER {
            self.downloading_since = now;
        }

        let starts = now >= self.downloading_since + LONG_DOWNLOAD && self.trying_since.is_none();
        self.trying_since = self.trying_since.or(starts.then_some(now));
        starts
    }

    pub fn revoke(&mut self, now: u64) {
        self.valid_until = 0;
        self.revoked_at = now;
    }

    /// An idle mount sends no barriers, and so relies on its host to notice an outage.
    pub fn tick(&mut self, has_quorum: bool, now: u64) {
        let gap = now - std::mem::replace(&mut self.ticked_at, now);
        if gap >= PAUSE_MIN {
            self.trying_since = self.trying_since.map(|since| now.min(since + gap - TICK));
        }

        if !has_quorum {
            self.trying_since.get_or_insert(now);
        }

        let is_downloading = now < self.downloaded_at + self.offline_after;
        let factor = if is_downloading { TIMEOUTS_MAX } else { 1 };
        self.is_offline |= self.has_tried_for(factor * self.offline_after, now);
        self.is_behind |= self.has_tried_for(BEHIND_AFTER, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1000 * MILLISECOND;
    const TIMEOUT: u64 = 10_000 * MILLISECOND;

    /// Returns the barrier of a read that has arrived just before `now`.
    fn read(state: &mut LeaseState, now: u64) -> Barrier {
        state.used_at = now - 1;
        state.next_barrier(Some(now - 1), now).unwrap()
    }

    fn complete(state: &mut LeaseState, barrier: Barrier, now: u64) {
        state.on_applied(barrier);
        state.on_visible(barrier, now);
    }

    fn leased() -> LeaseState {
        let mut state = LeaseState::new(TIMEOUT, START);
        let barrier = read(&mut state, START);
        complete(&mut state, barrier, START + TICK);
        state
    }

    #[test]
    fn a_mount_is_idle_once_its_lease_has_run_out_and_until_the_quorum_is_lost() {
        let mut state = LeaseState::new(TIMEOUT, START);
        let barrier = read(&mut state, START + 1);
        complete(&mut state, barrier, START + 2);
        assert!(!state.is_idle(START + READ_LEASE - 1) && state.is_idle(START + READ_LEASE));

        state.tick(false, START + READ_LEASE);
        assert!(!state.is_idle(START + READ_LEASE));
    }

    #[test]
    fn a_lease_counts_from_the_start_of_its_barrier_and_lapses_when_idle() {
        let mut state = leased();
        let end = START + USABLE_READ_LEASE;

        assert_eq!(state.admit(Scope::Cache, end - 1, end - 1), Some(Admission::Current));
        assert_eq!(state.admit(Scope::Cache, end, end), None);
        assert_eq!(state.next_barrier(None, START + READ_LEASE), None);
    }

    #[test]
    fn a_slow_barrier_admits_only_earlier_reads_and_the_next_makes_no_writer_wait() {
        let mut state = leased();
        let barrier = read(&mut state, 2 * START);
        let now = 3 * START;

        state.on_applied(barrier);
        assert_eq!(state.admit(Scope::Tree, barrier.started - 1, now), Some(Admission::Current));
        assert_eq!(state.admit(Scope::Cache, barrier.started - 1, now), None);

        state.on_visible(barrier, now);
        assert_eq!(state.admit(Scope::Tree, barrier.started + 1, now), None);
        assert!(barrier.is_lease && !read(&mut state, now).is_lease);
    }

    #[test]
    fn a_mount_that_nobody_reads_is_behind_from_a_late_barrier_to_a_timely_one() {
        let mut state = leased();
        let mut now = 10 * START;
        // Downloads for a time, and returns the barrier that has started.
        let mut download = |state: &mut LeaseState, time| {
            let mut barrier = None;
            for _ in 0..time / TICK {
                now += TICK;
                state.on_download(now);
                state.tick(true, now);
                barrier = barrier.or(state.next_barrier(None, now));
            }
            (barrier, now)
        };
        assert_eq!(download(&mut state, LONG_DOWNLOAD).0, None);

        // The time that a barrier takes, and whether the mount is behind before and after its end.
        for (time, before, after) in [
            (BEHIND_AFTER - TICK, false, false),
            (2 * BEHIND_AFTER, true, true),
            (BEHIND_AFTER / 2, true, false),
        ] {
            let (barrier, now) = download(&mut state, time);
            assert_eq!((state.is_behind, state.is_offline), (before, false));
            complete(&mut state, barrier.unwrap(), now);
            assert_eq!(state.is_behind, after);
        }
    }

    #[test]
    fn a_revocation_also_voids_the_barrier_in_flight() {
        let mut state = leased();
        let barrier = read(&mut state, START + RENEW_AFTER);

        state.revoke(barrier.started + 1);
        complete(&mut state, barrier, barrier.started + 2);
        assert_eq!(state.left(barrier.started + 2), 0);
    }

    #[test]
    fn a_pause_of_the_daemon_does_not_count_toward_being_offline() {
        let mut state = leased();
        read(&mut state, START + RENEW_AFTER);
        let resumed = 5 * TIMEOUT;
        state.on_failure(Failure::NoQuorum, resumed);

        let offline_at = (resumed..resumed + 2 * TIMEOUT).step_by(TICK as usize).find(|now| {
            state.tick(true, *now);
            state.admit(Scope::Tree, *now, *now).is_some()
        });
        assert_eq!(offline_at, Some(resumed + TIMEOUT));
    }
}
