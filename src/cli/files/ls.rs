//! `keepfs ls`: lists a directory of the tree, with or without a mount.

use crate::admin::find_mount;
use crate::cli::at;
use crate::cli::target::TargetArgs;
use crate::error::Error;
use crate::util::escape;
use jiff::Timestamp;
use serde_json::json;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// List a directory.
///
/// Prints one name per line, with control characters escaped (`\n`, `\033`). Without --cluster, the
/// path must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs ls --cluster keepfs-token-... /services/web
  keepfs ls --json --cluster keepfs-token-... / | jq -r '.[] | select(.directory) | .name'")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Directory to list.
    #[arg(default_value = "/")]
    path: PathBuf,
    /// Also show the mode, owner, size and modification time.
    #[arg(short, long)]
    long: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

/// One directory entry of the output.
struct Row {
    name: Vec<u8>,
    is_directory: bool,
    mode: u32,
    uid: u32,
    gid: u32,
    size: u64,
    /// Modification time, in seconds since the epoch.
    mtime: i64,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let is_mount = args.path == Path::new("/") && !args.site.is_remote();
    let path = &if is_mount { args.site.at.mount()? } else { args.site.resolve(&args.path)? };

    let rows = match args.site.remote_at(false, &[path])? {
        Some(remote) => remote.files.list(path).map(|entries| {
            let row = |entry: crate::client::Entry| Row {
                is_directory: entry.attributes.is_directory(),
                mode: entry.attributes.mode,
                uid: entry.attributes.uid,
                gid: entry.attributes.gid,
                size: entry.attributes.size,
                mtime: entry.attributes.mtime.seconds(),
                name: entry.name,
            };
            entries.into_iter().map(row).collect()
        }),
        None => list(&find_mount::resolve_in_mount(path)?),
    };
    let rows = rows.map_err(Error::file("list", path))?;
    let mut text = Vec::new();
    if args.json {
        let rows: Vec<_> = rows.iter().map(Row::json).collect();
        text = format!("{:#}\n", json!(rows)).into_bytes();
    } else {
        for row in rows {
            if args.long {
                let kind = if row.is_directory { 'd' } else { '-' };
                let (time, Row { mode, uid, gid, size, .. }) = (row.time(), &row);
                let details = format!("{kind}{mode:04o} {uid:>5} {gid:>5} {size:>9} {time} ");
                text.extend(details.into_bytes());
            }
            text.extend(escape::name(&row.name));
            text.push(b'\n');
        }
    }
    crate::cli::print(&text)?;
    Ok(ExitCode::SUCCESS)
}

impl Row {
    fn time(&self) -> String {
        Timestamp::from_second(self.mtime).unwrap_or_default().to_string()
    }

    fn json(&self) -> serde_json::Value {
        json!({
            "name": String::from_utf8_lossy(&self.name),
            "directory": self.is_directory,
            "mode": format!("{:04o}", self.mode),
            "uid": self.uid,
            "gid": self.gid,
            "size": self.size,
            "changed": self.time(),
        })
    }
}

/// Lists a directory through the mount, sorted by name.
fn list(path: &Path) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        rows.push(Row {
            name: entry.file_name().into_vec(),
            is_directory: metadata.is_dir(),
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            size: metadata.len(),
            mtime: metadata.mtime(),
        });
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(rows)
}
