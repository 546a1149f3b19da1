//! `keepfs backup check`: shows errors in strategies, the next runs, and what each exclude matches.

use crate::admin::{Daemon, Verb};
use crate::backup::run::{ExcludePreview, TaskPreview};
use crate::cli::print;
use crate::error::Error;
use crate::util::escape;
use serde_json::json;

/// Prints the report, and returns whether all strategies are free of errors.
pub fn run(daemon: &Daemon, node: Option<&str>, json: bool) -> Result<bool, Error> {
    let faults: Vec<String> = daemon.request(Verb::BackupCheck, json!({ "host": node }))?;
    let tasks: Vec<TaskPreview> = match node {
        None if json => Vec::new(),
        _ => daemon.request_stream(Verb::BackupPreview, json!({ "host": node }))?.0,
    };
    let text = match (json, node) {
        (true, None) => format!("{:#}", json!(faults)),
        (true, Some(_)) => format!("{:#}", json!({"faults": faults, "tasks": tasks})),
        (false, _) => {
            let mut lines: Vec<String> = tasks.iter().flat_map(describe).collect();
            lines.extend(faults.iter().cloned());
            lines.extend(faults.is_empty().then(|| match node {
                Some(node) => escape::line(format_args!("the strategy of {node} is valid")),
                None => "all strategies are valid".to_owned(),
            }));
            lines.join("\n")
        }
    };
    print(format!("{text}\n").as_bytes())?;
    Ok(faults.is_empty())
}

/// Returns the output lines for one task, with control characters escaped.
fn describe(task: &TaskPreview) -> Vec<String> {
    let mut lines = vec![format!("{}: {}", task.node, task.task)];
    lines.push(match task.next_runs.is_empty() {
        true => "  next runs: only on request (no `period`)".to_owned(),
        false => format!("  next runs: {}", task.next_runs.join(", ")),
    });
    for ExcludePreview { pattern, matches, examples } in &task.excludes {
        let summary = match *matches {
            None => "has not been tried yet".to_owned(),
            Some(0) => "matches nothing".to_owned(),
            Some(count) if examples.is_empty() => format!("matches {count}"),
            Some(count) => {
                let more = if count > examples.len() as u64 { ", ..." } else { "" };
                format!("matches {count}: {}{more}", examples.join(", "))
            }
        };
        lines.push(format!("  exclude {pattern} {summary}"));
    }
    lines.extend(task.note.iter().map(|note| format!("  note: {note}")));
    lines.extend(task.warnings.iter().map(|warning| format!("  warning: {warning}")));
    lines.push(String::new());
    lines.iter().map(escape::line).collect()
}
