//! `keepfs ls`: lists a directory of the tree, with or without a mount.

use crate::cli::access::{Stat, TargetArgs};
use crate::cli::at;
use crate::client::Detail;
use crate::error::Error;
use crate::util::escape;
use jiff::Timestamp;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// List a directory.
///
/// Prints one name per line, with control characters escaped (`\n`, `\033`). Without --cluster, the
/// path must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs file ls --cluster keepfs-token-... /services/web
  keepfs file ls --json --cluster keepfs-token-... / | jq -r '.[] | select(.directory) | .name'")]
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

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let path = args.site.resolve(&args.path)?;
    let path = &if args.path == Path::new("/") { args.site.root()? } else { path };
    let rows = args.site.to_read(&[path], Detail::Listing)?.list(path)?;

    let mut text = Vec::new();
    if args.json {
        let rows: Vec<_> = rows.iter().map(to_json).collect();
        text = format!("{:#}\n", json!(rows)).into_bytes();
    } else {
        for row in rows {
            if args.long {
                let kind = if row.is_directory { 'd' } else { '-' };
                let Stat { mode, uid, gid, size, .. } = &row;
                let time = time(&row);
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

fn time(row: &Stat) -> String {
    Timestamp::from_second(row.mtime).unwrap_or_default().to_string()
}

fn to_json(row: &Stat) -> serde_json::Value {
    json!({
        "name": String::from_utf8_lossy(&row.name),
        "directory": row.is_directory,
        "mode": format!("{:04o}", row.mode),
        "uid": row.uid,
        "gid": row.gid,
        "size": row.size,
        "changed": time(row),
    })
}
