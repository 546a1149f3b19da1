//! `keepfs backup restore`: writes a snapshot that the daemon streams to disk or standard output.

mod in_place;
mod owners;
mod summary;

use super::names::{self, NodeArg};
use crate::admin::{Daemon, ReadHeader, Verb};
use crate::backup::model::entry::EntryKind;
use crate::backup::restore::{
    Action, Frame, Holes, Output, Overwrite, Owners, Restore, RestoreFilter, RestoreOptions,
    Wanted, check_outside_daemons, receive,
};
use crate::backup::run::status::pause::AfterRestore;
use crate::cli::{print, print_error};
use crate::error::Error;
use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::geteuid;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use summary::{Actions, Summary};

/// The exit code if no selected snapshot has PATH. This is `EX_NOINPUT` of sysexits.h.
const EXIT_ABSENT: u8 = 66;

/// Restore files from a backup.
///
/// Owners, modes, times, links, extended attributes and holes are preserved.
///
/// TARGET is NODE[@SNAPSHOT][:PATH]. Each line of a node's `strategy` has its own snapshots. The
/// restore combines the newest complete snapshot of each line that contains PATH, and reports the
/// snapshots that it skips. Any host can restore, even if the node's own host is lost.
///
/// SNAPSHOT is a snapshot's name or id, `latest`, or a time such as 14:30, yesterday or 2026-12-24,
/// which selects the newest snapshots until then. PATH is an absolute path on the node's host, or
/// the name of a dump as `keepfs backup list` shows it. If the node's name contains `@` or `:`, a
/// slash can mark its end.
///
/// Without --in-place, nothing is overwritten: DEST must be a new or empty directory, or a new
/// file. Data that is damaged on this replica is fetched from another one. Files that no replica
/// can supply are listed at the end, and the exit code is 1.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup restore web1 /srv/restored
  keepfs backup restore web1@2026-12-24:/etc/hosts hosts.old
  keepfs backup restore web1:/etc conf --include '*.conf'
  keepfs backup restore web1:/srv/app --in-place --overwrite if-changed --dry-run
  keepfs backup restore web1:/srv/app --in-place --delete
  keepfs backup restore db1 - | psql app
  keepfs backup restore db1:roles - | psql postgres

Exit codes: 0 everything is restored; 66 the selected snapshots were all read, and none has /PATH;
1 any other failure, also if only a suspect or bad snapshot has /PATH, if there is no snapshot, or
if the daemon has no quorum to confirm that it knows every snapshot.")]
pub struct Args {
    /// Source of the restore: NODE[@SNAPSHOT][:PATH].
    #[arg(value_parser = names::target)]
    pub(super) target: NodeArg,
    /// Destination path, or `-` to write a single file to standard output [default with
    /// --in-place: PATH].
    #[arg(required_unless_present = "in_place")]
    dest: Option<PathBuf>,
    /// Read the restored files back from disk and compare them with the backup.
    #[arg(long)]
    verify: bool,
    /// Restore only what matches this .gitignore pattern, or is in a directory that does.
    /// Repeatable.
    #[arg(short, long, value_name = "PATTERN")]
    include: Vec<String>,
    /// Leave out what matches this pattern, even if it is included. Repeatable.
    #[arg(short, long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Restore among existing files. Each file is replaced atomically, no symbolic link is
    /// followed, and files that the snapshot lacks are reported.
    #[arg(long)]
    in_place: bool,
    /// With --in-place, delete the files that the snapshot lacks. What the backup leaves out stays.
    #[arg(long, requires = "in_place")]
    delete: bool,
    /// With --in-place, restore into PATH although it was backed up on another host, or before
    /// this one was reinstalled or renamed.
    #[arg(long, requires = "in_place")]
    allow_other_host: bool,
    /// Restore into PATH although a volume that had the files is not mounted.
    #[arg(long)]
    allow_unmounted: bool,
    /// Give files the ids that the names of their owners and groups have on this host, instead of
    /// the saved numbers.
    #[arg(long)]
    owners_by_name: bool,
    /// Give files the saved ids although these belong to other users or groups on this host.
    #[arg(long, conflicts_with = "owners_by_name")]
    owners_by_number: bool,
    /// Which existing files --in-place replaces.
    #[arg(long, value_name = "RULE", default_value = "always", requires = "in_place")]
    overwrite: Overwrite,
    /// Only list what would be created, replaced and deleted.
    #[arg(short = 'n', long)]
    dry_run: bool,
}

impl Args {
    fn is_to_stdout(&self) -> bool {
        self.dest.as_deref() == Some(Path::new("-"))
    }

    fn has_patterns(&self) -> bool {
        !self.include.is_empty() || !self.exclude.is_empty()
    }

    /// Returns whether DEST is a new directory for a single file, as its trailing slash says.
    fn needs_directory(&self, header: &ReadHeader) -> bool {
        let is_new = |dest: &PathBuf| dest.as_os_str().as_bytes().ends_with(b"/") && !dest.exists();
        !header.is_directory && self.dest.as_ref().is_some_and(is_new)
    }

    /// Creates DEST if it is a new directory for a single file, except in a dry run.
    fn create_directory(&self, header: &ReadHeader, dest: &Path) -> Result<(), Error> {
        match self.needs_directory(header) && !self.dry_run {
            true => {
                check_outside_daemons(dest)?;
                std::fs::create_dir(dest).map_err(Error::file("create", dest))
            }
            false => Ok(()),
        }
    }

    fn filter(&self) -> RestoreFilter {
        RestoreFilter { include: self.include.clone(), exclude: self.exclude.clone() }
    }

    /// Returns the request for the frames of the target.
    fn request(&self, output: Output) -> Result<(Verb, Value), Error> {
        // Only root restores owners.
        let has_owners = output == Output::Tree && geteuid().is_root();
        if (self.owners_by_name || self.owners_by_number) && !has_owners {
            let by = if self.owners_by_name { "name" } else { "number" };
            return Err(Error::Other(format!("--owners-by-{by} needs root, and a path as DEST")));
        }
        let names = has_owners.then_some(Wanted::OwnerNames);
        let details = if self.in_place { Some(Wanted::InPlace) } else { names };

        let target = &self.target;
        let holes = if output == Output::Tree { Holes::AsLength } else { Holes::AsData };
        if !(self.has_patterns() || self.in_place || self.dry_run) {
            // In this reply the details change nothing but the header.
            let details = (output == Output::Tree).then_some(Wanted::InPlace);
            let arguments =
                json!({"target": target, "output": output, "details": details, "holes": holes});
            return Ok((Verb::BackupRead, arguments));
        }
        if output == Output::File {
            let why = "--include, --exclude, --in-place and --dry-run need a path as DEST, not `-`";
            return Err(Error::Other(why.into()));
        }
        let arguments = json!({
            "target": target, "filter": self.filter(), "with_data": !self.dry_run,
            "details": details, "holes": holes,
        });
        Ok((Verb::BackupSelect, arguments))
    }

    /// Asks the daemon whether no snapshot has PATH. Returns `None` if there is no PATH, or if the
    /// daemon cannot tell, as one of 0.1.9 cannot.
    fn is_absent(&self, daemon: &Daemon) -> Option<bool> {
        let arguments = self.target.contains(":/").then(|| json!({"target": self.target}))?;
        daemon.request_stream(Verb::BackupAbsent, arguments).map(|(is_absent, _)| is_absent).ok()
    }
}

/// Restores the target, and returns the exit code.
pub fn run(daemon: &Daemon, args: &Args, json: bool) -> Result<ExitCode, Error> {
    let output = if args.is_to_stdout() { Output::File } else { Output::Tree };
    let (verb, arguments) = args.request(output)?;

    if let Some(arguments) = owners::listing_request(args) {
        let Some((_, mut listing)) = open(daemon, args, Verb::BackupSelect, arguments)? else {
            return Ok(ExitCode::from(EXIT_ABSENT));
        };
        owners::check(args, &mut listing)?;
    }
    let Some((header, body)) = open(daemon, args, verb, arguments)? else {
        return Ok(ExitCode::from(EXIT_ABSENT));
    };

    let is_complete = restore(daemon, args, &header, body, json)?;
    let omission = header.provenance.omission();
    omission.inspect(|it| print_error(it));
    Ok(if is_complete && omission.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the reply to a request for the target. If no snapshot has PATH, prints that instead.
fn open(
    daemon: &Daemon,
    args: &Args,
    verb: Verb,
    arguments: Value,
) -> Result<Option<(ReadHeader, impl Read)>, Error> {
    match daemon.request_stream(verb, arguments.clone()) {
        Ok(reply) => Ok(Some(reply)),
        Err(error) => match args.is_absent(daemon) {
            Some(true) => {
                print_error(error);
                Ok(None)
            }
            // The daemon has caught up to answer, and may now know a snapshot with the path.
            Some(false) => daemon.request_stream(verb, arguments).map(Some),
            None => Err(error),
        },
    }
}

/// Writes the frames in `body` to DEST, and returns whether they were restored completely.
fn restore(
    daemon: &Daemon,
    args: &Args,
    header: &ReadHeader,
    mut body: impl Read,
    json: bool,
) -> Result<bool, Error> {
    let to_stdout = args.is_to_stdout();
    if let Some(problem) = header.manifest.complaint() {
        print_error(format!("{} is {problem}", header.snapshot));
    }
    report_skipped(header);
    let RestoreFilter { include, exclude } = &header.unmatched;
    for pattern in include.iter().chain(exclude) {
        print_error(format!("the pattern {pattern} matches nothing in the snapshot"));
    }

    let is_stream = header.manifest.is_one_file() && !header.is_directory;
    // The digest covers the whole stream, not a file that was extracted from it.
    let is_stream =
        is_stream && (!args.target.contains(":/") || header.manifest.expanded.is_none());
    let total = header.provenance.used.iter().map(|used| used.bytes).sum::<u64>();
    let bar = match to_stdout && io::stdout().is_terminal() {
        true => ProgressBar::hidden(),
        // The total size below a path is unknown.
        false => {
            let is_part = args.target.contains(":/") || args.has_patterns() || args.dry_run;
            progress_bar((!is_part).then_some(total.max(header.manifest.bytes)))
        }
    };
    if to_stdout {
        let result = write_to_stdout(header, &mut body, &bar);
        bar.finish_and_clear();
        return Ok(result? && header.provenance.is_complete());
    }

    let progress = |more| bar.inc(more);
    let digest = is_stream.then_some(header.manifest.sha256);
    let options = RestoreOptions { verifies: args.verify, digest, progress: &progress };
    let result = write_to_disk(daemon, args, header, &mut body, &options);
    bar.finish_and_clear();

    let summary = result?;
    match json {
        true => print(format!("{:#}\n", summary.to_json()).as_bytes())?,
        false => summary.print()?,
    }
    if summary.is_complete() {
        end_hold(daemon, &summary);
    }
    Ok(summary.is_complete())
}

/// Tells the daemon if all of a path is back in its place, and the user what that means.
fn end_hold(daemon: &Daemon, Summary { args, header, dest, .. }: &Summary<'_>) {
    let top = header.origin.as_deref().unwrap_or(Path::new("/"));
    let replaces = matches!(args.overwrite, Overwrite::Always | Overwrite::IfChanged);
    if args.dry_run || args.has_patterns() || !replaces || !in_place::is_same_place(dest, top) {
        return;
    }

    // The snapshots that were read may be those of only some tasks.
    let sources = header.provenance.details.iter().flat_map(|details| &details.sources);
    let walked =
        sources.filter(|it| it.scope.is_some()).flat_map(|it| &it.paths).map(PathBuf::as_path);
    let newest = header.manifest.run.iter().flat_map(|run| &run.paths).map(Path::new);
    let links = in_place::links_leading_out(header, top);
    for link in &links {
        print_error(format!(
            "only the link {} is back: restore its file by that name",
            link.display()
        ));
    }

    // A directory above such a link would stand for it.
    let is_back =
        |it: &&Path| it.starts_with(top) && !links.iter().any(|link| link.starts_with(it));
    let paths = Vec::from_iter(walked.chain(newest).filter(is_back).filter_map(Path::to_str));

    // After a failure the status still shows any hold.
    let node = &header.manifest.host;
    match daemon.request(Verb::BackupRestored, json!({"host": node, "what": paths.join("\n")})) {
        Ok(AfterRestore::Resumed) => print_error(format!("the backups of {node} are resumed")),
        Ok(AfterRestore::StillHeld) => print_error(format!(
            "the backups of {node} stay held: restore the rest, or use `keepfs backup resume`"
        )),
        Ok(AfterRestore::NotHeld) | Err(_) => {}
    }
}

fn write_to_disk<'a>(
    daemon: &Daemon,
    args: &'a Args,
    header: &'a ReadHeader,
    body: &mut dyn Read,
    options: &RestoreOptions<'_>,
) -> Result<Summary<'a>, Error> {
    let dest = args.dest.as_ref().or(header.origin.as_ref()).ok_or_else(|| {
        Error::Other("give DEST, or a PATH that was backed up from a host, as in web1:/etc".into())
    })?;

    let mut owners = Owners::new(owners::mapping(args));
    let mut actions = Actions::default();
    let report = &mut |action, path: &Path| actions.add(action, path, args.dry_run);
    let restore = Restore { options, owners: &mut owners, is_dry_run: args.dry_run, report };
    let (restored, leftovers) = match args.in_place || args.dry_run {
        true => in_place::run(daemon, args, header, body, dest, restore)?,
        false => {
            in_place::check_volumes_at(args, header, dest)?;
            args.create_directory(header, dest)?;

            // This refusal names the target, which the restore itself does not know.
            let refusal = in_place::destination(args, header, dest).err();
            (restore.fresh(body, dest).map_err(|error| refusal.unwrap_or(error))?, Vec::new())
        }
    };

    if args.dry_run && args.needs_directory(header) {
        // A dry run has not created the directory, so it took that for the file.
        let directory = std::path::absolute(dest).map_err(Error::file("find", dest))?;
        actions.add(Action::Create, &directory.join(OsStr::from_bytes(&header.name)), true);
    }
    // Other users get the files themselves, whoever owned them.
    let owners = if geteuid().is_root() { owners } else { Owners::default() };
    Ok(Summary { args, header, dest, restored, actions, leftovers, owners })
}

/// Prints the skipped snapshots with the reasons, and the remarks on files, to standard error.
pub fn report_skipped(header: &ReadHeader) {
    header.provenance.messages().for_each(print_error);
}

/// Returns a progress bar for `bytes` in total, or a spinner if the total is unknown. It is drawn
/// only on a terminal.
pub fn progress_bar(bytes: Option<u64>) -> ProgressBar {
    let bar = bytes.map_or_else(ProgressBar::no_length, ProgressBar::new);
    let template = match bar.length() {
        Some(_) => "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left",
        None => "{spinner} {bytes}, {bytes_per_sec}",
    };
    bar.set_style(ProgressStyle::with_template(template).expect("the template is well-formed"));
    bar.tick();
    bar
}

/// Writes a single file to standard output. Fails at the first lost range.
fn write_to_stdout(
    header: &ReadHeader,
    body: &mut dyn Read,
    bar: &ProgressBar,
) -> Result<bool, Error> {
    if header.is_directory {
        let message =
            "the target is a directory: name a file in it, or restore it into a new directory";
        return Err(Error::Other(message.into()));
    }
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        print_error(format!("restoring {}", header.snapshot));
    }
    let mut written = 0;
    loop {
        match receive(body).map_err(Error::network("read from", "the daemon"))? {
            Frame::Data(data) => {
                out.write_all(&data).map_err(Error::file("write", "standard output"))?;
                written += data.len() as u64;
                bar.set_position(written);
            }
            Frame::Hole(bytes) => {
                let zeros = io::copy(&mut io::repeat(0).take(bytes), &mut out);
                written += zeros.map_err(Error::file("write", "standard output"))?;
            }
            Frame::Dense => {}
            Frame::Lost { why, .. } => {
                return Err(Error::Other(format!(
                    "data is lost after {}: {why}; restore into a file to get the rest",
                    ByteSize(written)
                )));
            }
            Frame::Entry(entry) => match entry.kind {
                EntryKind::File => {}
                EntryKind::Link(to) => {
                    let to = String::from_utf8_lossy(&to);
                    return Err(Error::Other(format!(
                        "the target is a symbolic link to {to}: name that file"
                    )));
                }
                _ => {
                    return Err(Error::Other(
                        "the target has no contents: give a path as DEST".into(),
                    ));
                }
            },
            Frame::End => {
                out.flush().map_err(Error::file("write", "standard output"))?;
                return Ok(true);
            }
        }
    }
}
