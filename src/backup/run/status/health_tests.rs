//! Tests the verdict on records, and that its presentations agree with it.

use super::expected_tasks::Emptied;
use super::health::*;
use super::record::{HostState, KeyHolder, NodeRecord, TaskState};
use crate::backup::model::manifest::Manifest;
use crate::backup::model::stored_text::report_fields;
use crate::backup::run::status::copies::Copies;
use crate::backup::run::status::expected_tasks::successor;
use crate::backup::run::status::history::History;
use crate::backup::run::status::record::ReviewedTask;
use crate::backup::run::status::sheet::StatusSheet;
use crate::backup::strategy::task::Task;
use jiff::Zoned;
use serde_json::json;

const OLD_HISTORY: &[u8] = include_bytes!("../../../../tests/releases/backup-state/history.json");
const MANIFEST: &[u8] = include_bytes!("../../../../tests/releases/backup-state/manifest.json");
/// An hour after the last good run in [`OLD_HISTORY`].
const NOW: &str = "2026-12-29T00:05:12Z";
const BUCKET: &str = "https://s3.example.org/b";

fn task(line: &str) -> Task {
    let find = |name: &str| (name == "restic").then(|| b"keep = all".to_vec());
    crate::backup::strategy::parse_tasks(line.as_bytes(), &find).remove(0).unwrap()
}

/// Returns a node with one daily task, whose snapshot is on its replica and in the bucket.
fn healthy_node() -> NodeRecord {
    let task = task("full path=/run/src period=1d");
    let mut record = History::from_json(OLD_HISTORY).tasks[&task.id()].clone();
    record.failed = None;
    let row = json!({
        "node": "web", "snapshot": "s", "wanted": 1,
        "copies": {"a": {"state": "ok"}}, "buckets": {BUCKET: {"state": "ok"}},
    });
    let copies = Copies {
        row: serde_json::from_value(row).unwrap(),
        newest: Some(Manifest::from_json(MANIFEST).unwrap()),
        reported: None,
        bucket_errors: Default::default(),
        unknown_snapshots: Default::default(),
        unknown_on_replicas: Default::default(),
    };

    NodeRecord {
        name: "web".into(),
        host: Some("a".into()),
        declared: vec![task.clone()],
        edited: NOW.parse().unwrap(),
        tasks: vec![TaskState { task, record }],
        copies: Some(copies),
        ..NodeRecord::default()
    }
}

fn set_bucket(node: &mut NodeRecord, state: &str) {
    node.copies.as_mut().unwrap().row.buckets.get_mut(BUCKET).unwrap().state = state.into();
}

fn empty_strategy(node: &mut NodeRecord) {
    node.declared.clear();
    node.tasks.clear();
    node.emptied = vec![Emptied::Own];
}

fn review(node: &mut NodeRecord, line: &str) {
    let task = task(line);
    node.reviewed =
        vec![ReviewedTask { successor: successor(&task, &node.declared).map(Task::id), task }];
}

/// Asserts the verdict on a healthy node after `change`, in each of its forms.
#[track_caller]
fn check(health: &str, state: &str, alarms: usize, change: impl FnOnce(&mut NodeRecord)) {
    let mut node = healthy_node();
    change(&mut node);
    let now = NOW.parse().unwrap();
    let verdict = node.verdict(now);
    let sheet = StatusSheet::new(&node, &verdict, now);
    let text = sheet.to_text();
    let fields = sheet.to_json();

    assert_eq!((verdict.health.name(), verdict.alarms.len()), (health, alarms), "{text}");
    assert!(text.starts_with(&format!("state = {state}")), "{text}");
    assert_eq!(json!(verdict.health), fields["health"]);
    let is_healthy = ["ok", "paused", "warning"].contains(&health) && alarms == 0;
    assert_eq!(verdict.is_healthy(), is_healthy, "{text}");

    // The JSON agrees with the text.
    for (key, value) in report_fields(&text).as_object().unwrap() {
        assert!(key == "notice" || fields[key] == *value, "{key} in {text}");
    }
}

/// B33
#[test]
fn a_node_without_a_backup_is_not_healthy() {
    check("ok", "ok", 0, |_| {});
    check("idle", "idle", 0, |it| *it = NodeRecord::default());
    check("waiting", "waiting", 0, |it| it.tasks[0].record.good = None);
    check("waiting", "waiting", 0, |it| {
        it.copies = None;
        it.key = KeyHolder::HostAlone;
    });
    check("waiting", "paused", 0, |it| {
        it.copies = None;
        it.paused = Some("yes".into());
    });
}

/// B33
#[test]
fn failures_outlast_a_retry_and_notices_leave_a_node_healthy() {
    check("failed", "running", 0, |it| {
        it.tasks[0].record.failed = Some("no\nstate = ok".into());
        it.report.activity = Some("beginning".into());
    });
    check("warning", "ok", 0, |it| it.report.prune_failure = Some("no space".into()));
    check("warning", "ok", 0, |it| it.host_state = HostState::StreamsOnly);
    check("paused", "paused", 0, |it| it.paused = Some("yes".into()));
    check("warning", "alarm", 1, |it| it.declared = vec![task("full path=/run/src alarm=1m")]);
}

/// B33
#[test]
fn a_dead_host_or_a_failing_bucket_fails_a_node_before_it_is_an_alarm() {
    let publish = |node: &mut NodeRecord, message: &str| {
        node.published_alarms = std::sync::Arc::new([format!("web: {message}")].into());
    };
    check("failed", "failed", 0, |it| it.host_state = HostState::Away);
    check("failed", "failed", 1, |it| {
        it.host_state = HostState::Observer { scheduler: None };
        publish(it, &missing_host(Some("a")));
    });
    check("ok", "ok", 0, |it| publish(it, &missing_host(Some("a"))));

    check("failed", "failed", 0, |it| {
        set_bucket(it, "failing");
        it.copies.as_mut().unwrap().bucket_errors.insert(BUCKET.into(), "denied".into());
    });
    check("warning", "ok", 0, |it| set_bucket(it, "behind"));
    check("warning", "alarm", 1, |it| {
        set_bucket(it, "behind");
        it.copies.as_mut().unwrap().row.wanted = 2;
        publish(it, &format!("{BUCKET} is behind: it lacks the newest snapshot"));
    });
}

/// B33
#[test]
fn tasks_do_not_disappear_unnoticed() {
    check("failed", "failed", 1, empty_strategy);
    check("paused", "paused", 0, |it| {
        empty_strategy(it);
        it.paused = Some("retired".into());
    });
    check("failed", "failed", 1, |it| {
        review(it, "full path=/run/src period=1d");
        it.reviewed[0].successor = None;
        it.paused = Some("by the observer".into());
    });
    check("warning", "alarm", 1, |it| review(it, "full path=/run/src period=1d alarm=1m"));
    check("ok", "ok", 0, |it| review(it, "full path=/run/src period=1d alarm=26h"));
}

#[test]
fn an_edited_task_succeeds_a_reviewed_one_if_it_does_all_of_its_work() {
    for (before, after, expected) in [
        ("full path=/etc period=1d", "auto path=/etc path=/srv period=2d", true),
        ("full path=/etc/ssh", "full path=/etc", true),
        ("full path=/etc path=/srv", "full path=/etc", false),
        ("full path=/etc period=1d", "full path=/etc", false),
        ("full command=date", "full command='date -u'", true),
        ("full command=date", "full path=/etc", false),
        ("stream alarm=1d", "full path=/etc", false),
    ] {
        let current = [task(after)];
        assert_eq!(successor(&task(before), &current).is_some(), expected, "{before}; {after}");
    }
}

#[test]
fn an_old_history_tells_which_failure_can_be_accepted() {
    let history = History::from_json(OLD_HISTORY);
    assert_eq!(history.tasks["full /run/src"].is_source_loss, Some(true));
    assert_eq!(history.report, None);
}

#[test]
fn a_task_is_overdue_one_period_and_at_most_a_day_after_it_was_due() {
    let friday: Zoned = "2024-01-05T02:00:00[UTC]".parse().unwrap();
    for (settings, has_run, expected) in [
        ("period=1h", true, "2024-01-05T04:00:00Z"),
        ("period=1h", false, "2024-01-05T03:00:00Z"),
        ("period=1h jitter=10m", true, "2024-01-05T04:10:00Z"),
        ("period='1w at fri 02:00'", true, "2024-01-13T02:00:00Z"),
        ("period='0 2 * * 1-5'", true, "2024-01-09T02:00:00Z"),
    ] {
        let text = format!("full path=/a {settings}");
        let task = crate::backup::strategy::parse_tasks(text.as_bytes(), &|_| None).remove(0);
        let at = overdue_at(&task.unwrap().strategy, &friday, has_run).unwrap();
        assert_eq!(at.to_string(), expected, "{settings}");
    }
}

/// B33
#[test]
fn a_source_without_a_period_has_an_alarm_after_two_days() {
    const TASK: &str = "full path=/run/src";
    const OLD: &str = "2026-12-26T00:00:00Z";
    let alarms = |count, change: &dyn Fn(&mut NodeRecord)| match count {
        0 => check("ok", "ok", 0, change),
        _ => check("warning", "alarm", count, change),
    };

    for (settings, last, count) in [
        ("", "2026-12-27T01:00:00Z", 0),
        ("", OLD, 1),
        ("alarm=8d", OLD, 0),
        ("alarm=none", OLD, 0),
        ("period=1d alarm=none", OLD, 0),
        ("period=1w", OLD, 0),
    ] {
        alarms(count, &|it| {
            it.declared = vec![task(&format!("{TASK} {settings}"))];
            it.tasks[0].record.good.as_mut().unwrap().at = last.into();
        });
    }

    // The node's scheduled task is healthy.
    for (lines, writers, count) in [
        ("", "stream", 1),
        ("", "restic", 1),
        ("stream; auto keep=all", "stream", 1),
        ("stream; auto keep=all", "", 0),
        ("stream alarm=none; auto keep=all", "stream", 0),
        ("stream alarm=none", "restic", 1),
        ("restic alarm=none", "restic", 0),
    ] {
        alarms(count, &|it| {
            it.declared.extend(lines.split_terminator(';').map(task));
            it.last_written.insert(writers, OLD.parse().unwrap());
        });
    }

    let stop = |node: &mut NodeRecord| {
        node.declared.clear();
        node.tasks[0].task = Task::of_streams();
        node.tasks[0].record.good.as_mut().unwrap().at = OLD.into();
    };
    type Change = fn(&mut NodeRecord);
    let changes: [(&str, usize, Change); 5] = [
        ("warning", 1, |_| {}),
        ("paused", 0, |it| it.paused = Some("retired".into())),
        ("ok", 0, |it| it.name = crate::tree::TREE_NODE.into()),
        ("ok", 0, |it| it.has_retired_streams = true),
        ("warning", 1, |it| {
            it.declared = vec![task("stream alarm=none")];
            review(it, "stream");
        }),
    ];
    for (health, count, change) in changes {
        check(health, "", count, |it| {
            stop(it);
            change(it);
        });
    }
}
