//! `keepfs publish`: gives a directory the files of a local one, in one change.

use super::check;
use crate::admin::find_mount;
use crate::cli::access::TargetArgs;
use crate::cli::{at, print_error, print_line};
use crate::edits::graft::Summary;
use crate::edits::graft::publish::{
    Exclusions, NewNode, PublishRequest, Published, Source, SourceEntry, check_limits,
};
use crate::edits::graft::remarks::{DeadLink, Remarks};
use crate::error::Error;
use crate::limits::FILE_BYTES_MAX;
use crate::util::{escape, input};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

/// Give a directory the files of a local one, in one change.
///
/// All files change together on every host, or none does. Files with equal contents and modes are
/// not touched, and one `keepfs undo DIR` reverts the rest. Symbolic links are copied as links.
/// Owners, times and `.git` are not copied. The limits are 20,000 entries and 80 MiB.
///
/// Files get the modes of SOURCE. If that would let more users read one, the command fails.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs file publish ./tls /keep/config/tls
  keepfs file publish --delete --exclude '*.md' --check 'make -C \"$1\" test' ./etc /keep/config/app
  keepfs file publish --cluster keepfs-token-... --dry-run ./etc /config/app")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Local directory whose entries are published.
    source: PathBuf,
    /// Directory that gets them. It is created if it is missing.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Also remove the entries that SOURCE lacks. Locked files, the records of jobs, the entries
    /// of sessions and directories with a role stay, and are named.
    #[arg(long)]
    delete: bool,
    /// Let --delete remove everything if SOURCE has no files.
    #[arg(long, requires = "delete")]
    force: bool,
    /// Go on even if more users could then read a file or directory.
    #[arg(long)]
    allow_new_readers: bool,
    /// Neither publish nor remove what matches this pattern, as in .gitignore. Can be repeated.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Publish only if this shell command succeeds. It finds SOURCE in $1 and $KEEPFS_PATH, and
    /// has no input. To check each file: `jq empty "$1"/*.json`.
    #[arg(long, value_name = "COMMAND")]
    check: Option<OsString>,
    /// Print the changes without making them.
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Print the changes and their numbers as one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let directory = args.site.resolve(&args.directory)?;
    args.site.check_inside(&directory)?;

    let request = PublishRequest {
        directory: Vec::new(),
        source: checked_source(args)?,
        deletes: args.delete,
        exclude: args.exclude.clone(),
        dry_run: args.dry_run,
        allows_new_readers: args.allow_new_readers,
    };
    let absolute_links = absolute_links(&request.source, &directory);
    let published = args.site.tree().publish(&directory, request)?;
    let mut published = published.map_err(Error::file("publish to", &args.directory))?;

    // A link into SOURCE works here, but on no other host.
    let source = args.source.canonicalize().ok().filter(|it| find_mount::containing(it).is_none());
    for link in absolute_links {
        let target = Path::new(&link.target);
        let is_pending = args.dry_run && target.starts_with(&directory);
        if source.as_ref().is_some_and(|it| target.starts_with(it))
            || !is_pending && matches!(target.try_exists(), Ok(false))
        {
            published.remarks.dead_links.push(link);
        }
    }

    print_changes(args, &published);
    print_warnings(args, &published.remarks);
    Ok(ExitCode::SUCCESS)
}

/// Returns the links whose targets only this host can look for.
fn absolute_links(source: &Source, directory: &Path) -> Vec<DeadLink> {
    let mut links = Vec::new();
    for (inside, entry) in source {
        if let NewNode::Symlink { target } = &entry.node
            && target.starts_with(b"/")
        {
            let path = directory.join(OsStr::from_bytes(&inside[1..])).display().to_string();
            links.push(DeadLink { path, target: String::from_utf8_lossy(target).into() });
        }
    }
    links
}

fn print_changes(args: &Args, Published { steps, remarks }: &Published) {
    let Remarks { kept, modes, dead_links } = remarks;
    let mut summary = Summary::default();
    steps.iter().for_each(|step| summary.count(step.action));

    if args.json {
        let Summary { created, updated, removed } = summary;
        return print_line(json!({
            "created": created, "updated": updated, "removed": removed, "dry_run": args.dry_run,
            "changes": steps, "modes": modes, "kept": kept, "dead_links": dead_links,
        }));
    }

    let mut lines = String::from_iter(steps.iter().map(|step| format!("{step}\n")));
    lines.extend(modes.iter().map(|change| format!("{change}\n")));
    lines.extend(kept.iter().map(|entry| format!("{entry}\n")));
    print_line(format!("{lines}{summary}{}", if args.dry_run { " (dry run)" } else { "" }));
}

fn print_warnings(args: &Args, remarks: &Remarks) {
    for change in remarks.modes.iter().filter(|it| it.opens() && !args.allow_new_readers) {
        print_error(format_args!(
            "warning: mode {:04o} opens {} to more users; to keep it private, give it mode {:04o} \
             in the source, and publish again",
            change.to,
            escape::line(&change.path),
            change.from
        ));
    }

    for DeadLink { path, target } in &remarks.dead_links {
        print_error(format_args!(
            "warning: {} is a dead link, because the tree lacks {}; to publish the file itself, \
             copy the source with `cp -rL`",
            escape::line(path),
            escape::line(target)
        ));
    }
}

fn checked_source(args: &Args) -> Result<Source, Error> {
    let exclusions = Exclusions::new(&args.exclude);
    let exclusions = exclusions.map_err(|it| Error::Configuration(format!("--exclude: {it}")))?;
    let source = read_source(&args.source, &exclusions)?;
    let refused = |why| Error::Other(format!("{} {why}", escape::line(args.source.display())));

    if args.delete && !args.force && source.values().all(|it| it.node == NewNode::Directory) {
        return Err(refused(
            "has no files to publish, so --delete would empty DIR; add --force for that",
        ));
    }

    if let Some(script) = &args.check {
        check::run(script, &args.source, Stdio::null())?;
        let checked = read_source(&args.source, &exclusions)?;
        if source.iter().any(|(path, entry)| checked.get(path) != Some(entry)) {
            return Err(refused("has changed during the check; nothing was published"));
        }
    }
    Ok(source)
}

fn read_source(top: &Path, exclusions: &Exclusions) -> Result<Source, Error> {
    let mut source = Source::new();
    let mut bytes = 0;

    // The final slash follows a link to the directory, and refuses a file.
    let mut pending = vec![(Vec::new(), top.join(""))];
    while let Some((inside, path)) = pending.pop() {
        let metadata = path.symlink_metadata().map_err(Error::file("read", &path))?;
        if !inside.is_empty() && exclusions.has(&inside, metadata.is_dir()) {
            continue;
        }

        if metadata.is_dir() {
            for child in fs::read_dir(&path).map_err(Error::file("list", &path))? {
                let child = child.map_err(Error::file("list", &path))?;
                pending.push(([&inside, child.file_name().as_bytes()].join(&b'/'), child.path()));
            }
        }

        let entry = read_entry(&path, &metadata).map_err(Error::file("publish", &path))?;
        bytes += inside.len() + entry.data.len();
        source.insert(inside, entry);
        check_limits(source.len(), bytes).map_err(Error::file("publish", top))?;
    }
    Ok(source)
}

fn read_entry(path: &Path, metadata: &Metadata) -> io::Result<SourceEntry> {
    let mut data = Vec::new();
    let node = if metadata.is_dir() {
        NewNode::Directory
    } else if metadata.is_symlink() {
        NewNode::Symlink { target: fs::read_link(path)?.into_os_string().into_vec().into() }
    } else {
        data = input::read(input::open_regular(path)?, FILE_BYTES_MAX)?;
        NewNode::File
    };

    Ok(SourceEntry { node, mode: metadata.mode(), data: data.into() })
}
