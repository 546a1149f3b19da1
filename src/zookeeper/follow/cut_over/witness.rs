//! What the command has seen of the ensemble, and what that proves. It does no I/O.

use super::observe::{Observation, Presence};
use super::refusal::{Members, Refusal};
use crate::cluster::following::EnsembleMember;
use crate::limits::CUT_OVER_BYTES_MAX;
use crate::tree::Zxid;
use crate::zookeeper::epochs;
use crate::zookeeper::follow::learner::{Committed, Event};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// For how long a leader without a quorum may still commit what its followers had acknowledged.
const LAST_COMMIT_MAX: Duration = Duration::from_secs(2);
/// A leader whose process runs for this long after its stream has ended has stepped down.
const STEP_DOWN_PROOF: Duration = Duration::from_millis(500);

pub(super) struct Witness {
    members: Vec<Watched>,
    /// The stream of the latest leader.
    stream: Option<Stream>,
    /// Whether any member has been seen running.
    pub has_seen_running: bool,
}

struct Watched {
    member: EnsembleMember,
    /// Whether the operator vouches that it is stopped if it cannot be reached.
    is_dead: bool,
    presence: Option<Presence>,
    /// A time since which it has certainly not run.
    stopped: Option<Instant>,
}

struct Stream {
    leader: usize,
    epoch: u64,
    closed: Option<Instant>,
    /// The transaction before `recent`.
    base: Zxid,
    /// The transactions that the tree may lack.
    recent: VecDeque<Committed>,
    recent_bytes: usize,
    /// All that the leader committed before this time has arrived.
    confirmed: Option<Instant>,
    /// The leader has committed its last transaction after this time.
    committed_after: Option<Instant>,
}

impl Witness {
    pub fn new(members: &[EnsembleMember], dead: &[u64]) -> Witness {
        let watch = |member: &EnsembleMember| Watched {
            member: member.clone(),
            is_dead: dead.contains(&member.id),
            presence: None,
            stopped: None,
        };
        Witness {
            members: members.iter().map(watch).collect(),
            stream: None,
            has_seen_running: false,
        }
    }

    pub fn note(&mut self, observation: Observation) {
        let latest = self.stream.as_ref().map(|stream| stream.epoch);
        match observation {
            Observation::Member { index, presence, at } => {
                self.has_seen_running |= presence == Presence::Running;
                self.members[index].note(presence, at);
            }
            Observation::Connected { leader, epoch, after } if Some(epoch) >= latest => {
                self.stream = Some(Stream::new(leader, epoch, after));
            }
            Observation::Event { epoch, event } if Some(epoch) == latest => self.note_event(event),
            Observation::Disconnected { epoch } if Some(epoch) == latest => {
                self.stream.as_mut().expect("it has the epoch").closed = Some(Instant::now());
            }
            _ => {}
        }
    }

    fn note_event(&mut self, event: Event) {
        let sees_quorum = self.has_seen_all() && self.may_have_quorum();
        let stream = self.stream.as_mut().expect("an event follows its connection");
        match event {
            Event::Transaction(transaction) => stream.push(transaction),
            // Ports that refuse while the ensemble works, as behind a firewall, prove nothing.
            Event::Echo { asked } if sees_quorum || stream.confirmed.is_some() => {
                stream.confirmed = Some(asked);
            }
            _ => {}
        }
    }

    /// Forgets the transactions up to `zxid`, which the tree has.
    pub fn forget(&mut self, zxid: Zxid) {
        let Some(stream) = &mut self.stream else { return };
        while stream.recent.front().is_some_and(|first| first.zxid <= zxid) {
            stream.pop();
        }
    }

    pub fn has_seen_all(&self) -> bool {
        self.members.iter().all(|watched| watched.presence.is_some())
    }

    /// Returns the members that are not known to be stopped.
    pub fn remaining(&self) -> Members {
        let leader = self.leader();
        let remains = |it: &&Watched| it.stopped.is_none() || Some(&it.member) == leader;
        self.members.iter().filter(remains).map(|watched| &watched.member).collect()
    }

    /// Returns the leader while its stream is open.
    pub fn leader(&self) -> Option<&EnsembleMember> {
        let stream = self.stream.as_ref().filter(|stream| stream.closed.is_none())?;
        Some(&self.members[stream.leader].member)
    }

    /// Returns whether the latest leader has ever confirmed its commits.
    pub fn is_confirmed(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.confirmed.is_some())
    }

    /// Returns the time by which the last member had stopped.
    pub fn last_stop(&self) -> Option<Instant> {
        self.members.iter().filter_map(|watched| watched.stopped).max()
    }

    /// Returns the time by which the voters that still ran were no quorum.
    pub fn quorum_lost(&self) -> Option<Instant> {
        let mut stops: Vec<Instant> = self.voters().filter_map(|voter| voter.stopped).collect();
        stops.sort();
        stops.get(self.voters().count().saturating_sub(self.quorum())).copied()
    }

    /// Fails for a member whose state cannot be told.
    pub fn check_reachable(&self) -> Result<(), Refusal> {
        for Watched { member, presence, stopped, .. } in &self.members {
            if let (Some(Presence::Unreachable(why)), None) = (presence, stopped) {
                let id = member.id;
                let member = Members::from_iter([member]);
                return Err(Refusal::Unreachable { member, id, why: why.clone() });
            }
        }
        Ok(())
    }

    /// Fails if the leader has shown that it has a quorum, although too many members seem stopped.
    pub fn check_claims(&self) -> Result<(), Refusal> {
        let committed_after = self.stream.as_ref().and_then(|stream| stream.committed_after);
        if self.quorum_lost().is_none_or(|lost| committed_after <= Some(lost + LAST_COMMIT_MAX)) {
            return Ok(());
        }

        let stopped = self.voters().filter(|voter| voter.stopped.is_some());
        Err(Refusal::StillCommits(stopped.map(|voter| &voter.member).collect()))
    }

    /// Returns whether the loss of the quorum rests on `--dead`, and the leader has yet to prove it
    /// by stepping down.
    pub fn awaits_step_down(&self) -> bool {
        let possible = self.voters().filter(|voter| voter.presence != Some(Presence::Stopped));
        self.leader().is_some() && possible.count() >= self.quorum()
            || self.check_stepped_down().is_err() && !self.remaining().0.is_empty()
    }

    /// Fails if the unreachable members are a quorum, and the leader has not shown that it lost
    /// them. They may then have elected another.
    pub fn check_stepped_down(&self) -> Result<(), Refusal> {
        let Some(stream) = &self.stream else { return Ok(()) };
        let ran_until = self.members[stream.leader].stopped.unwrap_or_else(Instant::now);
        if stream.closed.is_some_and(|closed| ran_until >= closed + STEP_DOWN_PROOF) {
            return Ok(());
        }

        let unseen =
            self.voters().filter(|it| matches!(it.presence, Some(Presence::Unreachable(_))));
        let unseen: Members = unseen.map(|voter| &voter.member).collect();
        if unseen.0.len() < self.quorum() { Ok(()) } else { Err(Refusal::MayServe(unseen)) }
    }

    pub fn may_have_quorum(&self) -> bool {
        self.voters().filter(|voter| voter.stopped.is_none()).count() >= self.quorum()
    }

    /// Returns the transactions after `zxid`, or `None` if the stream does not continue from it.
    pub fn after(&self, zxid: Zxid) -> Option<impl Iterator<Item = &Committed>> {
        let stream = self.stream.as_ref().filter(|stream| stream.continues(zxid))?;
        Some(stream.recent.iter().filter(move |transaction| transaction.zxid > zxid))
    }

    /// Checks that no acknowledged write is missing from a tree at `zxid`, the stream, and the logs
    /// of the members `logged`.
    pub fn check_complete(&self, zxid: Zxid, logged: &[u64]) -> Result<(), Refusal> {
        let stream = self.stream.as_ref().filter(|stream| stream.continues(zxid));
        let confirmed = stream.and_then(|stream| stream.confirmed);
        let is_accounted_for = |voter: &Watched| {
            logged.contains(&voter.member.id)
                || voter.stopped.zip(confirmed).is_some_and(|(stopped, until)| stopped <= until)
        };

        let unknown = self.voters().filter(|voter| !is_accounted_for(voter));
        let unknown: Members = unknown.map(|voter| &voter.member).collect();
        match (unknown.0.len() + 1).saturating_sub(self.quorum()) {
            0 => Ok(()),
            needed => {
                let last = stream.and_then(|stream| stream.recent.back());
                let zxid = last.map_or(zxid, |last| last.zxid.max(zxid));
                Err(Refusal::Unproven { zxid, needed, unknown })
            }
        }
    }

    fn voters(&self) -> impl Iterator<Item = &Watched> {
        self.members.iter().filter(|watched| watched.member.is_voter)
    }

    pub fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }
}

impl Watched {
    fn note(&mut self, presence: Presence, at: Instant) {
        let is_stopped = match presence {
            Presence::Running => false,
            Presence::Stopped => true,
            Presence::Unreachable(_) => self.is_dead,
        };
        self.stopped = is_stopped.then(|| self.stopped.unwrap_or(at));
        self.presence = Some(presence);
    }
}

impl Stream {
    fn new(leader: usize, epoch: u64, base: Zxid) -> Stream {
        let recent = VecDeque::new();
        Stream {
            leader,
            epoch,
            closed: None,
            base,
            recent,
            recent_bytes: 0,
            confirmed: None,
            committed_after: None,
        }
    }

    fn push(&mut self, transaction: Committed) {
        self.committed_after = self.confirmed;
        self.recent_bytes += transaction.bytes.len();
        self.recent.push_back(transaction);
        while self.recent_bytes > CUT_OVER_BYTES_MAX {
            self.pop();
        }
    }

    fn pop(&mut self) {
        let first = self.recent.pop_front().expect("there is a transaction to forget");
        self.recent_bytes -= first.bytes.len();
        self.base = first.zxid;
    }

    /// Returns whether `zxid` is in this leader's history, and not before what is kept. A tree
    /// that was loaded from a snapshot can be at the start of an epoch, which is no transaction.
    fn continues(&self, zxid: Zxid) -> bool {
        let epoch = epochs::epoch_of(zxid);
        let is_known = epoch == self.epoch || epoch < self.epoch && epochs::is_start(zxid);
        zxid == self.base || zxid > self.base && is_known
    }
}
