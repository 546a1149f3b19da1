//! `keepfs tree save`: writes a copy of the tree at one zxid.

use crate::cli::access::TargetArgs;
use crate::cli::backup::progress_bar;
use crate::cli::{print_error, print_line};
use crate::error::Error;
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::{escape, random};
use serde_json::json;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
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

    let top = args.path.as_deref().unwrap_or(Path::new("/"));
    let saved = args.site.tree().save(top, &progress_bar(None))?;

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

/// Replaces a regular file atomically and durably. A pipe or device is written in place.
fn replace(path: &Path, write: impl Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return write(&mut File::options().write(true).open(path)?);
    }
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let suffix = random::suffix().map_err(io::Error::other)?;
    let temporary = path.with_file_name(format!(".keepfs-save-{suffix}"));
    atomic_file::stage(temporary, PRIVATE, |file| write(file))?.commit(&path)
}
