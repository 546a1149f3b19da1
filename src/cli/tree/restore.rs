//! `keepfs tree restore`: puts a saved tree into a running cluster, or into a new data directory.

use crate::admin::find_mount;
use crate::cli::access::{Destination, TargetArgs};
use crate::cli::backup::progress_bar;
use crate::cli::{print_error, print_line};
use crate::disk::seed::{self, StagedSeed};
use crate::edits::graft::{Extra, Step, Summary};
use crate::edits::saved_tree::SavedTree;
use crate::edits::tree_restore::TreeRestore;
use crate::error::Error;
use crate::node::KEY_FILE;
use crate::util::clock::wall_clock;
use crate::util::escape;
use indicatif::ProgressBar;
use serde_json::json;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Restore a saved tree into a running cluster, or as a new cluster.
///
/// With DIR, that directory gets the contents of the saved one, as new changes. Missing entries are
/// created, and those that differ are overwritten. Others stay, unless you pass --delete. Owners,
/// modes, links, extended attributes, roles, fences and the ACLs of znodes are restored. Backup
/// snapshots, tickets and ephemeral entries are never changed. The restore is refused if more users
/// could then read an existing entry, or if a new file would replace a locked one.
///
/// With --data, `keepfs up` or `keepfs serve` starts a single-replica cluster from the new
/// directory. Further replicas join it with empty directories.
///
/// A damaged FILE is refused before anything changes.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs tree restore keep.tree /keep --dry-run
  keepfs tree restore keep.tree /keep/app.old --path /app
  keepfs tree restore keep.tree --data /var/lib/keepfs
  keepfs backup restore .keepfs-tree - | keepfs tree restore - /keep")]
pub struct Args {
    /// File that `keepfs tree save` wrote, or `-` for standard input.
    file: PathBuf,
    /// Directory in a mount; with --at or --cluster, also a path from the root of the tree.
    #[arg(required_unless_present = "data")]
    dir: Option<PathBuf>,
    /// Create this data directory instead. If it exists, it must be empty but for a key.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["dir", "path", "delete", "cluster"])]
    data: Option<PathBuf>,
    /// Restore only this file or directory, named from the root of the saved tree.
    #[arg(long)]
    path: Option<PathBuf>,
    /// Remove the entries below DIR that the saved tree does not have.
    #[arg(long)]
    delete: bool,
    /// Check FILE and list the changes, without making them.
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Accept the copy of a whole tree that has nothing in it, as a new cluster's has.
    #[arg(long)]
    allow_empty: bool,
    /// Go on even if more users could then read a file or directory.
    #[arg(long)]
    allow_new_readers: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<(), Error> {
    match (&args.dir, &args.data) {
        (Some(directory), _) => into_cluster(args, directory),
        (None, Some(data)) => into_data_directory(args, &find_mount::resolved(data)?),
        (None, None) => unreachable!("clap requires one of them"),
    }
}

fn load(args: &Args) -> Result<SavedTree, Error> {
    let file = &*args.file;
    let (name, input): (_, Box<dyn Read>) = match file == Path::new("-") {
        true => (Path::new("standard input"), Box::new(io::stdin())),
        false => (file, Box::new(File::open(file).map_err(Error::file("open", file))?)),
    };
    let saved = SavedTree::read(&mut BufReader::new(progress_bar(None).wrap_read(input)))
        .map_err(Error::file("restore from", name))?;

    if saved.path == b"/" && saved.tree.is_unused() && !args.allow_empty {
        let message = format!(
            "{} has an empty tree, like a new cluster's own: after the loss of a cluster, run \
             `keepfs backup rebuild-catalog --yes` first; --allow-empty restores it anyway",
            name.display()
        );
        if !args.dry_run {
            return Err(Error::Other(message));
        }
        crate::cli::print_error(message);
    }
    Ok(saved)
}

fn into_data_directory(args: &Args, data: &Path) -> Result<(), Error> {
    seed::check_vacant(data)?;
    let saved = load(args)?;
    let tree = &saved.tree;
    if !args.dry_run {
        StagedSeed::write(data, &tree.to_seed(wall_clock()))?.commit()?;
    }
    let (zxid, inodes, key) = (tree.zxid(), tree.usage().inodes, data.join(KEY_FILE));
    let verb = if args.dry_run { "would restore" } else { "restored" };
    print_line(match args.json {
        true => format!("{:#}", json!({"zxid": zxid, "inodes": inodes, "dry_run": args.dry_run})),
        false => format!("{verb} {inodes} inodes of zxid {zxid} into {}", data.display()),
    });
    if saved.has_backups() && !key.exists() {
        print_error(format_args!(
            "backups need the old cluster's key file: pass it with --key, or copy it to {}",
            key.display()
        ));
    }
    Ok(())
}

fn into_cluster(args: &Args, directory: &Path) -> Result<(), Error> {
    let tree = args.site.tree();
    let Destination { place: to, restore } = tree.find_destination(directory)?;
    let saved = load(args)?;
    let extra = if args.delete { Extra::Remove } else { Extra::Keep };
    let request = TreeRestore {
        from: source_path(args, &saved)?,
        to,
        extra,
        dry_run: args.dry_run,
        allows_new_readers: args.allow_new_readers,
    };

    let bar = ProgressBar::new_spinner();
    let mut steps = Vec::new();
    let mut report = |step: &Step| {
        bar.set_message(format!("{} {step}", bar.position() + 1));
        bar.inc(1);
        steps.extend(args.dry_run.then(|| step.clone()));
    };
    let summary = restore(&request, &saved, &mut report)?;
    bar.finish_and_clear();

    let zxid = saved.tree.zxid();
    if args.json {
        let Summary { created, updated, removed } = summary;
        let report = json!({
            "zxid": zxid, "dry_run": args.dry_run, "steps": args.dry_run.then_some(steps),
            "created": created, "updated": updated, "removed": removed,
        });
        print_line(format!("{report:#}"));
    } else {
        steps.iter().for_each(print_line);
        let verb = if args.dry_run { "would restore" } else { "restored" };
        print_line(format!("{verb} from zxid {zxid}: {summary}"));
    }
    Ok(())
}

/// Returns the path to restore. It must lie in the saved subtree, or --delete would remove
/// entries just because they were not saved.
fn source_path(args: &Args, SavedTree { path: top, tree }: &SavedTree) -> Result<Vec<u8>, Error> {
    let path = args.path.as_ref().map_or(&top[..], |path| path.as_os_str().as_bytes());
    match tree.at_path(path).zip(tree.at_path(top)) {
        Some((ino, top)) if ino == top || tree.above(ino).any(|it| it == top) => Ok(path.to_vec()),
        _ => {
            let [path, top] = [path, top].map(|it| escape::message(String::from_utf8_lossy(it)));
            let hint = "--path starts at the tree's root, without the mount point";
            Err(Error::Other(format!("{path} is not in this copy of {top}; {hint}")))
        }
    }
}
