//! The reporting subcommands of `keepfs backup`: `status`, `list`, `ls`, `verify` and `matrix`.

use super::restore;
use crate::admin::{Daemon, ReadHeader, SnapshotRow, Verb, VerifyEvent};
use crate::backup::model::entry::{Entry, EntryKind};
use crate::backup::read::verify::Report;
use crate::backup::restore::{Frame, Output, receive};
use crate::backup::run::NodeStatus;
use crate::backup::run::status::matrix::{Copy, Row, columns};
use crate::backup::run::status::summary::Assessment;
use crate::cli::print;
use crate::error::Error;
use crate::report::text::table;
use crate::util::escape;
use crate::util::threads;
use crate::util::units::age;
use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use std::io::{self, BufRead, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Interval between status requests for the progress display.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the status of one node or of all, and returns whether they are all healthy.
pub fn status(
    daemon: &Daemon,
    node: Option<&str>,
    json: bool,
    allow_waiting: bool,
    is_verbose: bool,
) -> Result<bool, Error> {
    let nodes = request_status(daemon, node)?;

    if json {
        let rows: Vec<Value> = nodes.iter().map(as_json).collect();
        print(format!("{:#}\n", Value::from(rows)).as_bytes())?;
    } else if nodes.is_empty() {
        print(b"There are no backups yet; `keepfs backup schedule PATH` sets one up.\n")?;
    } else if !is_verbose {
        print(as_table(&nodes).as_bytes())?;
    } else {
        print(nodes.iter().map(as_text).collect::<Vec<_>>().join("\n").as_bytes())?;
    }

    let passes = |it: &Assessment| it.is_healthy || allow_waiting && it.is_waiting;
    Ok(nodes.iter().all(|node| passes(&node.assessment)))
}

fn request_status(daemon: &Daemon, node: Option<&str>) -> Result<Vec<NodeStatus>, Error> {
    daemon.request(Verb::BackupStatus, json!({ "host": node }))
}

/// Prints an error and returns `false` if the daemon has no quorum, since its reports then show
/// only the last known state.
pub(super) fn check_quorum(daemon: &Daemon) -> Result<bool, Error> {
    let has_quorum: bool = daemon.request(Verb::BackupQuorum, Value::Null)?;
    if !has_quorum {
        crate::cli::print_error(
            "there is no quorum, so this report may be outdated; `keepfs status` has the cause",
        );
    }
    Ok(has_quorum)
}

/// Calls `wait` and returns its result. On a terminal, shows the node's running task until then.
pub fn with_progress<T>(daemon: &Daemon, node: &str, wait: impl FnOnce() -> T) -> T {
    let style = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}");
    let bar = ProgressBar::no_length().with_style(style.expect("the template is well-formed"));
    if !bar.is_hidden() {
        let bar = bar.clone();
        let daemon = daemon.clone();
        let node = node.to_owned();
        // The thread is detached, because a reply can take long. If it fails to start, no progress
        // is shown.
        let _ = threads::detach("progress", move || {
            while !bar.is_finished() {
                let row = request_status(&daemon, Some(&node)).unwrap_or_default().pop();
                bar.set_message(match row.and_then(|row| row.assessment.activity) {
                    Some(activity) => format!("running: {}", escape::line(activity)),
                    None => "waiting for its host".to_owned(),
                });
                bar.tick();
                std::thread::sleep(PROGRESS_INTERVAL);
            }
        });
    }
    let outcome = wait();
    bar.finish_and_clear();
    outcome
}

/// Renders a row for each node, and the reasons below.
fn as_table(nodes: &[NodeStatus]) -> String {
    let mut rows = Vec::new();
    let mut notes = String::new();

    for row in nodes {
        let brief = &row.assessment.brief;
        let (good, others): (Vec<_>, Vec<_>) = brief.copies.iter().partition(|it| it.1 == "ok");
        let mut copies = format!("{} of {}", good.len(), brief.copies.len());
        copies.extend(others.iter().map(|(holder, state)| format!(", {holder}={state}")));

        let last_good = brief.age_seconds.or(brief.last_good_seconds);
        let remark = if brief.is_partial { ", partial" } else { "" };
        let size = |bytes: Option<u64>| bytes.map_or("-".into(), |it| ByteSize(it).to_string());
        rows.push(vec![
            row.node.clone(),
            brief.verdict.clone(),
            row.host.clone().unwrap_or("-".into()),
            last_good.map_or("never".into(), |seconds| format!("{} ago{remark}", age(seconds))),
            brief.next_due.clone().unwrap_or("-".into()),
            size(brief.space.map(|it| it.stored_bytes)),
            size(brief.space.map(|it| it.waiting_bytes)),
            if brief.copies.is_empty() { "-".into() } else { copies },
        ]);

        let activity = row.assessment.activity.as_ref().map(|step| format!("running: {step}"));
        for note in brief.reasons.iter().chain(&activity) {
            notes += &format!("{}: {}\n", escape::line(&row.node), escape::line(note));
        }
    }

    let heading =
        ["NODE", "HEALTH", "HOST", "LAST GOOD", "NEXT RUN", "STORED", "IN GRACE", "COPIES"];
    let gap = if notes.is_empty() { "" } else { "\n" };
    table(&heading, &rows, Vec::clone) + gap + &notes
}

fn as_text(row: &NodeStatus) -> String {
    format!("node = {}\n{}", escape::line(&row.node), escape::lines(&row.status))
}

fn as_json(row: &NodeStatus) -> Value {
    let mut value = row.assessment.fields.clone();
    value["node"] = json!(row.node);
    value["host"] = json!(row.host);
    value["host_is_here"] = json!(row.is_here);
    value["age_seconds"] = json!(row.assessment.brief.age_seconds);
    value["space"] = json!(row.assessment.brief.space);
    value["healthy"] = json!(row.assessment.is_healthy);
    value
}

/// Prints the snapshots of one node or of all. Never returns `false`.
pub fn list(daemon: &Daemon, node: Option<&str>, json: bool) -> Result<bool, Error> {
    let rows: Value = daemon.request(Verb::BackupList, json!({ "host": node }))?;
    if json {
        print(format!("{rows:#}\n").as_bytes())?;
        return Ok(true);
    }
    let parse_error = |error: serde_json::Error| Error::Other(error.to_string());
    let rows: Vec<SnapshotRow> = serde_json::from_value(rows).map_err(parse_error)?;
    let heading = ["NODE", "SNAPSHOT", "STATE", "KIND", "SIZE", "ADDED", "COPIES", "OF"];
    let text = table(&heading, &rows, |row| {
        let mut source = match (&row.dump, &row.command) {
            (Some(dump), Some(command)) => {
                format!("{dump}: {}", command.replace(char::is_control, "?"))
            }
            _ => row.of.join(" "),
        };
        let stated = row.restic_host.iter().map(crate::util::escape::line);
        source.extend(stated.map(|host| format!(" on {host}")));

        // A task that a replica ran has that replica as its first copy.
        let is_written = row.command.is_none() && row.of.iter().all(|it| !it.starts_with('/'));
        let outsider = if row.outsider { "outsider " } else { "" };
        let writer = row.writer.iter().filter(|it| row.copies.first() != Some(it) || is_written);
        source.extend(writer.map(|writer| format!(" from {outsider}{writer}")));
        source.extend(row.problem.iter().map(|problem| format!(" ({problem})")));
        let or_dash = |text: &str| if text.is_empty() { "-".into() } else { text.to_owned() };
        vec![
            row.node.clone(),
            row.snapshot.clone(),
            row.state.clone(),
            or_dash(&row.kind),
            ByteSize(row.bytes).to_string(),
            ByteSize(row.added).to_string(),
            or_dash(&row.copies.join(",")),
            source,
        ]
    });
    print(text.as_bytes())?;
    Ok(true)
}

/// Verifies `target`, prints the result, and returns whether all data was readable.
pub fn verify(daemon: &Daemon, target: &str, json: bool) -> Result<bool, Error> {
    let (total_bytes, body): (Option<u64>, _) =
        daemon.request_stream(Verb::BackupVerify, json!({"target": target}))?;
    let report = await_report(total_bytes, body)?;
    let is_intact = report.lost.is_empty();
    if json {
        let text = serde_json::to_string_pretty(&report).expect("a report always serializes");
        print(format!("{text}\n").as_bytes())?;
        return Ok(is_intact);
    }
    report.lost.iter().for_each(|lost| crate::cli::print_error(format!("lost: {lost}")));
    let Report { snapshot, entries, bytes: read, state, .. } = &report;
    for other in &report.others {
        print(format!("{other}: {}\n", Report::verdict(true)).as_bytes())?;
    }
    let verdict = Report::verdict(is_intact);
    let summary = format!(
        "{snapshot}: {verdict}; {entries} entries, {}; {}\n",
        ByteSize(*read),
        state.name()
    );
    print(summary.as_bytes())?;
    Ok(is_intact)
}

/// Shows the daemon's progress messages until the final report arrives, and returns the report.
fn await_report(total_bytes: Option<u64>, body: impl BufRead) -> Result<Report, Error> {
    let bar = restore::progress_bar(total_bytes);
    for line in body.lines() {
        let line = line.map_err(Error::network("read from", "the daemon"))?;
        match serde_json::from_str(&line).map_err(|error| Error::Other(error.to_string()))? {
            VerifyEvent::Read(bytes) => bar.set_position(bytes),
            VerifyEvent::Ended(report) => {
                bar.finish_and_clear();
                return Ok(report);
            }
            VerifyEvent::Failed(reason) => {
                bar.finish_and_clear();
                return Err(Error::Other(reason));
            }
        }
    }
    Err(Error::Other("the daemon closed the connection before the verification finished".into()))
}

/// Prints the replication matrix. Returns whether each node's newest snapshot is on every replica
/// and bucket that should store it.
pub fn matrix(daemon: &Daemon, json: bool) -> Result<bool, Error> {
    let rows: Vec<Row> = daemon.request(Verb::BackupMatrix, Value::Null)?;
    let is_copy_ok = |copy: &Copy| ["ok", "elsewhere"].contains(&copy.state.as_str());
    let is_row_ok = |row: &Row| {
        row.snapshot.is_some()
            && row.complaint().is_none()
            && row.copies.values().chain(row.buckets.values()).all(is_copy_ok)
    };
    if json {
        let text = serde_json::to_string_pretty(&rows).expect("rows always serialize");
        print(format!("{text}\n").as_bytes())?;
        return Ok(rows.iter().all(is_row_ok));
    }
    let mut heading = vec!["NODE", "NEWEST", "AGE", "VERIFIED"];
    let columns = columns(&rows);
    heading.extend(&columns);
    let now = Timestamp::now();
    let ago = |at: Option<&String>| match at.and_then(|at| at.parse().ok()) {
        Some(at) => age(now.duration_since(at).as_secs().try_into().unwrap_or(0)),
        None => "never".to_owned(),
    };
    let text = table(&heading, &rows, |row| {
        let newest = row.snapshot.clone().unwrap_or_else(|| "-".into());
        let verified = row.verified.as_ref().map(|verified| &verified.at);
        let mut cells = vec![row.node.clone(), newest, ago(row.finished.as_ref()), ago(verified)];
        cells.extend(columns.iter().map(|column| row.cell(column)));
        cells
    });
    print(text.as_bytes())?;
    Ok(rows.iter().all(is_row_ok))
}

/// Lists the entries of `target`, and returns whether the listing is complete.
pub fn ls(daemon: &Daemon, target: &str, recursive: bool, json: bool) -> Result<bool, Error> {
    let max_depth = if recursive { usize::MAX } else { 1 };
    let arguments = json!({"target": target, "names": max_depth, "output": Output::Tree});
    let (header, mut body): (ReadHeader, _) = daemon.request_stream(Verb::BackupRead, arguments)?;
    restore::report_skipped(&header);
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut path, mut depth, mut lost) = (PathBuf::new(), 0, !header.provenance.is_complete());
    loop {
        let frame = receive(&mut body).map_err(Error::network("read from", "the daemon"))?;
        let written = match frame {
            Frame::Entry(entry) => {
                depth += 1;
                if depth > 1 {
                    path.push(String::from_utf8_lossy(&entry.name).as_ref());
                }
                // For a directory, list its entries but not the directory itself.
                match depth > 1 || !header.is_directory {
                    true => writeln!(out, "{}", format_entry(&path, &entry, json)),
                    false => Ok(()),
                }
            }
            Frame::End => {
                depth -= 1;
                path.pop();
                Ok(())
            }
            Frame::Lost { why, .. } => {
                lost = true;
                crate::cli::print_error(format!(
                    "the contents of {} are lost: {why}",
                    path.display()
                ));
                Ok(())
            }
            Frame::Dense | Frame::Data(_) | Frame::Hole(_) => Ok(()),
        };
        match written.and_then(|()| if depth == 0 { out.flush() } else { Ok(()) }) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(!lost),
            written => written.map_err(Error::file("write", "standard output"))?,
        }
        if depth == 0 {
            return Ok(!lost);
        }
    }
}

/// Formats an entry like `ls -l`, or as a JSON object.
pub fn format_entry(path: &Path, entry: &Entry, json: bool) -> String {
    let path = match path.as_os_str().is_empty() {
        true => String::from_utf8_lossy(&entry.name).into_owned(),
        false => path.to_string_lossy().into_owned(),
    };
    if json {
        return entry_to_json(&path, entry).to_string();
    }
    let (letter, link, modified) = (type_names(&entry.kind).0, link_target(entry), modified(entry));
    let (user, group) = entry.owner.unwrap_or_default();
    let modified = modified.map(|at| at.to_zoned(TimeZone::system()));
    let modified = modified.map(|at| at.strftime("%Y-%m-%d %H:%M").to_string());
    let link = link.map(|to| format!(" -> {to}")).unwrap_or_default();
    let shown = escape::line(format!("{path}{link}").replace(char::is_control, "?"));
    format!(
        "{letter}{} {user:>5} {group:>5} {:>12} {:16} {shown}",
        permissions(entry.mode.unwrap_or_default()),
        entry.size,
        modified.unwrap_or_default(),
    )
}

pub fn entry_to_json(path: &str, entry: &Entry) -> Value {
    let (user, group) = entry.owner.unwrap_or_default();
    json!({
        "path": path, "type": type_names(&entry.kind).1, "size": entry.size, "user": user,
        "group": group, "mode": entry.mode.map(|mode| format!("{mode:04o}")),
        "modified": modified(entry).map(|at| at.to_string()), "link": link_target(entry),
        "uid": user, "gid": group,
    })
}

/// Returns a file type's letter in `ls -l` and its name in JSON.
fn type_names(kind: &EntryKind) -> (char, &'static str) {
    match kind {
        EntryKind::File => ('-', "file"),
        EntryKind::Directory => ('d', "directory"),
        EntryKind::Link(_) => ('l', "link"),
        EntryKind::Pipe => ('p', "pipe"),
        EntryKind::Socket => ('s', "socket"),
        EntryKind::Block(_) => ('b', "block"),
        EntryKind::Character(_) => ('c', "character"),
    }
}

fn link_target(entry: &Entry) -> Option<String> {
    let EntryKind::Link(to) = &entry.kind else { return None };
    Some(String::from_utf8_lossy(to).into_owned())
}

fn modified(entry: &Entry) -> Option<Timestamp> {
    entry.modified.and_then(|(at, nanos)| Timestamp::new(at, nanos as i32).ok())
}

/// Formats a mode like `ls -l`, for example `rwsr-xr-x`.
fn permissions(mode: u32) -> String {
    let part = |shift: u32, special: u32, letters: [char; 2]| {
        let bits = mode >> shift;
        let last = match (mode & special != 0, bits & 1 != 0) {
            (true, true) => letters[0],
            (true, false) => letters[1],
            (false, true) => 'x',
            (false, false) => '-',
        };
        let pick = |bit, letter| if bits & bit != 0 { letter } else { '-' };
        [pick(4, 'r'), pick(2, 'w'), last]
    };
    let parts = [
        part(6, libc::S_ISUID, ['s', 'S']),
        part(3, libc::S_ISGID, ['s', 'S']),
        part(0, libc::S_ISVTX, ['t', 'T']),
    ];
    parts.iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_modes_like_ls() {
        let modes = [0o755, 0o4711, 0o2640, 0o1777].map(permissions);
        assert_eq!(modes, ["rwxr-xr-x", "rws--x--x", "rw-r-S---", "rwxrwxrwt"]);
    }
}
