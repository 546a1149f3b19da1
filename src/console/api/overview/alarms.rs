//! Presents the cluster's problems as the Overview's health and alarms.

use crate::cluster::problems::{Kind, Problem, Severity};
use serde::Serialize;

const BACKUP_REMEDY: &str = "run `keepfs backup status`";

#[derive(Serialize)]
pub(super) struct Alarms {
    health: Health,
    alarms: Vec<Alarm>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Health {
    Healthy,
    /// Writes work, but an alarm is open.
    Degraded,
    /// This host cannot write.
    Unavailable,
}

#[derive(Serialize)]
struct Alarm {
    severity: Severity,
    kind: &'static str,
    message: String,
    remedy: String,
    page: Option<Page>,
}

/// The page that has an alarm's details.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Page {
    Backups,
    Jobs,
    Locks,
}

impl Alarms {
    /// The problem of a backup may quote a command, so viewers get only their number.
    /// `lacks_backups` says that the page could not get its report of the backups.
    pub fn new(mut problems: Vec<Problem>, is_admin: bool, lacks_backups: bool) -> Alarms {
        let is_private = |problem: &mut Problem| {
            !is_admin && matches!(problem.kind, Kind::Backup | Kind::BackupLost | Kind::KeyExposed)
        };
        let private = Vec::from_iter(problems.extract_if(.., is_private));
        let message = format!("open backup alarms: {}", private.len());
        problems.extend(private.first().map(|worst| worst.kind.problem(message, BACKUP_REMEDY)));

        if lacks_backups {
            let message = "the state of the backups is unknown";
            problems.push(Kind::Backup.problem(message, BACKUP_REMEDY));
        }

        let health = if problems.iter().any(|problem| problem.kind.stops_writes()) {
            Health::Unavailable
        } else if problems.is_empty() {
            Health::Healthy
        } else {
            Health::Degraded
        };
        Alarms { health, alarms: problems.into_iter().map(alarm).collect() }
    }
}

fn alarm(Problem { kind, severity, message, remedy }: Problem) -> Alarm {
    let page = match kind {
        Kind::Backup | Kind::BackupLost | Kind::KeyExposed | Kind::Recovery => Some(Page::Backups),
        Kind::Job => Some(Page::Jobs),
        Kind::LockHolder => Some(Page::Locks),
        _ => None,
    };

    let kind = match kind {
        Kind::NoQuorum | Kind::NotServing => "readiness",
        Kind::Unreachable
        | Kind::Lagging
        | Kind::OwnDiskStalled
        | Kind::DiskStalled
        | Kind::ClosedListener
        | Kind::OldEnsemble
        | Kind::Setting
        | Kind::TooFewReplicas
        | Kind::Clone
        | Kind::KeyRotation
        | Kind::KeyFile => "member",
        Kind::OwnMountLost | Kind::MountLost | Kind::Offline => "mount",
        Kind::DiskFilling => "disk",
        Kind::ObserverMissing => "observer",
        Kind::Job | Kind::LockHolder | Kind::UnsafeLock | Kind::UnsavedFile => "job",
        Kind::Clock => "clock",
        Kind::TreeFull | Kind::TreeFilling | Kind::LimitReached => "limit",
        Kind::Backup | Kind::BackupLost | Kind::KeyExposed | Kind::Recovery => "backup",
        Kind::Upgrade => "upgrade",
        Kind::Following => "following",
    };
    Alarm { severity, kind, message, remedy, page }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::problems::{self, cases::Case};

    #[test]
    fn the_overview_shows_each_problem() {
        for case in Case::all() {
            let shown = serde_json::json!(Alarms::new(problems::find(&case.full), true, false));
            let health = if case.fails("writes") { "unavailable" } else { "degraded" };

            assert_eq!(shown["health"], health, "{shown}");
            assert_eq!(shown["alarms"][0]["severity"], case.severity(), "{shown}");
            assert_eq!(shown["alarms"][0]["message"], case.problem.message);
            assert_eq!(shown["alarms"][0]["remedy"], case.problem.remedy);
        }
    }
}
