//! `keepfs history` and `keepfs undo`.

use crate::cli::access::{PastPath, TargetArgs};
use crate::cli::at;
use crate::cluster::history::When;
use crate::edits::graft::Summary;
use crate::edits::history::{Action, AuthorRow, ChangeRow, CommandRow, Output, Outside, Report};
use crate::error::Error;
use crate::util::{escape, moment};
use indicatif::ProgressBar;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// List the changes of a file or directory, newest first.
///
/// Each line has the time, zxid, host, user, operation and path, and then the command with an id
/// that all its changes share. You see the files that you could read then and can read now.
/// MOUNT/.keepfs/history/WHEN/ is the whole tree at a zxid or time.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs history --diff /keep/app.conf
  keepfs history --recursive --since 10m /keep
  diff -r /keep/.keepfs/history/2026-03-01T14:30/config /keep/config
  rm /keep/leaked.key; keepfs history --erase /keep/leaked.key")]
#[command(mut_arg("at", at::default_to_path))]
pub struct HistoryArgs {
    /// File or directory, which need not exist any more.
    path: PathBuf,
    /// Include everything below a directory, not only its entries.
    #[arg(long, short)]
    recursive: bool,
    /// List only the changes after this zxid, time (14:30, yesterday, 2026-03-01T14:30) or age
    /// (10m).
    #[arg(long, value_name = "WHEN", value_parser = When::parse)]
    since: Option<When>,
    /// Show what changed in text files of up to 1 MiB.
    #[arg(long)]
    diff: bool,
    /// Erase the past contents of the files at and below PATH, on all replicas. Only for root on a
    /// replica's host. This cannot be undone.
    #[arg(long, conflicts_with_all = ["recursive", "since", "diff"])]
    erase: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

/// Put a file or directory back as it was, as a new change.
///
/// Without --to, reverts what the last command did at or below PATH. An undo is a command too, so a
/// second one reverts the first. Roles, options, fences and ACLs come back; tickets and ephemeral
/// entries do not.
///
/// Files that are locked, that another command changed meanwhile, or that record the runs of
/// `keepfs once` are left alone. The undo then names them and fails.
///
/// An undo is refused if more users could then read a file, unless it reverts the very command that
/// has shut them out.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  rm -rf /keep/config; keepfs undo /keep/config
  sed -i s/a/b/ /keep/config/*; keepfs undo /keep/config
  keepfs undo --to 1h --dry-run /keep/config")]
#[command(mut_arg("at", at::default_to_path))]
pub struct UndoArgs {
    /// File or directory, which need not exist any more.
    path: PathBuf,
    /// Go back to this zxid, time (14:30, yesterday, 2026-03-01T14:30) or age (10m). Newer files
    /// are removed.
    #[arg(long, value_name = "WHEN", value_parser = When::parse)]
    to: Option<When>,
    /// Print what would change, and change nothing.
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// Leave no file alone, and revert a command even if the history holds only part of it. This
    /// can break a lock, and make a job run again.
    #[arg(long)]
    force: bool,
    /// Go on even if more users could then read a file or directory.
    #[arg(long)]
    allow_new_readers: bool,
    /// Print one JSON object per line: one for each path, and then a summary.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn history(args: &HistoryArgs) -> Result<ExitCode, Error> {
    let HistoryArgs { recursive, since, diff, .. } = *args;
    show_time("--since", since);
    let action = if args.erase { Action::Erase } else { Action::List { recursive, since, diff } };
    run(&args.site, &args.path, action, false, args.json)
}

pub fn undo(args: &UndoArgs) -> Result<ExitCode, Error> {
    let UndoArgs { to, dry_run, .. } = *args;
    show_time("--to", to);

    let action =
        if args.force { Action::ForcedUndo { to, dry_run } } else { Action::Undo { to, dry_run } };
    run(&args.site, &args.path, action, args.allow_new_readers, args.json)
}

/// Tells the user which instant a flag's time means.
fn show_time(flag: &str, when: Option<When>) {
    if let Some(time) = when.and_then(When::local_time) {
        super::print_error(format!("{flag} means {}", moment::in_both_zones(&time)));
    }
}

fn run(
    site: &TargetArgs,
    path: &Path,
    action: Action,
    allows_new_readers: bool,
    json: bool,
) -> Result<ExitCode, Error> {
    let tree = site.tree();
    let PastPath { path, is_root } = tree.find_past(path)?;
    if matches!(action, Action::Undo { .. }) {
        tree.check_link(&path)?;
    }

    let progress = ProgressBar::new_spinner();
    let dry_run = action.is_read_only();
    let printer =
        Printer { json, dry_run, is_root, progress, rows: Cell::new(0), users: RefCell::default() };
    let outcome =
        tree.history(&path, action, allows_new_readers, &|output| printer.print(output))?;
    printer.progress.finish_and_clear();

    let attempt = match action {
        Action::List { .. } => "list the history of",
        Action::Undo { .. } | Action::ForcedUndo { .. } => "undo",
        Action::Erase => "erase the history of",
    };
    match outcome {
        Err(error) if error.kind() == ErrorKind::BrokenPipe && dry_run => {}
        Err(error) => return Err(Error::file(attempt, path)(error)),
        Ok(()) if matches!(action, Action::List { .. }) && printer.rows.get() == 0 => {
            let message = format!("no changes of {} were found", path.display());
            if !json && tree.is_missing(&path) {
                return Err(Error::Other(format!("{message}, and it does not exist")));
            }
            super::print_error(message);
        }
        Ok(()) if matches!(action, Action::Erase) && json => {
            super::print_line(json!({ "erased": path.to_string_lossy() }));
        }
        Ok(()) => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Escapes control characters other than tabs, and drops the last newline.
fn escape_diff(diff: &str) -> String {
    Vec::from_iter(diff.trim_end_matches('\n').split('\t').map(escape::lines)).join("\t")
}

/// Rewrites a time in the user's zone, where it stays right when it is typed without its offset.
fn in_local_zone(time: &str) -> String {
    let local = When::parse(time).ok().and_then(When::local_time);
    local.map_or_else(|| time.to_owned(), |local| moment::show(&local, 3))
}

fn describe_outside(outside: &Outside, command: &CommandRow) -> String {
    match outside {
        Outside::Changed { paths, directory } => format!(
            "remains: what it changed outside this path, at {paths} more below {}; `keepfs \
             history --recursive` lists them with [{}]",
            escape::line(directory),
            command.author.command_id.as_deref().unwrap_or_default(),
        ),
        Outside::Unknown => "remains: whatever it changed outside this path".into(),
    }
}

struct Printer {
    json: bool,
    dry_run: bool,
    /// Whether the path is the root of a mount, where any write anywhere is the last command.
    is_root: bool,
    progress: ProgressBar,
    rows: Cell<u64>,
    /// The names of user ids on this host.
    users: RefCell<BTreeMap<u32, String>>,
}

impl Printer {
    fn print(&self, output: Output) -> io::Result<()> {
        let text = match output {
            Output::Progress(zxid) => {
                self.progress.set_message(format!("reading the history at zxid {zxid}"));
                return Ok(());
            }
            Output::Oldest(reach) => {
                self.progress
                    .suspend(|| super::print_error(format!("the history reaches {reach}")));
                return Ok(());
            }
            Output::End { .. } => return Ok(()),
            Output::Change(row) => self.format_row(row),
            Output::Step(step) if self.json => json!(step).to_string(),
            Output::Step(step) => step.to_string(),
            Output::Undone { to, summary, report } => self.format_outcome(to, summary, *report),
        };
        match self.progress.suspend(|| writeln!(io::stdout(), "{text}")) {
            // An undo goes on without a reader, so the command must wait for its outcome.
            Err(error) if error.kind() == ErrorKind::BrokenPipe && !self.dry_run => Ok(()),
            written => written,
        }
    }

    fn format_row(&self, mut row: ChangeRow) -> String {
        self.rows.set(self.rows.get() + 1);
        self.name_user(&mut row.author);
        if self.json {
            return json!(row).to_string();
        }
        let ChangeRow { time, zxid, author, path, .. } = &row;
        let time = in_local_zone(time);
        let [host, user] = [&author.host, &author.user].map(|name| name.as_deref().unwrap_or("-"));
        let operation = json!(row.operation);
        let operation = operation.as_str().unwrap_or_default();
        let mut line = format!("{time}  {zxid:<8}  {host:<8}  {user:<8}  {operation:<8}  {path}");
        line.extend(row.from.as_ref().map(|from| format!("  from {from}")));
        if let (Some(command), Some(id)) = (&author.command, &author.command_id) {
            line += &format!("  by {command} [{id}]");
        }
        let diff = row.diff.map(|diff| format!("\n{}", escape_diff(&diff)));
        escape::line(line) + &diff.unwrap_or_default()
    }

    /// Says what was reverted, what remains, and how to go further back.
    fn format_outcome(&self, to: u64, summary: Summary, mut report: Report) -> String {
        for command in report.reverted.iter_mut().chain(&mut report.previous) {
            self.name_user(&mut command.author);
            if !self.json {
                command.time = in_local_zone(&command.time);
            }
        }
        if self.json {
            let mut outcome = json!(report);
            outcome["to"] = to.into();
            outcome["dry_run"] = self.dry_run.into();
            outcome["summary"] = json!(summary);
            return outcome.to_string();
        }

        let mut lines = Vec::from_iter(report.left.iter().map(|left| format!("leave {left}")));
        lines.extend(report.new_readers.iter().map(|it| format!("new readers: {it}")));
        if let Some(reverted) = &report.reverted {
            let verb = if self.dry_run { "would revert" } else { "reverted" };
            lines.push(format!("{verb}: {reverted}"));
            lines
                .extend(report.outside.as_ref().map(|outside| describe_outside(outside, reverted)));
            lines.push(match &report.previous {
                Some(previous) => format!(
                    "remains: {previous}; to revert that too, undo with --to {}",
                    previous.before
                ),
                None => "the history shows no earlier change of this path".into(),
            });
        }

        if self.is_root && report.reverted.is_some() && summary.created == 0 {
            let way_back = if self.dry_run { "" } else { "; undo a listed path to take this back" };
            lines.push(format!(
                "warning: the last command in the whole tree removed nothing: to get removed files \
                 back, undo their own paths{way_back}"
            ));
        }

        let note = if self.dry_run { " (dry run: nothing was changed)" } else { "" };
        lines.push(format!("back to zxid {to}: {summary}{note}"));
        lines.join("\n")
    }

    fn name_user(&self, author: &mut AuthorRow) {
        if author.user.is_none() {
            author.user = author.uid.map(|uid| self.user_name(uid));
        }
    }

    fn user_name(&self, uid: u32) -> String {
        let look_up = || match nix::unistd::User::from_uid(uid.into()) {
            Ok(Some(user)) => user.name,
            _ => uid.to_string(),
        };
        self.users.borrow_mut().entry(uid).or_insert_with(look_up).clone()
    }
}
