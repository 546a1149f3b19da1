//! Presents a node's record and verdict, as the text of `status` and as JSON.

use super::health::{Finding, Verdict};
use super::history::{age, parse_time};
use super::record::{HostState, NodeRecord, TaskState};
use crate::backup_api::backups::{Health, ProblemKind};
use crate::backup_api::snapshots::time_of;
use crate::util::escape;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

/// The keys and values of a node's status.
pub(crate) struct StatusSheet {
    node: Section,
    /// By the task's escaped id.
    tasks: Vec<(String, Section)>,
}

/// Keys and their values, in the order of display. Each value is escaped.
#[derive(Default)]
struct Section(Vec<(&'static str, Field)>);

enum Field {
    Text(String),
    /// One line in text, and an array in JSON.
    Words(Vec<String>),
    /// A line for each in text, and an array in JSON.
    Lines(Vec<String>),
}

impl StatusSheet {
    pub fn new(record: &NodeRecord, verdict: &Verdict, now: Timestamp) -> StatusSheet {
        let mut node = Section::default();
        node.text("state", Some(state(record, verdict)));
        node.text("health", Some(verdict.health.name()));
        node.text("host", Some(record.host.as_deref().unwrap_or_default()));
        if let HostState::Observer { scheduler } = &record.host_state {
            let scheduler = scheduler.as_deref().unwrap_or("none: the host is not connected");
            node.text("scheduler", Some(scheduler));
        }
        node.text("unreviewed", record.unreviewed.as_ref());
        if let Some(row) = record.copies.as_ref().and_then(|copies| copies.reported.as_ref()) {
            let cells = row.copies.iter().chain(&row.buckets);
            node.words("copies", cells.map(|(holder, copy)| format!("{holder}={}", copy.state)));
        }
        node.text("paused", record.paused.as_ref());
        node.text("key", record.report.key.as_ref());

        node.lines("alarm", verdict.alarms.iter().map(|alarm| &alarm.message));
        node.lines("problem", without_own_key(&verdict.failures));
        node.lines("notice", without_own_key(&verdict.notices));

        let section = |it: &TaskState| (escape::line(it.task.id()), task_section(record, it, now));
        StatusSheet { node, tasks: record.tasks.iter().map(section).collect() }
    }

    pub fn to_text(&self) -> String {
        let tasks = self.tasks.iter().map(|(id, it)| format!("\n[{id}]\n{}", it.to_text()));
        self.node.to_text() + &tasks.collect::<String>()
    }

    pub fn to_json(&self) -> Value {
        let task = |(id, section): &(String, Section)| {
            let mut object = section.to_json();
            object.insert("task".into(), json!(id));
            Value::Object(object)
        };
        let mut object = self.node.to_json();
        object.insert("tasks".into(), self.tasks.iter().map(task).collect());

        // Scripts read `alarm` as a string.
        if let Some(Value::Array(alarms)) = object.remove("alarm") {
            object.insert("alarm".into(), json!(alarms.last()));
            object.insert("alarms".into(), alarms.into());
        }
        object.into()
    }
}

fn state(record: &NodeRecord, verdict: &Verdict) -> String {
    if let Some(activity) = &record.report.activity {
        return format!("running: {activity}");
    }
    let state = match verdict.health {
        Health::Failed => "failed",
        _ if !verdict.alarms.is_empty() => "alarm",
        _ if record.paused.is_some() => "paused",
        Health::Idle => "idle: `strategy` names nothing to back up, and there is no backup yet",
        Health::Waiting => "waiting: a task has no backup yet",
        Health::Ok | Health::Warning | Health::Paused | Health::Unknown => "ok",
    };
    state.to_owned()
}

/// Returns the messages of the findings that no other key shows.
fn without_own_key(findings: &[Finding]) -> impl Iterator<Item = &String> {
    use ProblemKind::{Drill, RecoveryKey, Run, Snapshot, Unreviewed};
    let has_key = |kind| matches!(kind, Run | Drill | Snapshot | Unreviewed | RecoveryKey);
    findings.iter().filter(move |it| !has_key(it.kind)).map(|it| &it.message)
}

fn task_section(node: &NodeRecord, state: &TaskState, now: Timestamp) -> Section {
    let TaskState { task, record } = state;
    let with_age = |at: &str| match parse_time(at) {
        Some(time) => format!("{at}, {} ago", age(time, now)),
        None => at.to_owned(),
    };

    let mut section = Section::default();
    match &record.good {
        Some(good) => {
            // Show the time in the snapshot's name, so that it can be used as a selector.
            let at = time_in_name(&good.snapshot).unwrap_or_else(|| good.at.clone());
            section.text("last good", Some(with_age(&at)));
            section.text("snapshot", Some(&good.snapshot));
            section.words("copies", good.copies.iter());
        }
        None => section.text("last good", Some("never")),
    }
    let size = |(bytes, files)| {
        format!(
            "{} in {files} {}",
            bytesize::ByteSize(bytes),
            if files == 1 { "file" } else { "files" }
        )
    };
    section.text("directory", record.directory.map(size));
    section.text("warning", record.warning.as_ref());

    // A retry has overwritten the times of the failed run, so its start stands in for them.
    let failed_at = record.ended.as_deref().or(record.began.as_deref()).unwrap_or_default();
    section.text("failed", record.failed.as_ref().map(|why| format!("{failed_at}: {why}")));

    if let Some(drill) = node.history.drills.get(&task.id()).map(|drill| &drill.past) {
        let failed_at = drill.ended.as_deref().or(drill.began.as_deref()).unwrap_or_default();
        match &drill.failed {
            Some(why) => section.text("drill failed", Some(format!("{failed_at}: {why}"))),
            None => section.text("last drill", drill.ended.as_deref().map(with_age)),
        }
    }
    section.text("next due", node.report.next_due.get(&task.id()));
    section
}

/// Returns the time in a snapshot's name, in RFC 3339.
fn time_in_name(snapshot: &str) -> Option<String> {
    let (day, clock) = time_of(snapshot).split_once('T')?;
    Some(format!("{day}T{}", clock.replace('-', ":")))
}

impl Section {
    fn text(&mut self, key: &'static str, value: Option<impl AsRef<str>>) {
        self.0.extend(value.map(|value| (key, Field::Text(escape::line(value.as_ref())))));
    }

    fn words(&mut self, key: &'static str, words: impl Iterator<Item = impl AsRef<str>>) {
        self.0.push((key, Field::Words(words.map(|it| escape::line(it.as_ref())).collect())));
    }

    fn lines<'a>(&mut self, key: &'static str, lines: impl Iterator<Item = &'a String>) {
        let lines = Vec::from_iter(lines.map(escape::line));
        if !lines.is_empty() {
            self.0.push((key, Field::Lines(lines)));
        }
    }

    fn to_text(&self) -> String {
        let render = |(key, field): &(&str, Field)| match field {
            Field::Text(text) => format!("{key} = {text}\n"),
            Field::Words(words) => format!("{key} = {}\n", words.join(" ")),
            Field::Lines(lines) => lines.iter().map(|line| format!("{key} = {line}\n")).collect(),
        };
        self.0.iter().map(render).collect()
    }

    fn to_json(&self) -> Map<String, Value> {
        let value = |field: &Field| match field {
            Field::Text(text) => json!(text),
            Field::Words(all) | Field::Lines(all) => json!(all),
        };
        self.0.iter().map(|(key, field)| (key.replace(' ', "_"), value(field))).collect()
    }
}
