//! The steps of `keepfs zookeeper cut-over`.

use super::local_servers::{self, Jvm};
use super::logs::Logs;
use super::readiness::Readiness;
use super::refusal::{Members, Refusal};
use super::replica::{Ending, View};
use super::witness::Witness;
use super::{advice, observe};
use crate::cluster::following::{EnsembleMember, FollowPhase, FollowStatus};
use crate::error::Error;
use crate::tree::Zxid;
use crate::zookeeper::follow::learner;
use crate::zookeeper::members::{self, Member, MemberState};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The interval between looks at the replica.
const VIEW_INTERVAL: Duration = Duration::from_millis(200);
/// The reports that can queue up meanwhile.
const REPORTS_MAX: usize = 1024;
/// How long the last look at all ports waits for an answer. It adds to the gap if a host is down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a member that is exiting may take to close its other ports.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a forced cut-over waits for the replicas to apply what they have received.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub wait: bool,
    pub logs: Vec<PathBuf>,
    pub dead: Vec<u64>,
    pub fewer_replicas: bool,
    pub accept_differences: bool,
    pub jvms: Vec<Jvm>,
    pub force: bool,
    pub confirm: Option<Confirm>,
}

/// Asks the operator a question, and returns whether to go on.
type Confirm = fn(&str) -> std::io::Result<bool>;

/// The replica that carries out the cut-over.
pub(crate) trait Replica {
    fn view(&self) -> Result<View, Error>;
    fn readiness(&self) -> Result<Readiness, Error>;
    /// Returns ZooKeeper's last zxid once the replica serves clients.
    fn finish(&self, ending: &Ending, transactions: &[Vec<u8>]) -> Result<Zxid, Error>;
}

/// A completed cut-over.
#[derive(Debug)]
pub(crate) struct Report {
    zxid: Zxid,
    /// `None` unless the command saw the members stop.
    gap: Option<Gap>,
}

/// The times until keepfs served.
#[derive(Debug)]
struct Gap {
    /// From the loss of ZooKeeper's quorum. Clients have waited for this long.
    without_quorum: Duration,
    /// From the stop of the last member.
    without_member: Duration,
}

impl Gap {
    fn until_now(witness: &Witness) -> Option<Gap> {
        let quorum_lost = witness.quorum_lost().filter(|_| witness.is_confirmed())?;
        let without_member = witness.last_stop()?.elapsed();
        Some(Gap { without_quorum: quorum_lost.elapsed(), without_member })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cut over at zxid {:#x}; keepfs serves", self.zxid)?;
        let Some(gap) = &self.gap else { return Ok(()) };
        write!(
            formatter,
            " {} ms after ZooKeeper lost its quorum, and {} ms after its last member stopped",
            gap.without_quorum.as_millis(),
            gap.without_member.as_millis()
        )
    }
}

/// Cuts over, or changes nothing. `tell` receives the lines for the operator.
pub(crate) fn run(
    replica: &dyn Replica,
    options: &Options,
    tell: &dyn Fn(&str),
) -> Result<Report, Error> {
    let view = replica.view()?;
    let members = view.following.as_ref().ok_or(Refusal::NotFollowing)?.members.clone();
    view.check(&members, options.force)?;
    if let Some(id) = options.dead.iter().find(|id| members.iter().all(|it| it.id != **id)) {
        return Err(Refusal::UnknownMember(*id).into());
    }
    let logs = Logs::find(&options.logs, &members)?;

    let witness = Witness::new(&members, &options.dead);
    // Separate imports would each take over from the same ensemble, and then drift apart.
    let needed = witness.quorum();
    if view.voters < needed && !options.fewer_replicas {
        return Err(Refusal::FewReplicas { voters: view.voters, needed }.into());
    }

    check_readiness(replica, &view, &members, options, tell)?;

    let mut procedure = Procedure { replica, options, tell, members, logs, witness };
    procedure.watch(view)?;
    procedure.check_stopped()?;
    if !options.force {
        procedure.witness.check_stepped_down()?;
    }

    let (after, transactions) = procedure.collect()?;
    let ending = Ending { after, members: procedure.members, force: options.force };
    let zxid = replica.finish(&ending, &transactions)?;
    Ok(Report { zxid, gap: Gap::until_now(&procedure.witness) })
}

/// Fails if keepfs would not serve all of ZooKeeper's clients.
fn check_readiness(
    replica: &dyn Replica,
    view: &View,
    members: &[EnsembleMember],
    options: &Options,
    tell: &dyn Fn(&str),
) -> Result<(), Error> {
    let mut readiness = replica.readiness().unwrap_or_else(|error| {
        tell(&format!("warning: the replicas' settings are not checked: {error}"));
        Readiness::default()
    });

    if readiness.offers.len() + view.down.len() < view.voters {
        tell("warning: a replica is starting: check its settings yourself");
    }

    let mut refusals = Vec::new();
    if !options.fewer_replicas && view.has_quorum {
        refusals.extend(readiness.check_replicas(&view.down).err());
    }
    let mut lacks_jvm = false;
    if !options.accept_differences {
        match local_servers::find(members, &options.jvms) {
            Ok(servers) => {
                lacks_jvm = servers.iter().all(|server| !server.has_jvm);
                servers.iter().for_each(|server| readiness.add_settings(&server.config));
            }
            Err(refusal) => refusals.push(refusal),
        }
        refusals.extend(readiness.check_settings().err());
    }

    // Without `--wait` ZooKeeper is down already, so a refusal would prolong the outage.
    let only_warns = options.force && !options.wait;
    for refusal in refusals {
        if !only_warns {
            return Err(refusal.into());
        }
        tell(&format!("warning: {refusal}"));
    }

    if lacks_jvm {
        tell(
            "warning: no ZooKeeper server of this ensemble was found running on this host, so \
             nothing was compared with its JVM's options, such as skipACL and jute.maxbuffer",
        );
        if let Some(confirm) = options.confirm.filter(|_| !only_warns)
            && !confirm("cut over anyway?").map_err(Error::file("read", "standard input"))?
        {
            return Err(Refusal::NotCompared.into());
        }
    }
    Ok(())
}

struct Procedure<'a> {
    replica: &'a dyn Replica,
    options: &'a Options,
    tell: &'a dyn Fn(&str),
    members: Vec<EnsembleMember>,
    logs: Logs,
    witness: Witness,
}

impl Procedure<'_> {
    /// Observes the ensemble, and advises the operator.
    fn watch(&mut self, mut view: View) -> Result<(), Error> {
        let (sender, reports) = crossbeam_channel::bounded(REPORTS_MAX);
        let tree_zxid = Arc::new(AtomicU64::new(view.zxid().unwrap_or(0)));
        observe::members(&self.members, &sender)?;
        if self.options.wait {
            observe::leaders(&self.members, &tree_zxid, &sender)?;
        }

        let logged = self.logs.without_copies(&self.logs.members());
        let mut next_view = Instant::now() + VIEW_INTERVAL;
        let mut told = String::new();
        loop {
            let had_quorum = self.witness.may_have_quorum();
            if let Ok(observation) = reports.recv_deadline(next_view) {
                self.witness.note(observation);
                self.witness.check_claims()?;
            }
            if self.is_over(&view, &logged) {
                return Ok(());
            }

            let is_due = Instant::now() >= next_view;
            if is_due {
                view = self.replica.view()?;
                if let Some(zxid) = self.check(&view)?.zxid {
                    self.witness.forget(zxid);
                    tree_zxid.store(zxid, Ordering::Relaxed);
                }
                next_view = Instant::now() + VIEW_INTERVAL;
            }

            // The lag is known only right after a view. Without a quorum, clients are waiting.
            if self.options.wait
                && (is_due || !had_quorum)
                && let Some(advice) = advice::advise(&self.witness, &view, &logged)
                && advice != told
            {
                if self.witness.may_have_quorum() {
                    self.check_visible()?;
                }
                (self.tell)(&advice);
                told = advice;
            }
        }
    }

    /// Returns whether all members have stopped, or without `--wait` have been seen.
    fn is_over(&self, view: &View, logged: &[u64]) -> bool {
        let witness = &self.witness;
        if !self.options.wait || !witness.has_seen_all() {
            return witness.has_seen_all();
        }

        // After a refusal, the operator starts ZooKeeper again, whose ports take time to open.
        let is_complete = |zxid| witness.check_complete(zxid, logged).is_ok();
        witness.remaining().0.is_empty()
            && (witness.has_seen_running
                || self.options.force
                || view.zxid().is_some_and(is_complete))
    }

    fn check<'a>(&self, view: &'a View) -> Result<&'a FollowStatus, Refusal> {
        view.check(&self.members, self.options.force)
    }

    /// Checks that a closed port can be seen. Only a leader opens its quorum port.
    fn check_visible(&self) -> Result<(), Refusal> {
        let Some(leader) = self.witness.leader() else { return Ok(()) };
        let followers =
            Vec::from_iter(self.members.iter().filter(|it| it.is_voter && *it != leader));
        let to_probe = |it: &&EnsembleMember| Member {
            id: it.id,
            is_voter: true,
            quorum: Some(it.quorum.clone()),
            election: None,
            clients: None,
        };

        let states =
            members::probe_all(&Vec::from_iter(followers.iter().map(to_probe)), PROBE_TIMEOUT);
        for (member, state) in followers.into_iter().zip(states) {
            // It may just have been elected.
            if matches!(state, MemberState::Serving { .. }) && !learner::leads(&member.quorum) {
                return Err(Refusal::Proxied(Members::from_iter([member])));
            }
        }
        Ok(())
    }

    /// Checks that no member runs, on any of its ports.
    fn check_stopped(&self) -> Result<(), Refusal> {
        self.witness.check_reachable()?;
        let remaining = self.witness.remaining();
        if !remaining.0.is_empty() {
            return Err(Refusal::Running(remaining));
        }

        let to_probe = |member: &EnsembleMember| Member {
            id: member.id,
            is_voter: member.is_voter,
            quorum: Some(member.quorum.clone()),
            election: Some(member.election.clone()),
            clients: member.clients.clone(),
        };
        let probed: Vec<Member> = self.members.iter().map(to_probe).collect();
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let states = self.members.iter().zip(members::probe_all(&probed, PROBE_TIMEOUT));
            let running: Members = states
                .filter(|(_, it)| matches!(it, MemberState::Serving { .. } | MemberState::Running))
                .map(|(member, _)| member)
                .collect();
            if running.0.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Refusal::Running(running));
            }
            sleep(PROBE_TIMEOUT / 10);
        }
    }

    /// Returns the tree's zxid, and all transactions after it.
    fn collect(&self) -> Result<(Zxid, Vec<Vec<u8>>), Error> {
        let view = self.replica.view()?;
        let zxid = self.check(&view)?.zxid.ok_or(Refusal::Incomplete)?;
        // What was witnessed cannot be had again, so the replica then waits for a quorum.
        if !view.has_quorum && !self.witness.is_confirmed() {
            return Err(Refusal::NoQuorum.into());
        }

        let witnessed: Vec<_> = self.witness.after(zxid).into_iter().flatten().collect();
        let known = witnessed.last().map_or(zxid, |last| last.zxid);
        let mut transactions: Vec<_> = witnessed.iter().map(|it| it.bytes.clone()).collect();
        if self.options.logs.is_empty() && self.witness.check_complete(zxid, &[]).is_ok() {
            return Ok((zxid, transactions));
        }

        let reading = self.logs.read_after(known, self.tell)?;
        transactions.extend(reading.longest.transactions);
        let proven = self.logs.without_copies(&reading.members);
        match self.witness.check_complete(zxid, &reading.members) {
            Ok(()) if self.options.force || self.witness.check_complete(zxid, &proven).is_ok() => {}
            Ok(()) => {
                let is_copied = |it: &&EnsembleMember| {
                    reading.members.contains(&it.id) && !proven.contains(&it.id)
                };
                return Err(
                    Refusal::UnknownAge(self.members.iter().filter(is_copied).collect()).into()
                );
            }
            Err(_) if self.options.force => {
                (self.tell)("warning: ZooKeeper's last acknowledged writes may be lost");
                self.let_replicas_drain()?;
            }
            Err(refusal) => return Err(refusal.into()),
        }
        Ok((zxid, transactions))
    }

    /// Waits until the replica that follows has noticed the end of its stream.
    fn let_replicas_drain(&self) -> Result<(), Error> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while self.check(&self.replica.view()?)?.phase == FollowPhase::Live
            && Instant::now() < deadline
        {
            sleep(VIEW_INTERVAL);
        }
        Ok(())
    }
}
