//! Decides what is wrong with a cluster, as one host sees it.
//!
//! [`find`] turns a status into the one list of problems. `keepfs status`, `keepfs doctor`,
//! `/readyz`, the metrics and the console only filter and print that list.

mod identity;
mod keys;
mod relations;
mod replicas;

pub(crate) use relations::related_to;
pub(crate) use replicas::{Margin, working_voters};

use crate::cluster::following::FollowStatus;
use crate::cluster::health::failed_watchers::FailedWatchers;
use crate::cluster::health::observers::MissingObserver;
use crate::cluster::health::{DifferingSetting, DiskSpace, LostMount, SignalEffect};
use crate::cluster::notifications::Urgency;
use crate::cluster::{BackupAdvice, MemberStatus, Status};
use crate::tree::LOST_TREE;
use crate::util::escape;
use crate::util::prometheus::Page;
use crate::util::units::age;
use bytesize::ByteSize;
use relations::Awaited;
use serde::Serialize;
use std::cmp::Reverse;
use std::fmt::Display;

/// The number of entries by which a host may lag and still count as current.
const LAG_MAX: u64 = 10_000;
/// The clock offset above which file times mislead `make` and `rsync`.
const CLOCK_OFF_SECS_MAX: f64 = 1.0;
/// The share of a limit from which the tree is nearly full.
const NEARLY_FULL_PERCENT: u64 = 90;

/// A condition that needs an operator. Its texts are escaped.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Problem {
    pub kind: Kind,
    pub severity: Severity,
    pub message: String,
    pub remedy: String,
    /// The host whose absence this problem reports.
    #[serde(skip)]
    pub absent: Option<String>,
    /// The host that has this problem, unless that is the cluster or the reporting host.
    #[serde(skip)]
    pub host: Option<String>,
    /// What tells it from others of its kind on that host. By default, that is its message.
    #[serde(skip)]
    subject: Option<String>,
    #[serde(skip)]
    pub urgency: Urgency,
    /// What this problem waits for, if another one may report that.
    #[serde(skip)]
    pub awaits: Option<Awaited>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Warning,
    /// The users of this host are affected now, or data is lost or exposed.
    Critical,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    NoQuorum,
    /// The cluster has a quorum, but this host cannot use it yet.
    NotServing,
    OwnDiskStalled,
    OwnMountLost,
    Offline,
    ClosedListener,
    OldEnsemble,
    Following,
    TreeFull,
    BackupLost,
    /// Other users can read the cluster key in a backup.
    KeyExposed,
    Unreachable,
    MissedRotation,
    /// A replica has a key that no rotation explains.
    OtherKey,
    TooFewReplicas,
    Lagging,
    DiskStalled,
    DiskFilling,
    Clock,
    KeyFile,
    KeyRotation,
    Setting,
    MountLost,
    SubtreeReplaced,
    ObserverMissing,
    Clone,
    TreeFilling,
    LimitReached,
    LockHolder,
    UnsafeLock,
    UnsavedFile,
    Job,
    Watcher,
    Backup,
    /// This observer offers to run backups, and may not.
    BackupsRefused,
    /// The cluster is a copy, or its recovery is unfinished.
    Recovery,
    Upgrade,
    /// A message about a problem cannot be sent.
    Notify,
}

/// The answer to "is it fine?", with a monitoring plugin's exit code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    /// The check was called wrongly, or lacks a permission.
    Unknown = 3,
}

/// A status in JSON, with the judgment on it.
#[derive(Serialize)]
pub(crate) struct JudgedStatus<'a> {
    #[serde(flatten)]
    status: &'a Status,
    verdict: Verdict,
    margin: Option<Margin>,
    problems: &'a [Problem],
}

impl<'a> JudgedStatus<'a> {
    pub fn new(status: &'a Status, problems: &'a [Problem]) -> JudgedStatus<'a> {
        JudgedStatus {
            status,
            verdict: Verdict::of(problems),
            margin: Margin::of(status),
            problems,
        }
    }
}

impl Severity {
    pub fn word(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Critical => "CRITICAL",
        }
    }
}

impl Verdict {
    pub fn of(problems: &[Problem]) -> Verdict {
        match problems.iter().map(|problem| problem.severity).max() {
            None => Verdict::Ok,
            Some(Severity::Warning) => Verdict::Warning,
            Some(Severity::Critical) => Verdict::Critical,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Verdict::Ok => "OK",
            Verdict::Warning => "WARNING",
            Verdict::Critical => "CRITICAL",
            Verdict::Unknown => "UNKNOWN",
        }
    }
}

impl Kind {
    pub fn stops_writes(self) -> bool {
        matches!(self, Kind::NoQuorum | Kind::NotServing)
    }

    /// Returns whether clients should go to another host.
    pub fn fails_readiness(self) -> bool {
        use Kind::{ClosedListener, Offline, OwnDiskStalled, OwnMountLost};
        self.stops_writes()
            || matches!(self, OwnDiskStalled | OwnMountLost | Offline | ClosedListener)
    }

    /// Returns whether `keepfs status` exits with 1. Scripts rely on this set.
    pub fn fails_status(self) -> bool {
        use Kind::{ClosedListener, Following, NoQuorum, OldEnsemble, OwnDiskStalled, TreeFull};
        matches!(
            self,
            NoQuorum | OwnDiskStalled | ClosedListener | OldEnsemble | Following | TreeFull
        )
    }

    /// Returns whether `keepfs doctor` exits with 1. Scripts rely on that for these warnings.
    pub fn fails_doctor(self) -> bool {
        self.severity() == Severity::Critical
            || matches!(self, Kind::Unreachable | Kind::DiskStalled)
            || matches!(self, Kind::MissedRotation | Kind::OtherKey)
    }

    pub fn severity(self) -> Severity {
        let is_critical = self.fails_readiness()
            || self.fails_status()
            || matches!(self, Kind::BackupLost | Kind::KeyExposed);
        if is_critical { Severity::Critical } else { Severity::Warning }
    }

    pub fn problem(self, message: impl Display, remedy: impl Display) -> Problem {
        Problem {
            kind: self,
            severity: self.severity(),
            message: escape::line(message),
            remedy: escape::line(remedy),
            absent: None,
            host: None,
            subject: None,
            urgency: Urgency::default(),
            awaits: None,
        }
    }
}

/// Returns all problems, the most urgent first.
pub(crate) fn find(status: &Status) -> Vec<Problem> {
    let mut found = match status.host.replica_stopped {
        true => vec![no_quorum_with(status, "check this replica's disk and its log")],
        false => Vec::from_iter(of_writes(status)),
    };

    if status.knows_members() {
        found.extend(status.members.iter().flat_map(|member| of_member(status, member)));
    } else {
        let is_down = |it: &&MemberStatus| status.health.unreachable_replicas.contains(&it.id);
        found.extend(status.members.iter().filter(is_down).map(|member| silent(status, member)));
    }
    keys::amend(&mut found);

    replicas::add(&mut found, status);
    add_membership(&mut found, status);
    add_disks(&mut found, status);
    add_hosts(&mut found, status);
    add_zookeeper(&mut found, status);
    add_limits(&mut found, status);
    add_work(&mut found, status);
    add_backups(&mut found, status);
    add_notifications(&mut found, status);

    found.sort_by_key(|problem| Reverse(problem.severity));
    found
}

pub(crate) fn metrics(problems: &[Problem]) -> String {
    let count = |severity| problems.iter().filter(|it| it.severity == severity).count();
    let counts = [("warning", count(Severity::Warning)), ("critical", count(Severity::Critical))];

    let mut page = Page::new("keepfs");
    page.gauges("problems", "Problems that `keepfs status` lists.", "severity", counts.into_iter());
    page.finish()
}

/// Returns the problem that keeps this host from writing.
pub(crate) fn of_writes(status: &Status) -> Option<Problem> {
    let lag = status.commit.saturating_sub(status.applied);

    if !status.quorum {
        Some(no_quorum(status))
    } else if lag > LAG_MAX {
        Some(not_serving(format!("catching up: {lag} log entries behind")))
    } else if status.host.is_behind {
        let message = "catching up: this host is behind the cluster, and its reads and writes wait";
        Some(
            Kind::NotServing
                .problem(message, "if this lasts, check this host's link and disk")
                .about(""),
        )
    } else {
        status.session.is_none().then(|| not_serving("this host has no session with the cluster"))
    }
}

pub(crate) fn no_quorum(status: &Status) -> Problem {
    let remedy = if status.is_of_observer() {
        "check this host's network, and run `keepfs status` on a replica"
    } else if status.members.len() > 1 && status.members.iter().all(|it| it.reachable) {
        "if this lasts, check the replicas' disks and logs"
    } else {
        "start or reconnect the missing replicas; if most are lost for good, read `keepfs recover \
         --help`"
    };

    no_quorum_with(status, remedy)
}

fn no_quorum_with(status: &Status, remedy: &str) -> Problem {
    let reason = status.reason.as_deref().unwrap_or("no leader is known");
    Kind::NoQuorum.problem(format!("no quorum: {reason}"), remedy).about("")
}

pub(crate) fn not_serving(reason: impl Display) -> Problem {
    Kind::NotServing.problem(reason, "if this lasts, read this daemon's log").about("")
}

pub(crate) fn unreachable(member: &MemberStatus) -> Problem {
    let MemberStatus { name, address, .. } = member;
    let heard = member.heard_secs_ago.map(|secs| format!(", last heard {} ago", age(secs as u64)));

    let otherwise = match member.learner {
        true => format!("if it will not join, run `keepfs member remove {name}`"),
        false => format!("if its data is lost, run `keepfs member replace {name}`"),
    };

    let problem = Kind::Unreachable.problem(
        format!("replica {name} is unreachable at {address}{}", heard.unwrap_or_default()),
        format!(
            "start it, or check its log and the network; {otherwise} on a replica with a quorum"
        ),
    );
    problem.of_absent(name).awaiting(Some(Awaited::Quorum))
}

fn silent(status: &Status, member: &MemberStatus) -> Problem {
    keys::of_member(status, member).unwrap_or_else(|| unreachable(member))
}

fn of_member(status: &Status, member: &MemberStatus) -> Vec<Problem> {
    let name = &member.name;
    let mut found = Vec::new();

    if !member.is_self && !member.reachable {
        found.push(silent(status, member));
    } else if let Some(lag) = member.behind.filter(|lag| *lag > LAG_MAX) {
        let message = format!("replica {name} is {lag} log entries behind");
        found.push(
            Kind::Lagging.problem(message, "if this lasts, check its disk and its link").on(name),
        );
    }

    if let Some(off) = member.clock_off_secs.filter(|off| off.abs() > CLOCK_OFF_SECS_MAX) {
        let direction = if off > 0.0 { "ahead" } else { "behind" };
        found.push(
            Kind::Clock
                .problem(
                    format!("clock of {name} is {:.1} s {direction}", off.abs()),
                    format!("enable NTP on {name} (`timedatectl set-ntp true`, or chrony)"),
                )
                .on(name),
        );
    }
    found
}

fn add_membership(found: &mut Vec<Problem>, status: &Status) {
    for name in &status.tree.vacancies {
        found.push(Kind::TooFewReplicas.problem(
            format!("the former replica {name} has no successor that votes"),
            format!(
                "let one join with an empty data directory; to do without, run `keepfs member \
                 remove {name}`"
            ),
        ));
    }

    let voters = status.members.iter().filter(|member| !member.learner).count();
    if voters == 2 && status.tree.vacancies.is_empty() {
        let message = "only two replicas vote, so writes need both";
        let remedy = "add a third replica: `keepfs init` prints the command for its host";
        found.push(Kind::TooFewReplicas.problem(message, remedy));
    }
}

fn add_disks(found: &mut Vec<Problem>, status: &Status) {
    for stall in &status.health.stalled_disks {
        let is_own = stall.member == status.name && !status.is_of_observer();
        let kind = if is_own { Kind::OwnDiskStalled } else { Kind::DiskStalled };
        let remedy = format!("check the device and the kernel log on {}", stall.member);
        found.push(kind.problem(stall, remedy).on(&stall.member));
    }

    for disk in status.health.disks.iter().filter(|disk| disk.filling) {
        let DiskSpace { member, free_bytes, size_bytes, spool_bytes, .. } = disk;
        let space = format!("{} of {} free", ByteSize(*free_bytes), ByteSize(*size_bytes));
        let spool =
            spool_bytes.map(|it| format!(", and `backup` directories take {}", ByteSize(it)));
        found.push(
            Kind::DiskFilling
                .problem(
                    format!(
                        "the disk of {member} is filling up: {space}{}",
                        spool.unwrap_or_default()
                    ),
                    "free some space there: a replica stops when its log cannot grow",
                )
                .on(member),
        );
    }
}

fn add_hosts(found: &mut Vec<Problem>, status: &Status) {
    for mount in &status.host.offline_mounts {
        let problem =
            Kind::Offline.problem(mount, "reconnect this host to a quorum").about(&mount.path);
        found.push(problem.awaiting(Some(Awaited::Quorum)));
    }

    for mount in &status.host.replaced_subtrees {
        found.push(Kind::SubtreeReplaced.problem(mount, mount.remedy()).about(&mount.path));
    }

    add_key_files(found, status);

    // An observer has these from the replica whose view of the members it has taken.
    let lender = status.members.iter().find(|it| it.is_self && status.is_of_observer());
    let reporter = lender.map_or(&status.name, |member| &member.name);
    for DifferingSetting { host, setting } in &status.health.differing_settings {
        found.push(
            Kind::Setting
                .problem(
                    format!("the setting {setting} differs between {reporter} and {host}"),
                    "give every replica the same value, and restart it",
                )
                .about(setting),
        );
    }

    for LostMount { host, path } in &status.health.lost_mounts {
        let is_own = *host == status.name && !status.mounted;
        let kind = if is_own { Kind::OwnMountLost } else { Kind::MountLost };
        let message = format!("the mount of {host} at {path} is lost");
        found.push(kind.problem(message, "restart its daemon").on(host).about(path));
    }

    for MissingObserver { host, path, record } in &status.health.missing_observers {
        let problem = Kind::ObserverMissing.problem(
            format!("observer {host} ({path}) is missing"),
            format!("start or reconnect it; if it is retired, remove {record} in the tree"),
        );
        found.push(problem.of_absent(host).about(path));
    }

    for clone in &status.health.clones {
        found.push(Kind::Clone.problem(clone, clone.remedy()));
    }

    if let Some(why) = &status.host.refused_backups {
        let message = format!("this host is not backed up: {why}");
        let remedy = "if it needs no backups, mount it without --backups";
        found.push(Kind::BackupsRefused.problem(message, remedy));
    }

    if let Some(path) = &status.host.newer_binary {
        let message = format!("a newer binary is waiting at {path}");
        found.push(Kind::Upgrade.problem(message, "restart this daemon to use it"));
    }
}

fn add_key_files(found: &mut Vec<Problem>, status: &Status) {
    for file in &status.health.wrong_key_files {
        let remedy = "put the cluster's key back; to change it, use `keepfs key rotate`";
        found.push(Kind::KeyFile.problem(file, remedy).on(&file.host));
    }

    if !status.health.differing_keys.is_empty() {
        let others = status.health.differing_keys.join(", ");
        found.push(
            Kind::KeyRotation
                .problem(
                    format!("the key file on {others} is at another step of a rotation"),
                    "copy the file that `keepfs key rotate` has changed last to every replica",
                )
                .about(""),
        );
    } else if !status.health.rotating_key.is_empty() {
        found.push(Kind::KeyRotation.problem(
            format!("a key rotation is unfinished on {}", status.health.rotating_key.join(", ")),
            "take the remaining steps of `keepfs key rotate`, and run `keepfs key renew` on each \
             observer before the last; until then, the old key is trusted",
        ).about(""));
    }
}

fn add_zookeeper(found: &mut Vec<Problem>, status: &Status) {
    if let Some(listener) = &status.host.closed_listener {
        let remedy = "free the port, or give this host another one and restart it";
        found.push(Kind::ClosedListener.problem(listener, remedy).about(""));
    }

    if let Some(ensemble) = &status.health.old_ensemble {
        found.push(
            Kind::OldEnsemble
                .problem(ensemble, "disable ZooKeeper's service on its hosts")
                .about(""),
        );
    }

    if let Some(message) = status.tree.following.as_ref().and_then(FollowStatus::problem) {
        let remedy = "if this lasts, check the ensemble and read the log of keepfs's leader";
        found.push(Kind::Following.problem(message, remedy).about(""));
    }
}

fn add_limits(found: &mut Vec<Problem>, status: &Status) {
    for limit in &status.tree.full_tree {
        found.push(Kind::TreeFull.problem(limit, limit.remedy()));
    }

    for (limit, percent) in &status.tree.tree_percent {
        if *percent >= NEARLY_FULL_PERCENT && !status.tree.full_tree.contains(limit) {
            let message = format!("the tree is at {percent}% of its limit on {}", limit.name());
            found.push(Kind::TreeFilling.problem(message, limit.remedy()).about(limit.name()));
        }
    }

    for reached in status.reached.iter().filter(|it| !it.harmless) {
        let mut message = reached.to_string();
        let files = Vec::from_iter(status.host.oversized_files.iter().map(ToString::to_string));
        if reached.is_file_size() && !files.is_empty() {
            message += &format!("; last refused: {}", files.join(", "));
        }

        found.push(Kind::LimitReached.problem(
            message,
            "check the program whose change was refused; this warning ends after an hour, or when \
             the tree's own limit is raised",
        ).about(&reached.limit));
    }
}

fn add_work(found: &mut Vec<Problem>, status: &Status) {
    let mut processes = Vec::from_iter(&status.host.signaled_processes);
    processes.sort_by_key(|it| (&it.lock, it.effect as u8, it.pid));
    for holders in
        processes.chunk_by(|one, next| one.lock == next.lock && one.effect == next.effect)
    {
        let others =
            Vec::from_iter(holders[1..].iter().map(|it| format!("{} ({})", it.pid, it.name)));
        let message = match others.is_empty() {
            true => holders[0].to_string(),
            false => format!("{}; likewise {}", holders[0], others.join(", ")),
        };

        let awaited = (holders[0].effect == SignalEffect::Stopped).then_some(Awaited::Quorum);
        let problem = Kind::LockHolder.problem(message, "check that its work gets done");
        found.push(problem.awaiting(awaited).about(holders[0].lock.as_deref().unwrap_or_default()));
    }

    for lock in &status.host.unsafe_locks {
        found.push(Kind::UnsafeLock.problem(lock, lock.remedy()).about(&lock.path));
    }

    for file in &status.host.unsaved_files {
        let remedy = "write it again on this host; otherwise this warning ends after an hour";
        found.push(Kind::UnsavedFile.problem(file, remedy));
    }
    for file in &status.host.unstored_files {
        let remedy = "if it is a whole backup, rename it to `backup` on this host; or remove it";
        found.push(Kind::UnsavedFile.problem(file, remedy));
    }

    for job in &status.health.overdue_jobs {
        found.push(Kind::Job.problem(job, job.remedy()).about(format!("overdue {:?}", job.name())));
    }

    for job in &status.health.failed_jobs {
        found.push(
            Kind::Job
                .problem(job, "correct it, and run it with `keepfs once --retry`")
                .about(format!("failed {:?}", job.name())),
        );
    }

    for watchers in &status.health.failed_watchers {
        found.push(
            Kind::Watcher
                .problem(watchers, FailedWatchers::REMEDY)
                .about(format!("{:?}", watchers.path)),
        );
    }
}

pub(crate) fn of_backup(advice: BackupAdvice) -> Problem {
    let kind = match advice {
        BackupAdvice { lost: true, .. } => Kind::BackupLost,
        BackupAdvice { exposes_key: true, .. } => Kind::KeyExposed,
        _ => Kind::Backup,
    };

    let problem = kind.problem(format!("backup of {}", advice.message), advice.remedy);
    let problem = Problem {
        host: advice.host.map(escape::line),
        subject: advice.topic,
        urgency: advice.urgency,
        ..problem
    };
    problem.awaiting(advice.absent_host.map(Awaited::Host))
}

fn add_backups(found: &mut Vec<Problem>, status: &Status) {
    let advice = BackupAdvice::current(&status.tree.backup_advice, &status.alarms);
    found.extend(advice.into_iter().map(of_backup));

    if let Some(snapshot) = &status.tree.lost_tree {
        found.push(Kind::Recovery.problem(
            format!("the tree of the lost cluster is not restored: {snapshot}"),
            format!(
                "run `keepfs backup restore SNAPSHOT - | keepfs tree restore - MOUNT`; to do \
                 without, remove /backup/{LOST_TREE} in the tree"
            ),
        ));
    }

    if status.tree.rehearsal {
        let remedy = "delete it after the trial, and do not use it in production";
        found.push(Kind::Recovery.problem(Status::REHEARSAL, remedy));
    }
}

fn add_notifications(found: &mut Vec<Problem>, status: &Status) {
    for failure in &status.health.failed_notifications {
        let host = &failure.host;
        let remedy = format!("read the log of {host}, and correct the cause; keepfs keeps trying");

        let problem = Kind::Notify.problem(failure, remedy);
        found.push(if failure.node.is_some() { problem } else { problem.on(host) });
    }
}

#[cfg(test)]
pub(crate) mod cases;
