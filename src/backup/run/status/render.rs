//! Renders the reports in `run`, `verify` and `restore`.

use crate::backup::error::error_text;
use crate::backup::model::walk_notes::Notes;
use crate::backup::read::verify::Report;
use crate::backup::restore::{Owners, Provenance, Restored};
use crate::backup::run::outcome::TaskResult;
use crate::error::Error;
use crate::util::escape;
use bytesize::ByteSize;
use std::fmt::Write;

/// The maximum number of missing files that a restore report lists.
const MISSING_MAX: usize = 100;

/// Renders `run` for a finished job.
pub fn run_report(trigger: &str, results: &[TaskResult]) -> String {
    let mut text = format!("asked = {}\n", escape::line(trigger));
    let mut problem = None;
    for TaskResult { task, began, ended, result } in results {
        write!(text, "\n[{}]\n", escape::line(task.id())).expect("writing to a String cannot fail");
        line(&mut text, "began", began.strftime("%Y-%m-%dT%H:%M:%SZ"));
        line(&mut text, "took", format!("{} s", ended.duration_since(*began).as_secs()));
        let why = match result {
            Ok(outcome) => {
                let manifest = &outcome.manifest;
                line(&mut text, "snapshot", &outcome.name);
                let kind = manifest.kind.name();
                let run = manifest.run.as_ref();
                let reason = run.map(|run| format!(" ({})", run.reason)).unwrap_or_default();
                line(&mut text, "kind", format!("{kind}{reason}"));
                line(&mut text, "size", ByteSize(manifest.bytes));
                if let Some(run) = run {
                    line(&mut text, "entries", run.entries);
                    line(&mut text, "read", ByteSize(run.read));
                }
                line(&mut text, "added", ByteSize(manifest.packs.bytes));
                let read = run.map_or(manifest.bytes, |run| run.read);
                let added = manifest.packs.bytes;
                line(
                    &mut text,
                    "bytes",
                    format!("size:{} read:{read} added:{added}", manifest.bytes),
                );
                let copies: Vec<_> =
                    manifest.holders.iter().map(|holder| holder.replica.as_str()).collect();
                line(&mut text, "copies", copies.join(" "));
                for missed in run.iter().flat_map(|run| &run.missed) {
                    line(&mut text, "missing", format!("{}: {}", missed.path, missed.why));
                }
                outcome.findings.iter().for_each(|findings| list_notes(&mut text, &findings.notes));
                manifest.warning.iter().for_each(|warning| line(&mut text, "warning", warning));
                outcome.complaint()
            }
            Err(error) => Some(error_text(error)),
        };
        problem = problem.or(why);
    }
    match problem {
        None => text + "\nok\n",
        Some(why) => text + &format!("\nfailed: {}\n", escape::line(why)),
    }
}

fn list_notes(text: &mut String, notes: &Notes) {
    let Notes { appended, vanished, keys, daemons, other_filesystems, tagged, reanchored, .. } =
        notes;
    for (key, list) in [
        ("appended", appended),
        ("vanished", vanished),
        ("skipped key", keys),
        ("skipped keepfs", daemons),
        ("skipped mount", other_filesystems),
        ("skipped tagged", tagged),
        ("skipped anchored", reanchored),
    ] {
        list.first.iter().for_each(|path| line(text, key, path.display()));
        if list.count > list.first.len() as u64 {
            line(text, &format!("{key} in all"), list.count);
        }
    }
}

/// Renders the report of a finished verification or drill.
pub fn verify_report(host: &str, result: &Result<Report, Error>) -> String {
    let mut text = format!("host = {host}\n");
    let report = match result {
        Ok(report) => report,
        Err(error) => return text + &format!("\nfailed: {}\n", escape::line(error_text(error))),
    };
    line(&mut text, "snapshot", &report.snapshot);
    if !report.others.is_empty() {
        line(&mut text, "others", report.others.join(" "));
    }
    line(&mut text, "entries", report.entries);
    line(&mut text, "read", ByteSize(report.bytes));
    line(&mut text, "bytes", format!("read:{}", report.bytes));
    report.lost.iter().for_each(|lost| line(&mut text, "lost", lost));
    if let Some(why) = &report.reason {
        line(&mut text, report.state.name(), why);
    }
    match report.problem() {
        None => text + "\nok\n",
        Some(why) => text + &format!("\nfailed: {}\n", escape::line(why)),
    }
}

/// Renders the report of a finished restore.
pub fn restore_report(
    host: &str,
    request: &str,
    result: &Result<(Provenance, Restored), Error>,
    owners: &Owners,
) -> String {
    let mut text = format!("asked = {}, at {host}\n", escape::line(request));
    let (provenance, restored) = match result {
        Ok(outcome) => outcome,
        Err(error) => return text + &format!("\nfailed: {}\n", escape::line(error_text(error))),
    };
    provenance.used.iter().for_each(|used| line(&mut text, "snapshot", &used.snapshot));
    provenance.skipped_lines().iter().for_each(|skipped| line(&mut text, "skipped", skipped));
    provenance.remark_lines().for_each(|remark| line(&mut text, "warning", remark));
    line(&mut text, "entries", restored.entries);
    line(&mut text, "size", ByteSize(restored.bytes));
    owners.changed().take(MISSING_MAX).for_each(|changed| line(&mut text, "owner", changed));
    owners.acl_warning().iter().for_each(|warning| line(&mut text, "warning", warning));
    for missing in restored.missing.iter().take(MISSING_MAX) {
        line(&mut text, "missing", format!("{}: {}", missing.path, missing.why));
    }
    match restore_problem(provenance, restored) {
        None => text + "\nok\n",
        Some(problem) => text + &format!("\nfailed: {problem}\n"),
    }
}

/// Returns why a restore that has ended is incomplete, if it is.
pub(crate) fn restore_problem(provenance: &Provenance, restored: &Restored) -> Option<String> {
    match restored.problem() {
        None if provenance.is_complete() => provenance.omission().map(str::to_owned),
        None if provenance.skipped.iter().any(|it| it.gap.is_some()) => {
            Some("a file was busy or unreadable during its backup".into())
        }
        None => Some("a snapshot cannot be read".into()),
        problem => problem,
    }
}

/// Renders the report of a request that was rejected or interrupted.
pub fn failure_report(trigger: &str, why: &str) -> String {
    format!("asked = {}\n\nfailed: {}\n", escape::line(trigger), escape::line(why))
}

fn line(text: &mut String, key: &str, value: impl ToString) {
    // Escape the value: a file name may contain a newline.
    let value = escape::line(value.to_string());
    writeln!(text, "{key} = {value}").expect("writing to a String cannot fail");
}
