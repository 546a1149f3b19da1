//! Finds the conditions that need an operator.

use super::backups::BackupCounts;
use crate::cluster::following::FollowStatus;
use crate::cluster::health::{Health, Warning};
use crate::cluster::{MemberStatus, Status};
use crate::console::health::LAG_MAX;
use crate::console::member_view::MemberView;
use crate::report::text::skewed_clocks;
use crate::tree::Usage;
use crate::util::{escape, executable};
use serde::Serialize;

/// The share of a limit of the tree at which an alarm opens, in percent.
const FULL_PERCENT: u64 = 90;

#[derive(Serialize)]
pub(super) struct Alarm {
    pub severity: Severity,
    kind: Kind,
    message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Warning,
    Critical,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Readiness,
    Member,
    Mount,
    Disk,
    Observer,
    Job,
    Clock,
    Limit,
    Backup,
    Upgrade,
    Following,
}

impl Kind {
    fn alarm(self, message: String) -> Alarm {
        let severity = if self == Kind::Readiness { Severity::Critical } else { Severity::Warning };
        Alarm { severity, kind: self, message: escape::line(message) }
    }
}

/// Returns the alarms of the cluster and this host, the most urgent first.
pub(super) fn find(
    status: &Status,
    view: &MemberView,
    usage: &Usage,
    unready_reason: Option<String>,
) -> Vec<Alarm> {
    let mut alarms = Vec::from_iter(unready_reason.map(|reason| Kind::Readiness.alarm(reason)));
    alarms.extend(view.stalled_disks.iter().map(|stall| Kind::Member.alarm(stall.to_string())));
    if view.is_complete {
        alarms.extend(view.members.iter().filter_map(member_alarm));
    }
    alarms.extend(view.health.iter().flat_map(Health::warnings).map(health_alarm));
    for (name, offset) in skewed_clocks(&view.members) {
        alarms.push(Kind::Clock.alarm(format!("the clock of {name} is {offset}")));
    }
    alarms.extend(usage_alarm("size", usage.bytes, usage.limits.tree_bytes));
    alarms.extend(usage_alarm("inode", usage.inodes, usage.limits.inodes));
    for reached in &status.reached {
        alarms.push(Kind::Limit.alarm(format!("limit reached in the last hour: {}", reached.says)));
    }
    alarms.extend(executable::replacement().map(|path| {
        Kind::Upgrade
            .alarm(format!("a newer binary is waiting at {path}; restart keepfs to use it"))
    }));
    alarms
}

/// Returns the alarms of the backups. `published` has the lines of `/backup/alarms`, which may
/// quote a command, so viewers get only a count.
pub(super) fn of_backups(
    published: &[String],
    counts: Option<BackupCounts>,
    is_admin: bool,
) -> Vec<Alarm> {
    let nodes_have = |count: usize, what: &str| match count {
        0 => None,
        1 => Some(format!("one backup node has {what}")),
        _ => Some(format!("{count} backup nodes have {what}")),
    };
    let mut messages = Vec::new();
    match counts {
        Some(counts) => {
            messages.extend(nodes_have(counts.failed, "failed"));
            messages.extend(nodes_have(counts.waiting, "no backup yet"));
        }
        None => messages.push("the state of the backups is unknown".to_owned()),
    }

    // An alarm is open a moment before it is published.
    let open = counts.map_or(0, |counts| counts.alarms).max(published.len());
    if is_admin && !published.is_empty() {
        messages.extend(published.iter().map(|line| format!("backup of {line}")));
    } else if open > 0 {
        messages.push(format!("open backup alarms: {open}"));
    }
    messages.into_iter().map(|message| Kind::Backup.alarm(message)).collect()
}

pub(super) fn of_following(status: &FollowStatus) -> Option<Alarm> {
    status.problem().map(|problem| Kind::Following.alarm(problem))
}

fn health_alarm(warning: Warning<'_>) -> Alarm {
    let kind = match warning {
        Warning::Listener(_) | Warning::Ensemble(_) | Warning::Key(_) => Kind::Member,
        Warning::Mount(_) | Warning::Offline(_) => Kind::Mount,
        Warning::Disk(_) | Warning::Tree(_) => Kind::Disk,
        Warning::Observer(_) => Kind::Observer,
        Warning::Job(_) | Warning::Holder(_) => Kind::Job,
    };
    kind.alarm(warning.to_string())
}

fn member_alarm(member: &MemberStatus) -> Option<Alarm> {
    let problem = if member.reachable {
        format!("{} log entries behind", member.behind.filter(|lag| *lag > LAG_MAX)?)
    } else {
        format!("unreachable at {}", member.address)
    };
    Some(Kind::Member.alarm(format!("replica {} is {problem}", member.name)))
}

fn usage_alarm(limit_name: &str, used: u64, limit: u64) -> Option<Alarm> {
    let percent = (used * 100).checked_div(limit).filter(|percent| *percent >= FULL_PERCENT)?;
    let message = format!("the tree is at {percent}% of its {limit_name} limit");
    Some(Kind::Limit.alarm(format!("{message}; `keepfs limits` raises it")))
}
