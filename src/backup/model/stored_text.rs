//! The one decoder of backup state that is stored as text.
//!
//! Releases before feature level 4 kept some state only in the wording of their reports. Those
//! reports are still in users' trees. A manifest also has markers in its text fields. Add none: a
//! new fact is a field of its own.
//!
//! Every string here is part of the storage format. Do not reword it.

use crate::backup::strategy::Fault;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Starts the `warning` of a snapshot that an operator has accepted.
pub(crate) const ACCEPTED: &str = "accepted at ";

/// In a manifest's `warning`: the stream has the cluster key.
pub(crate) const CLUSTER_KEY: &str = "it contains the cluster key, so whoever can read it can act \
                                      as a replica: leave the key file out, and rotate the key";

/// A suffix that gives a stored text a meaning.
#[derive(Clone, Copy)]
pub(crate) struct Marker(&'static str);

impl Marker {
    /// On a manifest's `going.by`: an operator has asked for the deletion.
    pub const FORGOTTEN: Marker = Marker(" (forget)");
    /// On a manifest's `reason` or `warning`: an operator can accept the snapshot.
    pub const SOURCE_LOSS: Marker =
        Marker(". If that is intended, run `keepfs backup accept` for this node");
    /// On a manifest's `reason`: nothing is wrong but the entries that the manifest names.
    pub const PARTIAL: Marker = Marker(". Restores use it for its other files");
    /// On the `why` of a missed entry: it is a path or a disk that has lost its data.
    pub const LOST: Marker = Marker(" (lost)");
    /// In a manifest's `warning`: the stream is empty inside its wrapping.
    pub const EMPTY: Marker = Marker(" holds no data");
    /// On a line of `.errors`: the rejected write was an append.
    pub const APPEND: Marker =
        Marker("; the line is missing from the file: edit it, or save it as a whole");

    pub fn set(self, text: &str) -> String {
        format!("{text}{}", self.0)
    }

    /// Returns `text` in a form that does not carry the marker, whatever it quotes.
    pub fn unset(self, text: &str) -> String {
        if self.is_set(text) { format!("{text}.") } else { text.to_owned() }
    }

    /// Returns the text before the marker, or `None` if it has no marker.
    pub fn strip(self, text: &str) -> Option<&str> {
        text.strip_suffix(self.0)
    }

    /// Returns whether one of the parts of `text`, which `; ` separates, has the marker.
    pub fn is_in(self, text: &str) -> bool {
        text.split("; ").any(|part| self.is_set(part))
    }

    pub fn is_set(self, text: &str) -> bool {
        self.strip(text).is_some()
    }
}

/// The `run.reason` of a restic client's snapshot, which names its program and its host.
pub(crate) struct ResticOrigin;

impl ResticOrigin {
    /// Returns the text. Older clients state no `program`.
    pub fn encode(program: &str, host: &str) -> String {
        match program {
            "" => format!("on {host}"),
            program => format!("by {program} on {host}"),
        }
    }

    pub fn host(text: &str) -> &str {
        let after_program = || text.split_once(" on ").map_or("", |(_, host)| host);
        text.strip_prefix("on ").unwrap_or_else(after_program)
    }
}

/// A rejected write to a strategy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rejection {
    /// The file's path, escaped.
    pub path: String,
    pub line: usize,
    pub why: String,
    /// Whether the write was an append, so that the file now lacks a line.
    pub is_append: bool,
}

impl Rejection {
    /// Decodes the lines of `/backup/strategy/.errors`.
    pub fn decode_all(text: &str) -> Vec<Rejection> {
        text.lines().filter_map(Rejection::decode).collect()
    }

    fn decode(text: &str) -> Option<Rejection> {
        let unmarked = Marker::APPEND.strip(text);
        let is_append = unmarked.is_some();
        let text = unmarked.unwrap_or(text);

        text.match_indices(", line ").find_map(|(at, separator)| {
            let (number, why) = text[at + separator.len()..].split_once(": ")?;
            let line = number.parse().ok()?;
            Some(Rejection { path: text[..at].to_owned(), line, why: why.to_owned(), is_append })
        })
    }

    /// Returns its line in `.errors`.
    pub fn encode(&self) -> String {
        format!("{}, {}", self.path, self.fault())
    }

    pub fn fault(&self) -> Fault {
        let why = match self.is_append {
            true => Marker::APPEND.set(&self.why),
            false => Marker::APPEND.unset(&self.why),
        };
        Fault { line: self.line, why }
    }
}

/// A node's `status`, as an older release wrote it.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct OldStatus {
    /// The current step of the run or prune in progress.
    pub activity: Option<String>,
    pub key: Option<String>,
    /// By the task's escaped id.
    pub tasks: BTreeMap<String, OldTask>,
}

/// A task's section in an [`OldStatus`].
#[derive(Debug, Default, PartialEq)]
pub(crate) struct OldTask {
    pub next_due: Option<String>,
    pub failure: Option<OldFailure>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct OldFailure {
    pub at: String,
    pub why: String,
}

impl OldStatus {
    pub fn decode(text: &str) -> OldStatus {
        let fields = report_fields(text);
        let field = |of: &Value, key: &str| of[key].as_str().map(str::to_owned);
        let state = fields["state"].as_str().unwrap_or_default();

        let task = |section: &Value| {
            let failed = section["failed"].as_str().and_then(|text| text.split_once(": "));
            let failure = failed.map(|(at, why)| OldFailure { at: at.into(), why: why.into() });
            let next_due = field(section, "next_due");
            Some((field(section, "task")?, OldTask { next_due, failure }))
        };
        OldStatus {
            activity: state.strip_prefix("running: ").map(str::to_owned),
            key: field(&fields, "key"),
            tasks: fields["tasks"].as_array().into_iter().flatten().filter_map(task).collect(),
        }
    }
}

/// Returns the reason in the last line of a report such as `prune`, if it has failed.
pub(crate) fn report_failure(text: &str) -> Option<&str> {
    text.lines().next_back()?.strip_prefix("failed: ")
}

/// Converts a report such as `run` to JSON.
///
/// Each `key = value` line becomes a field, and each `[TASK]` section an element of `tasks`. Keys
/// that can repeat become arrays.
pub(crate) fn report_fields(text: &str) -> Value {
    let (mut top, mut tasks) = (Map::new(), Vec::<Map<String, Value>>::new());
    for line in text.lines() {
        if let Some(task) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            tasks.push([("task".to_owned(), json!(task))].into_iter().collect());
            continue;
        }
        let (key, value) = match line.split_once(" = ") {
            Some(pair) => pair,
            // The last line of `run`.
            None if line == "ok" => ("result", line),
            None if line.starts_with("failed: ") => ("result", line),
            None => continue,
        };
        let object = match tasks.last_mut() {
            Some(task) if key != "result" => task,
            _ => &mut top,
        };
        let key = key.replace(' ', "_");
        match key.as_str() {
            "problem" | "missing" | "stays" | "goes" | "appended" | "vanished" | "skipped_key"
            | "skipped_keepfs" | "skipped_mount" | "skipped_tagged" => {
                let values = object.entry(key).or_insert_with(|| json!([]));
                values.as_array_mut().into_iter().for_each(|all| all.push(json!(value)));
            }
            "bytes" => {
                for (name, count) in value.split(' ').filter_map(|pair| pair.split_once(':')) {
                    object.insert(format!("{name}_bytes"), json!(count.parse::<u64>().ok()));
                }
            }
            "took" => {
                let seconds = value.trim_end_matches(" s").parse::<u64>().ok();
                object.extend([("took_seconds".into(), json!(seconds)), (key, json!(value))]);
            }
            "copies" => {
                object.insert(key, value.split(' ').collect());
            }
            _ => {
                object.insert(key, json!(value));
            }
        }
    }
    top.insert("tasks".to_owned(), json!(tasks));
    top.into()
}
