//! A change is on every attentive mount before its call returns.
//!
//! Each replica says up to which index its mounts show the tree: the least of them counts, of those
//! here that are attentive. The reply to a change is held until every attentive replica has said
//! its index, and every attentive mount here but the asker's own. One that keeps others waiting for
//! longer than `visibility_timeout` stops being attentive, until it has caught up with what was
//! applied by then: a laggard costs the others one timeout, not one a change.
//!
//! An observer has said what it may have shown ([`Interest`]). It is waited for when that changes,
//! and asked to say when it shows it ([`Visibility::take_calls`]); of all else it shows what is
//! applied here, for it asks before it shows anything new.

use super::{Answer, ReplicaConfig};
use crate::session::interest::{Mark, mark};
use crate::session::{ClientId, Interest, Undelivered, void_claim};
use crate::tree::{Change, Ino, ReplicaId, SessionId, Zxid};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Entries that other replicas wait to see shown here. What is forgotten beyond, because the mount
/// shows nothing, its origin no longer waits for, or hears with the next heartbeat.
const AWAITED_MAX: usize = 65_536;

pub(super) struct Visibility {
    timeout: u64,
    /// What the other replicas said.
    others: BTreeMap<ReplicaId, Watcher>,
    held: VecDeque<Withheld>,
    /// The mounts that listen here, by their clients.
    mounts: BTreeMap<ClientId, Watcher>,
    /// What was said to be shown here, or is.
    shown: Zxid,
    applied: Zxid,
    /// Entries applied and not yet shown that another replica's mount waits for.
    awaited: VecDeque<Awaited>,
    /// Observers that shall say when they show the tree up to there.
    calls: BTreeMap<ClientId, Zxid>,
    announce_at: u64,
}

/// A mount here, or those of another replica.
#[derive(Default)]
struct Watcher {
    shown: Zxid,
    attentive: bool,
    /// Becomes attentive at this index.
    needs: Zxid,
    /// Another replica's: nothing older than this is shown there until then.
    pledged: (Zxid, u64),
    /// An observer's.
    sight: Option<Sight>,
}

/// What an observer sees.
struct Sight {
    /// What it may have shown; `None`: anything.
    interest: Option<Interest>,
    /// The last entry that touched it and was not its own.
    touched: Zxid,
    /// The last entry of its own, or where the tree stood when it came.
    own: Zxid,
}

impl Watcher {
    fn new(shown: Zxid, needs: Zxid) -> Watcher {
        Watcher { shown, attentive: shown >= needs, needs, ..Watcher::default() }
    }

    fn hear(&mut self, shown: Zxid) {
        self.shown = shown;
        self.attentive |= shown >= self.needs;
    }

    /// How far another replica's mounts show the tree, or have pledged to.
    fn pledges(&self, now: u64) -> Zxid {
        let (pledged, until) = self.pledged;
        if now < until { self.shown.max(pledged) } else { self.shown }
    }

    /// How far a mount here shows the tree, which stands at `applied`.
    fn shows(&self, applied: Zxid) -> Zxid {
        let untouched = self.sight.as_ref().is_some_and(|sight| self.shown >= sight.touched);
        if untouched { applied } else { self.shown }
    }

    /// It is waited for no longer, until it shows what is `applied` now.
    fn lag(&mut self, applied: Zxid) {
        (self.attentive, self.needs) = (false, applied);
    }
}

struct Awaited {
    index: Zxid,
    origin: ReplicaId,
    since: u64,
}

/// A reply that waits.
pub(super) struct Withheld {
    pub index: Zxid,
    /// Who asked, in which session.
    pub client: ClientId,
    session: SessionId,
    pub id: u64,
    pub answer: Answer,
    since: u64,
}

impl Withheld {
    pub(super) fn undelivered(self) -> Undelivered {
        Undelivered { id: self.id, shows: Some(self.index), answer: self.answer }
    }
}

impl Visibility {
    pub(super) fn new(config: &ReplicaConfig) -> Visibility {
        Visibility {
            timeout: config.visibility_timeout,
            others: BTreeMap::new(),
            held: VecDeque::new(),
            mounts: BTreeMap::new(),
            shown: 0,
            applied: 0,
            awaited: VecDeque::new(),
            calls: BTreeMap::new(),
            announce_at: 0,
        }
    }

    /// The reply to a change at `index` that a client here asked for in a session.
    pub(super) fn hold(
        &mut self,
        (client, session): (ClientId, SessionId),
        index: Zxid,
        told: Undelivered,
        now: u64,
    ) {
        let Undelivered { id, answer, .. } = told;
        // Nearly always the newest: only a client that came from elsewhere brings older ones.
        let place = self.held.partition_point(|held| held.index <= index);
        self.held.insert(place, Withheld { index, client, session, id, answer, since: now });
    }

    /// A session is lost in which replies were had that still wait.
    pub(super) fn void_claims(&mut self, session: SessionId) {
        let of_it = self.held.iter_mut().filter(|held| held.session == session);
        of_it.for_each(|held| void_claim(&mut held.answer));
    }

    /// The replies in a session, for another replica to hold.
    pub(super) fn take_of(&mut self, session: SessionId) -> Vec<Withheld> {
        let (of_it, others) = std::mem::take(&mut self.held)
            .into_iter()
            .partition::<Vec<_>, _>(|held| held.session == session);
        self.held = others.into();
        of_it
    }

    /// An entry of `origin`'s session changed what mounts show.
    pub(super) fn await_shown(&mut self, index: Zxid, origin: ReplicaId, now: u64) {
        if self.awaited.len() == AWAITED_MAX {
            self.awaited.pop_front();
        }
        self.awaited.push_back(Awaited { index, origin, since: now });
    }

    pub(super) fn applied(&mut self, index: Zxid) {
        self.applied = index;
    }

    /// The tree has jumped there: nobody knows what has changed.
    pub(super) fn jumped(&mut self, index: Zxid) {
        self.applied = index;
        for (client, mount) in &mut self.mounts {
            if let Some(sight) = &mut mount.sight {
                *sight = Sight { interest: None, touched: index, own: index };
                self.calls.insert(*client, index);
            }
        }
    }

    /// An entry changed something; `by` is the observer here that asked for it, if it was one.
    pub(super) fn changed(&mut self, index: Zxid, by: Option<ClientId>, changes: &[Change]) {
        for (client, mount) in &mut self.mounts {
            let Some(sight) = &mut mount.sight else { continue };
            if by == Some(*client) {
                sight.own = index;
                sight.interest.iter_mut().for_each(|interest| interest.learn_own(changes));
            } else if sight.interest.as_ref().is_none_or(|it| it.is_touched_by(changes)) {
                sight.touched = index;
                self.calls.insert(*client, index);
            }
        }
    }

    /// An observer has said what it may have shown: all of it `as_of` an index, or what comes on
    /// top. False: it has changed something since, and may have shown that too; until it says so
    /// anew, it is interested in everything.
    pub(super) fn interested(
        &mut self,
        client: ClientId,
        as_of: Option<Zxid>,
        marks: &[Mark],
    ) -> bool {
        let sight = self.mounts.get_mut(&client).and_then(|mount| mount.sight.as_mut());
        let Some(sight) = sight else { return true };
        match (as_of, &mut sight.interest) {
            (Some(as_of), interest) => {
                let is_whole = as_of >= sight.own;
                // It may have looked at something that has changed since then.
                if as_of < self.applied {
                    sight.touched = self.applied;
                    self.calls.insert(client, self.applied);
                }
                *interest = is_whole.then(|| marks.iter().copied().collect());
                is_whole
            }
            (None, Some(interest)) => {
                marks.iter().for_each(|mark| interest.insert(*mark));
                true
            }
            (None, None) => true,
        }
    }

    /// Whether an observer may have shown one of these.
    pub(super) fn is_observed(&self, files: &[Ino]) -> bool {
        let has_one = |interest: &Interest| files.iter().any(|file| interest.has(mark(*file)));
        let mut sights = self.mounts.values().filter_map(|mount| mount.sight.as_ref());
        sights.any(|sight| sight.interest.as_ref().is_none_or(has_one))
    }

    /// Who shall say when it shows the tree up to where.
    pub(super) fn take_calls(&mut self) -> BTreeMap<ClientId, Zxid> {
        std::mem::take(&mut self.calls)
    }

    /// A client's mount listens from now on, or does not any more. It shows the tree as it is.
    pub(super) fn watches(&mut self, client: ClientId, watches: bool) {
        match watches {
            true => {
                self.mounts.insert(client, Watcher::new(self.applied, 0));
            }
            false => drop(self.mounts.remove(&client)),
        }
    }

    /// A mount that follows this replica from `shown` on. It is waited for once it has caught up.
    pub(super) fn observes(&mut self, client: ClientId, shown: Zxid) {
        let applied = self.applied;
        let mut new = Watcher::new(shown.min(applied), applied);
        new.sight = Some(Sight { interest: None, touched: applied, own: applied });
        self.mounts.insert(client, new);
        self.calls.insert(client, applied);
    }

    /// A client that is gone waits for nothing.
    pub(super) fn forget(&mut self, client: ClientId) {
        self.held.retain(|held| held.client != client);
    }

    /// A mount here shows everything up to `index`; up to the largest there is: nothing any more.
    pub(super) fn shown_here(&mut self, client: ClientId, index: Zxid) {
        if index == Zxid::MAX {
            return self.watches(client, false);
        }
        if let Some(mount) = self.mounts.get_mut(&client) {
            mount.hear(mount.shown.max(index.min(self.applied)));
        }
    }

    /// A mount here that others have waited for too long is waited for no longer, if there are
    /// others here: on its own, its replica is found to be late by those who wait.
    pub(super) fn drop_laggards(&mut self, now: u64) {
        let Some(oldest) = self.awaited.front() else { return };
        if self.mounts.len() < 2 || now.saturating_sub(oldest.since) < self.timeout {
            return;
        }
        self.drop_behind(oldest.index, None);
    }

    /// The mounts here that do not show this entry, but for the asker's own.
    fn drop_behind(&mut self, late: Zxid, asker: Option<ClientId>) {
        let applied = self.applied;
        let others = self.mounts.iter_mut().filter(|(client, _)| Some(**client) != asker);
        for (client, mount) in others.filter(|(_, mount)| mount.shows(applied) < late) {
            mount.lag(applied);
            if let Some(sight) = &mut mount.sight {
                sight.touched = applied;
                self.calls.insert(*client, applied);
            }
        }
    }

    /// What every attentive mount here shows.
    pub(super) fn shown(&mut self) -> Zxid {
        let attentive = self.mounts.values().filter(|mount| mount.attentive);
        let least = attentive.map(|mount| mount.shows(self.applied)).min().unwrap_or(self.applied);
        self.shown = self.shown.max(least);
        self.shown
    }

    /// The replicas whose changes became visible here since the last call.
    pub(super) fn take_served(&mut self) -> BTreeSet<ReplicaId> {
        let shown = self.shown();
        let served = self.awaited.partition_point(|awaited| awaited.index <= shown);
        self.awaited.drain(..served).map(|awaited| awaited.origin).collect()
    }

    /// Whether it is time to tell everyone, so that attention recovers and restarts are noticed.
    pub(super) fn announces(&mut self, now: u64, interval: u64) -> bool {
        let due = now >= self.announce_at;
        if due {
            self.announce_at = now + interval;
        }
        due
    }

    /// Another replica's mounts show everything up to `index`. Its word counts even when it is
    /// lower than before: it was started again.
    pub(super) fn shown_there(&mut self, from: ReplicaId, index: Zxid) {
        let needs = self.applied;
        let unheard = || Watcher { needs, ..Watcher::default() };
        self.others.entry(from).or_insert_with(unheard).hear(index);
    }

    /// Another replica's mounts show nothing older than `index` until then.
    pub(super) fn pledged_there(&mut self, from: ReplicaId, index: Zxid, until: u64) {
        self.others.entry(from).and_modify(|other| other.pledged = (index, until));
    }

    pub(super) fn forget_pledges(&mut self) {
        self.others.values_mut().for_each(|other| other.pledged = (0, 0));
    }

    /// Nobody there shows anything any more: no reply waits for it until it has caught up again.
    pub(super) fn gone(&mut self, replica: ReplicaId) {
        let applied = self.applied;
        self.others.entry(replica).and_modify(|other| {
            other.pledged = (0, 0);
            other.lag(applied);
        });
    }

    /// Only these are members (any more).
    pub(super) fn keep_only(&mut self, members: &BTreeSet<ReplicaId>) {
        self.others.retain(|id, _| members.contains(id));
    }

    pub(super) fn attentive(&self) -> Vec<ReplicaId> {
        let attentive = self.others.iter().filter(|(_, other)| other.attentive);
        attentive.map(|(id, _)| *id).collect()
    }

    /// The replies that need not wait any longer.
    pub(super) fn deliver(&mut self, now: u64) -> Vec<Withheld> {
        while let Some(first) = self.held.front()
            && now.saturating_sub(first.since) >= self.timeout
            && self.floor(first.client, now) < first.index
        {
            let (late, client, applied) = (first.index, first.client, self.applied);
            let others = self.others.values_mut().filter(|other| other.pledges(now) < late);
            others.for_each(|other| other.lag(applied));
            self.drop_behind(late, Some(client));
        }
        let elsewhere = self.elsewhere(now);
        let due = self.held.partition_point(|held| held.index <= elsewhere);
        let (mounts, applied) = (&self.mounts, self.applied);
        let waits = |held: &Withheld| floor_of(mounts, applied, held.client) < held.index;
        let (waiting, delivered): (Vec<Withheld>, Vec<Withheld>) =
            self.held.drain(..due).partition(waits);
        waiting.into_iter().rev().for_each(|held| self.held.push_front(held));
        delivered
    }

    /// What every attentive mount shows that the replies to a client wait for.
    fn floor(&self, client: ClientId, now: u64) -> Zxid {
        self.elsewhere(now).min(floor_of(&self.mounts, self.applied, client))
    }

    /// The same of the mounts of other replicas.
    fn elsewhere(&self, now: u64) -> Zxid {
        let attentive = self.others.values().filter(|other| other.attentive);
        attentive.map(|other| other.pledges(now)).min().unwrap_or(Zxid::MAX)
    }
}

/// The same of the mounts here.
fn floor_of(mounts: &BTreeMap<ClientId, Watcher>, applied: Zxid, client: ClientId) -> Zxid {
    let others = mounts.iter().filter(|(id, mount)| **id != client && mount.attentive);
    others.map(|(_, mount)| mount.shows(applied)).min().unwrap_or(Zxid::MAX)
}
