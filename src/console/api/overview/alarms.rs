//! Presents the cluster's problems as the Overview's health and alarms.

use crate::cluster::Status;
use crate::report::problems::{self, Kind, Margin, Problem, Severity, Verdict};
use crate::report::text;
use serde::Serialize;

const BACKUP_REMEDY: &str = "run `keepfs backup status`";

#[derive(Serialize)]
pub(super) struct Alarms {
    health: Health,
    verdict: Verdict,
    margin: Option<Margin>,
    summary: String,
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
    repeats_remedy: bool,
    related_to: Option<usize>,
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
    /// `lacks_backups` says that the page could not get its report of the backups.
    pub fn new(
        status: &Status,
        mut problems: Vec<Problem>,
        is_admin: bool,
        lacks_backups: bool,
    ) -> Alarms {
        // A host without a quorum can have no current report, and has said so.
        let lacks_backups = lacks_backups && status.quorum;
        let unknown = Kind::Backup.problem("the state of the backups is unknown", BACKUP_REMEDY);
        let unknown = Vec::from_iter(lacks_backups.then_some(unknown));
        let summary = text::headline(status, &[&problems[..], &unknown].concat());

        if !is_admin {
            hide_backups(&mut problems);
        }
        problems.extend(unknown);

        let health = if problems.iter().any(|problem| problem.kind.stops_writes()) {
            Health::Unavailable
        } else if problems.is_empty() {
            Health::Healthy
        } else {
            Health::Degraded
        };

        let verdict = Verdict::of(&problems);
        let causes = problems::related_to(&problems);
        let alarms = problems.into_iter().zip(causes).map(|(it, cause)| alarm(it, cause)).collect();
        Alarms { health, verdict, margin: Margin::of(status), summary, alarms }
    }
}

/// Replaces the problems of backups by their number, because they may quote a command.
fn hide_backups(problems: &mut Vec<Problem>) {
    let is_private =
        |it: &mut Problem| matches!(it.kind, Kind::Backup | Kind::BackupLost | Kind::KeyExposed);
    let private = Vec::from_iter(problems.extract_if(.., is_private));
    let Some(worst) = private.first() else { return };

    let awaited =
        worst.awaits.clone().filter(|_| private.iter().all(|it| it.awaits == worst.awaits));
    let message = format!("open backup alarms: {}", private.len());
    problems.push(worst.kind.problem(message, BACKUP_REMEDY).awaiting(awaited));
}

fn alarm(problem: Problem, related_to: Option<usize>) -> Alarm {
    let repeats_remedy = problem.repeats_remedy();
    let Problem { kind, severity, message, remedy, .. } = problem;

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
        | Kind::Notify
        | Kind::TooFewReplicas
        | Kind::Clone
        | Kind::KeyRotation
        | Kind::MissedRotation
        | Kind::OtherKey
        | Kind::KeyFile => "member",
        Kind::OwnMountLost | Kind::MountLost | Kind::Offline | Kind::SubtreeReplaced => "mount",
        Kind::DiskFilling => "disk",
        Kind::ObserverMissing => "observer",
        Kind::Job | Kind::LockHolder | Kind::UnsafeLock | Kind::UnsavedFile => "job",
        Kind::Watcher => "job",
        Kind::Clock => "clock",
        Kind::TreeFull | Kind::TreeFilling | Kind::LimitReached => "limit",
        Kind::Backup | Kind::BackupLost | Kind::KeyExposed | Kind::Recovery => "backup",
        Kind::BackupsRefused => "backup",
        Kind::Upgrade => "upgrade",
        Kind::Following => "following",
    };
    Alarm { severity, kind, message, remedy, page, repeats_remedy, related_to }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::member_view::MemberView;
    use crate::report::problems::cases::{self, Case};
    use serde_json::{Value, json};
    use std::process::Command;

    /// Returns the reply of a replica's console, whose leader sees the members as `leader` does.
    fn reply(mut status: Status, leader: &Status, is_admin: bool) -> Value {
        let view = json!({
            "host": "x", "is_complete": true, "round_trips": {}, "health": leader.health,
            "members": leader.members, "stalled_disks": [],
        });
        serde_json::from_value::<MemberView>(view).unwrap().apply_to(&mut status);

        json!(Alarms::new(&status, problems::find(&status), is_admin, false))
    }

    #[test]
    fn the_overview_shows_each_problem() {
        for case in Case::all() {
            let health = if case.fails("writes") { "unavailable" } else { "degraded" };
            let severity = case.severity();
            let shown = reply(case.status, &cases::with(&[]), true);

            assert_eq!(shown["health"], health, "{shown}");
            assert_eq!(shown["verdict"], severity, "{shown}");
            assert_eq!(shown["alarms"][0]["severity"], severity, "{shown}");
            assert_eq!(shown["alarms"][0]["message"], case.problem.message);
            assert_eq!(shown["alarms"][0]["remedy"], case.problem.remedy);
        }
    }

    #[test]
    fn a_follower_learns_of_a_lag_from_the_leader() {
        let leader = cases::with(&[("members/0/behind", json!(20_000))]);
        let shown = reply(cases::with(&[]), &leader, true);

        assert_eq!(shown["margin"], json!({"voters": 3, "working": 2, "spare": 0}));
    }

    /// Needs Node.js, so `.cargo/runner` keeps it out of the quick tier.
    #[test]
    fn the_rendered_page_has_the_first_line_of_the_status() {
        let mut replies = Vec::new();
        let mut expected = Vec::new();
        for is_admin in [true, false] {
            for case in Case::all() {
                expected.push(text::headline(&case.status, &problems::find(&case.status)));
                replies.push(reply(case.status, &cases::with(&[]), is_admin));
            }
        }

        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("replies.json"), json!(replies).to_string()).unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/console/verdict_text.mjs");
        let output = Command::new("node").arg(script).current_dir(&directory).output();
        let output = output.expect("Node.js is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let pages: Vec<String> = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(pages.len(), expected.len());
        for (page, headline) in pages.iter().zip(expected) {
            let is_critical =
                page.starts_with("Unavailable") || page.starts_with("Needs attention now");
            assert!(page.contains(&headline), "{page} lacks {headline}");
            assert_eq!(is_critical, headline.starts_with("CRITICAL"), "{page}");
        }
    }
}
