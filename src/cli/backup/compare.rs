//! `keepfs backup diff` and `keepfs backup find`, which print differences between snapshots.

use super::names::{self, NodeArg};
use super::report::{entry_to_json, format_entry};
use crate::admin::{Daemon, Verb};
use crate::backup::restore::{ChangeKind, CompareEvent, DiffHeader, Difference, Provenance};
use crate::cli::{print, print_error};
use crate::error::Error;
use crate::util::escape;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::io::{self, ErrorKind, Read, Write};

/// Show which files differ between two snapshots of a node.
///
/// Each line starts with + (added), - (removed), M (contents modified), T (type changed) or U (only
/// metadata changed). With --json, prints one object per line. Differences do not affect the exit
/// code.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup diff web1@1a2b3c4d web1@5e6f7a8b
  keepfs backup diff web1@2026-12-24:/etc        what has changed in /etc since that day")]
pub struct DiffArgs {
    /// NODE@SNAPSHOT[:PATH], as for `keepfs backup restore`.
    #[arg(value_parser = names::target)]
    pub(super) old: NodeArg,
    /// [NODE@]SNAPSHOT[:PATH] [default: the newest complete snapshot of the same task].
    #[arg(value_parser = names::target)]
    pub(super) new: Option<NodeArg>,
    /// Also list entries that differ only in owner, mode, time or extended attributes.
    #[arg(long)]
    metadata: bool,
}

/// Find files by name in a node's snapshots, or list all versions of a file.
///
/// Lists each version once, oldest first, with the first snapshot that has it. The marks are those
/// of `keepfs backup diff`; a line with - names the first snapshot without the file. With --json,
/// prints one object per line. Exits with 1 if nothing is found.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup find web1 '*.conf'               search all snapshots
  keepfs backup find web1@2026-12:/srv -i readme search one directory, in one month
  keepfs backup find web1:/etc/hosts             list the versions of a file")]
pub struct FindArgs {
    /// Where to search: NODE[@SNAPSHOT][:PATH]. Without SNAPSHOT, all snapshots are searched.
    #[arg(value_parser = names::target)]
    pub(super) target: NodeArg,
    /// Names or paths, with wildcards as in .gitignore [default: everything in PATH].
    patterns: Vec<String>,
    /// Ignore the case of ASCII letters in the patterns.
    #[arg(short, long)]
    ignore_case: bool,
}

/// Prints the differences, and returns whether both sides were readable.
pub fn diff(daemon: &Daemon, args: &DiffArgs, json: bool) -> Result<bool, Error> {
    let arguments = json!({"target": args.old, "new": args.new});
    let (DiffHeader { old, new }, mut body) = daemon.request_stream(Verb::BackupDiff, arguments)?;
    old.messages().chain(new.messages()).for_each(print_error);
    let (mut added, mut removed, mut changed) = (0_u64, 0_u64, 0_u64);
    let is_complete = print_events(&mut body, |_, difference| {
        match difference.kind {
            ChangeKind::Metadata if !args.metadata => return None,
            ChangeKind::Added => added += 1,
            ChangeKind::Removed => removed += 1,
            _ => changed += 1,
        }
        let path = escape::line(difference.path().display());
        let slash = if difference.entry.is_directory() && path != "/" { "/" } else { "" };
        Some(match json {
            true => to_json(difference).to_string(),
            false => format!("{} {path}{slash}", mark(difference.kind)),
        })
    })?;
    if !json {
        let names = |side: &Provenance| {
            Vec::from_iter(side.used.iter().map(|used| used.snapshot.as_str())).join(", ")
        };
        let counts = format!("{added} added, {removed} removed, {changed} changed");
        print(format!("{counts} from {} to {}\n", names(&old), names(&new)).as_bytes())?;
    }
    Ok(is_complete && old.is_complete() && new.is_complete())
}

/// Prints the matching versions. Returns whether there are any and everything was readable.
pub fn find(daemon: &Daemon, args: &FindArgs, json: bool) -> Result<bool, Error> {
    let FindArgs { target, patterns, ignore_case } = args;
    let arguments = json!({"target": target, "patterns": patterns, "ignore_case": ignore_case});
    let ((), mut body) = daemon.request_stream(Verb::BackupFind, arguments)?;
    let mut has_match = false;
    let is_complete = print_events(&mut body, |snapshot, difference| {
        has_match = true;
        if json {
            let mut object = to_json(difference);
            object["snapshot"] = json!(snapshot);
            return Some(object.to_string());
        }
        let entry = format_entry(difference.path(), &difference.entry, false);
        Some(format!("{} {snapshot} {entry}", mark(difference.kind)))
    })?;
    if !has_match {
        print_error(format!("nothing matches in {}: {}", &**target, patterns.join(" ")));
    }
    Ok(is_complete && has_match)
}

/// Prints the line that `describe` returns for each difference and its snapshot. Shows progress on
/// a terminal. Returns whether everything was readable.
fn print_events(
    body: &mut dyn Read,
    mut describe: impl FnMut(&str, &Difference) -> Option<String>,
) -> Result<bool, Error> {
    let style = ProgressStyle::with_template("{spinner} {elapsed} {human_pos} directories {msg}");
    let bar = ProgressBar::no_length().with_style(style.expect("the template is well-formed"));
    let (mut snapshot, mut is_complete) = (String::new(), true);
    loop {
        match CompareEvent::receive(body).map_err(Error::network("read from", "the daemon"))? {
            CompareEvent::Snapshot(name) => {
                snapshot = escape::line(name);
                bar.set_message(snapshot.clone());
            }
            CompareEvent::Difference(difference) => {
                let Some(line) = describe(&snapshot, &difference) else { continue };
                match bar.suspend(|| writeln!(io::stdout(), "{line}")) {
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
                    written => written.map_err(Error::file("write", "standard output"))?,
                }
            }
            CompareEvent::Progress => bar.inc(1),
            CompareEvent::Unreadable(why) => {
                is_complete = false;
                bar.suspend(|| print_error(format!("cannot read {why}")));
            }
            CompareEvent::End => break,
        }
    }
    bar.finish_and_clear();
    Ok(is_complete)
}

fn to_json(difference: &Difference) -> Value {
    let mut object = entry_to_json(&difference.path().to_string_lossy(), &difference.entry);
    object["change"] = json!(difference.kind);
    object
}

fn mark(kind: ChangeKind) -> char {
    match kind {
        ChangeKind::Added => '+',
        ChangeKind::Removed => '-',
        ChangeKind::Modified => 'M',
        ChangeKind::Type => 'T',
        ChangeKind::Metadata => 'U',
    }
}
