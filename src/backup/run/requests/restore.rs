//! Handles writes to a node's `restore` file. The files are restored on the host where the request
//! is written.

use super::local::run_with_progress;
use super::reply::RunReply;
use crate::backup::error::error_text;
use crate::backup::restore::{
    Depth, Frame, Holes, OpenedTarget, Output, Owners, Provenance, Restore, RestoreOptions,
    Restored, Target, TargetOpener, Wanted,
};
use crate::backup::run::status::files::BackupDir;
use crate::backup::run::status::render;
use crate::backup::strategy::task::Task;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use crate::util::moment;
use crate::util::threads;
use bytesize::ByteSize;
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const RESTORE: &str = "restore";
/// The buffer size on each side of the pipe between reader and writer, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// A parsed request: `[SNAPSHOT][:PATH] DEST`.
#[derive(Debug, PartialEq, Eq)]
pub struct RestoreRequest {
    target: Target,
    dest: PathBuf,
}

impl RestoreRequest {
    /// Parses a request for `node`. The error explains the expected form.
    pub fn parse(node: &str, text: &str) -> Result<RestoreRequest, String> {
        let usage = "write [SNAPSHOT][:PATH] DEST, where DEST is a new directory or file";
        let split = shell_words::split(text).map_err(|_| "a quote is not closed".to_owned())?;
        let (selector, dest) = match &split[..] {
            [dest] => ("", dest),
            [selector, dest] => (&**selector, dest),
            _ => return Err(usage.to_owned()),
        };
        let target = match selector.chars().next() {
            None | Some(':') => Target::in_node(node, selector),
            Some(_) => Target::in_node(node, &format!("@{}", selector.trim_start_matches('@'))),
        };
        let dest = PathBuf::from(dest);
        match dest.is_absolute() {
            true => Ok(RestoreRequest { target: target?, dest }),
            false => Err(format!("{} is not absolute; {usage}", dest.display())),
        }
    }
}

/// Runs a restore and writes its report. The errno is EINVAL if the request is malformed, and EIO
/// if the restore is incomplete.
pub fn run(
    opener: &Arc<TargetOpener>,
    peers: &dyn Peers,
    backup_dir: &BackupDir,
    node: &str,
    request_text: &str,
) -> RunReply {
    let Some(node) = backup_dir.node(node) else { return RunReply::no_node(node) };
    let host = peers.me().name;
    let request = match RestoreRequest::parse(&node.name, request_text) {
        Ok(request) => request,
        Err(why) => {
            let text = render::failure_report(request_text, &why);
            return match backup_dir.replace_inode(node.directory, RESTORE, text.as_bytes()) {
                Ok(_) => RunReply::refused(libc::EINVAL, why),
                Err(error) => RunReply::refused_for(&error),
            };
        }
    };

    let written = Arc::<AtomicU64>::default();
    let describe = || format!("{} written", ByteSize(written.load(Ordering::Relaxed)));
    let (shared, counter) = (opener.clone(), written.clone());
    let (tasks, _) = backup_dir.tasks(&node);
    let work = move || {
        let mut owners = Owners::default();
        (execute(&shared, &request, &tasks, &counter, &mut owners), owners)
    };
    let (result, owners) = run_with_progress(backup_dir, &node, RESTORE, &describe, work)
        .unwrap_or_else(|error| (Err(error), Owners::default()));

    let text = render::restore_report(&host, request_text, &result, &owners);
    if let Err(error) = backup_dir.put(node.directory, RESTORE, text.as_bytes()) {
        return RunReply::refused_for(&error);
    }

    match result {
        Ok((provenance, restored)) => match render::restore_problem(&provenance, &restored) {
            None => RunReply::ended(0, String::new()),
            Some(why) => RunReply::ended(libc::EIO, why),
        },
        Err(error) => {
            log::error!("backup of {}: not restored: {}", node.name, error_text(&error));
            RunReply::ended(error.errno(), error_text(&error))
        }
    }
}

/// Returns the snapshots that were read, and what was restored from them.
fn execute(
    opener: &TargetOpener,
    request: &RestoreRequest,
    tasks: &[Task],
    written: &AtomicU64,
    owners: &mut Owners,
) -> Result<(Provenance, Restored), Error> {
    if is_in_keepfs(&request.dest) {
        let shown = request.dest.display();
        return Err(Error::Backup(format!("{shown} is in keepfs itself: restore to a disk")));
    }
    let target = request.target.clone().in_zone(&moment::now(), &*opener.catalog)?;
    let (mut opened, provenance) =
        opener.open_all(&target, Output::Tree, tasks, Some(Wanted::OwnerNames))?;
    check_owners(&opened)?;

    opened.holes = Holes::AsLength;
    let (reader, writer) = io::pipe().map_err(Error::file("make", "a pipe"))?;
    let send = move || {
        // A send fails only if the receiver has stopped, and the receiver reports the cause.
        let _ = opened.send(Depth::All, &mut BufWriter::with_capacity(BUFFER_BYTES, writer));
    };
    threads::spawn_child("backup restore", send)?;
    let progress = |more| {
        written.fetch_add(more, Ordering::Relaxed);
    };
    let options = RestoreOptions { verifies: false, digest: None, progress: &progress };
    let restore = Restore { options: &options, owners, is_dry_run: false, report: &mut |_, _| () };
    let restored =
        restore.fresh(&mut BufReader::with_capacity(BUFFER_BYTES, reader), &request.dest)?;
    Ok((provenance, restored))
}

/// Fails if an entry would go to another user or group than its own.
fn check_owners(opened: &OpenedTarget) -> Result<(), Error> {
    let mut owners = Owners::default();
    let mut visit = |frame: &Frame| {
        if let Frame::Entry(entry) = frame {
            owners.resolve(&mut entry.clone());
        }
        Ok(())
    };

    opened.tell(Depth::Names(usize::MAX), &mut visit).expect("only the visitor could fail");
    owners.check()
}

/// Returns whether `path` is inside a keepfs mount. A daemon that writes to its own mount could
/// hang on exit.
pub fn is_in_keepfs(path: &Path) -> bool {
    path.ancestors().any(|above| {
        let found = rustix::fs::statfs(above);
        found.is_ok_and(|found| found.f_type as libc::c_long == libc::FUSE_SUPER_MAGIC)
            && above.join(".keepfs/status").exists()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_restore_requests() {
        let parsed = |words: &str| RestoreRequest::parse("web", words);
        let request = |target: &str| {
            Ok(RestoreRequest { target: target.parse().unwrap(), dest: PathBuf::from("/srv/back") })
        };
        assert_eq!(parsed("/srv/back"), request("web"));
        assert_eq!(parsed("2026-12-24 /srv/back"), request("web@2026-12-24"));
        assert_eq!(parsed(":/etc '/srv/back'"), request("web:/etc"));
        assert_eq!(parsed("1a2b3c4d:/a /srv/back"), request("web@1a2b3c4d:/a"));
        for wrong in ["", "back", "a b c", "x: /srv/back", "'/srv/back"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
