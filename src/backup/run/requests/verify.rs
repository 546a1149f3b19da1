//! Handles writes to a node's `verify` file. The snapshots are read on the host where the request
//! is written.

use super::local::run_with_progress;
use crate::backup::error::error_text;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::read::verify::Verifier;
use crate::backup::restore::Target;
use crate::backup::run::status::files::BackupDir;
use crate::backup::run::status::render;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use crate::util::moment;
use bytesize::ByteSize;
use std::io;
use std::sync::Arc;

const VERIFY: &str = "verify";

/// Verifies `target` and writes the report to `verify`. Fails with EIO if data is lost, or with the
/// error that prevented the verification.
pub fn run(
    verifier: &Arc<Verifier>,
    peers: &dyn Peers,
    backup_dir: &BackupDir,
    target: &Target,
) -> io::Result<()> {
    let failed = |error: Error| io::Error::from_raw_os_error(error.errno());
    let node = backup_dir.node(&target.node).ok_or(io::ErrorKind::NotFound)?;
    let tally = Arc::<ProgressTracker>::default();
    let describe = || format!("{} entries, {} read", tally.entries(), ByteSize(tally.read()));
    let (shared, selected, counters) = (verifier.clone(), target.clone(), tally.clone());
    let read = move || {
        let selected = selected.in_zone(&moment::now(), &*shared.catalog)?;
        shared.verify_each(&selected, &counters)
    };
    let result =
        run_with_progress(backup_dir, &node, VERIFY, &describe, read).and_then(|result| result);
    let text = render::verify_report(&peers.me().name, &result);
    backup_dir.put(node.directory, VERIFY, text.as_bytes()).map_err(failed)?;
    match result {
        Ok(report) if report.problem().is_none() => Ok(()),
        Ok(_) => Err(io::Error::from_raw_os_error(libc::EIO)),
        Err(error) => {
            log::error!("backup of {}: not verified: {}", target.node, error_text(&error));
            Err(failed(error))
        }
    }
}
