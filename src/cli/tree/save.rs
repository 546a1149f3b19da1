//! `keepfs tree save`: writes a copy of the tree at one zxid.

use super::place;
use crate::admin::Verb;
use crate::admin::query::Query;
use crate::cli::backup::progress_bar;
use crate::cli::target::{RemoteTree, TargetArgs};
use crate::cli::{print_error, print_line};
use crate::cluster::saved_tree::SavedTree;
use crate::cluster::tree_restore::TreePlace;
use crate::error::Error;
use crate::observer::ObserverKind;
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::{escape, random};
use serde_json::json;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Write a consistent, checksummed copy of the tree to a file.
///
/// The cluster keeps running. The copy has every change that was committed before the command
/// started, but no locks, tickets or ephemeral entries. It is not encrypted, so FILE gets mode
/// 0600. An existing FILE is replaced once the new one is complete.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs tree save keep.tree
  keepfs tree save - --path /keep/app | zstd > app.tree.zst")]
pub struct Args {
    /// File to write, or `-` for standard output.
    file: PathBuf,
    /// Save only this directory: a path in a mount, or else from the root of the tree.
    #[arg(long, value_name = "DIR")]
    path: Option<PathBuf>,
    /// Print the summary as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<(), Error> {
    let to_stdout = args.file == Path::new("-");
    if to_stdout && io::stdout().is_terminal() {
        return Err(Error::Other(
            "standard output is a terminal: redirect it, or name a file".into(),
        ));
    }
    let saved = fetch(args)?;
    let bar = progress_bar(None);
    let write = |to: &mut dyn Write| saved.write(&mut BufWriter::new(bar.wrap_write(to)));
    let written = if to_stdout { write(&mut io::stdout()) } else { replace(&args.file, write) };
    let bytes = bar.position();
    bar.finish_and_clear();
    written.map_err(Error::file("write", &args.file))?;

    let path = String::from_utf8_lossy(&saved.path);
    let (zxid, inodes) = (saved.tree.zxid(), saved.tree.usage().inodes);
    let text = format!("saved {} at zxid {zxid}: {bytes} bytes", escape::line(&path));
    let report = json!({"path": path, "zxid": zxid, "inodes": inodes, "bytes": bytes});
    match (args.json, to_stdout) {
        (true, true) => drop(writeln!(io::stderr(), "{report:#}")),
        (true, false) => print_line(format!("{report:#}")),
        (false, true) => print_error(text),
        (false, false) => print_line(text),
    }
    Ok(())
}

/// Gets the copy from the cluster. Reading the daemon's copy also verifies it.
fn fetch(Args { path, site, .. }: &Args) -> Result<SavedTree, Error> {
    let path = path.as_deref().unwrap_or(Path::new("/"));
    if site.is_remote() {
        return fetch_remote(site, &site.resolve(path)?);
    }
    let (daemon, place) = match place::in_mount(site, path)? {
        Some(found) => found,
        None => (site.at.daemon()?, TreePlace::from_root(path)),
    };
    let ((), body) = daemon.request_stream(Verb::TreeSave, json!(place))?;
    SavedTree::read(&mut progress_bar(None).wrap_read(body))
        .map_err(Error::network("receive the tree from", daemon.to_string()))
}

fn fetch_remote(site: &TargetArgs, path: &Path) -> Result<SavedTree, Error> {
    let path = PathBuf::from_iter(Path::new("/").join(path).components());
    if path == Path::new("/") {
        let remote = RemoteTree::connect(site, ObserverKind::Reader, &[path])?;
        return SavedTree::take(&**remote.files.cluster(), b"/");
    }

    let mut saved = None;
    let query = Query::Save { path: path.as_os_str().as_bytes().into() };
    site.query(&query, |mut file| SavedTree::read(&mut file).map(|it| saved = Some(it)))?
        .map_err(|error| Error::Other(error.to_string()))?;
    saved.ok_or_else(|| Error::Other("the replica has sent no copy".into()))
}

/// Replaces a regular file atomically and durably. A pipe or device is written in place.
fn replace(path: &Path, write: impl Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return write(&mut File::options().write(true).open(path)?);
    }
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let suffix = hex::encode(random::bytes::<8>().map_err(io::Error::other)?);
    let temporary = path.with_file_name(format!(".keepfs-save-{suffix}"));
    atomic_file::stage(temporary, PRIVATE, |file| write(file))?.commit(&path)
}
