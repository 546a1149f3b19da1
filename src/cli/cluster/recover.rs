//! `keepfs recover`: offline recoveries, and overrides that need an operator's knowledge.
//!
//! A replica cannot tell whether its peers are permanently lost, or whether its data directory was
//! moved rather than restored from an older copy.

use super::total_loss;
use crate::error::Error;
use crate::node::offline;
use std::path::PathBuf;
use std::process::ExitCode;

/// Recover from the loss of all replicas or of a majority, or trust a moved data directory.
///
/// --from makes a new data directory from the lost cluster's key and its bucket or a replica's
/// disk. It has the last saved tree, with its limits and other safeguards, and all backups. The
/// source is only read. After an interruption, run the command again: it copies only what is
/// missing. It ends with a report, and exits with 1 if anything has not come back. The new cluster
/// takes over the bucket, so pass --rehearse while the old one runs.
///
/// DANGER: --force turns one surviving replica into a new single-replica cluster. Use it only if
/// too many disks are lost for a majority ever to run again. If a replica can still be started,
/// start it instead.
///
/// Acknowledged changes that this replica had not received are lost. If several replicas survive,
/// use `keepfs debug inspect` to choose the one with the newest log. Unacknowledged changes in its
/// log become committed.
///
/// The other replicas of the old cluster must never run again with their data. There would be two
/// clusters with diverging trees.
///
/// Stop the replica and copy its data directory first. Afterwards, start it as usual and let new
/// replicas join it with empty data directories.
///
/// --moved is for a data directory that was moved to another filesystem. Such a replica does not
/// vote until enough other replicas have confirmed its state, which usually takes a moment. If too
/// few are running, --moved restores its vote. Use it only on the most recently used directory. An
/// older copy lacks changes that the replica acknowledged, and its vote can lose them.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs recover --from https://s3.example.com/bucket/keepfs --key /etc/keepfs.key /var/lib/keepfs
  keepfs recover --from /mnt/old-disk/keepfs --key /etc/keepfs.key --rehearse /srv/rehearsal

  cp -a /var/lib/keepfs /root/keepfs-before
  keepfs recover --force --yes-lose-acknowledged-changes /var/lib/keepfs
  systemctl start keepfs
  keepfs serve ... --join 10.0.0.1:7411              on each new host
  keepfs recover --moved /srv/keepfs                 after a move, if too few replicas run")]
pub struct Args {
    /// Data directory to create, or that of the surviving or moved replica.
    data: PathBuf,
    /// Make this replica the only member of a new cluster.
    #[arg(long)]
    force: bool,
    /// Confirm that acknowledged changes may be lost. Required with --force.
    #[arg(long, requires = "force")]
    yes_lose_acknowledged_changes: bool,
    /// Confirm that the directory was moved and is not an older copy.
    #[arg(long, conflicts_with = "force")]
    moved: bool,
    #[command(flatten)]
    total_loss: total_loss::Args,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    if !args.total_loss.from.is_empty() {
        return total_loss::run(&args.total_loss, &args.data);
    }
    if args.moved {
        let name = offline::trust_place(&args.data)?;
        crate::cli::print(format!("{name} can vote again.\n").as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    if !args.force {
        crate::cli::print_error(
            "say what was lost: for files, use `keepfs backup restore` or `keepfs undo`; for one \
             replica, `keepfs member replace`; for all, --from; else read `keepfs recover --help`",
        );
        return Ok(ExitCode::from(2));
    }
    if !args.yes_lose_acknowledged_changes {
        return Err(Error::Other(
            "this may lose acknowledged changes, and the other replicas must never run again: \
             read `keepfs recover --help`, then add --yes-lose-acknowledged-changes"
                .into(),
        ));
    }
    let survivor = offline::stand_alone(&args.data)?;
    let mut text = format!(
        "{} is the only replica of a new cluster now: {} inodes, as of entry {}",
        survivor.name, survivor.inodes, survivor.last
    );
    if survivor.uncommitted > 0 {
        text +=
            &format!(" (the last {} of them were not known to be committed)", survivor.uncommitted);
    }
    text += ".\nStart it as usual, without --join. New replicas join with empty directories.\n";
    if !survivor.gone.is_empty() {
        let gone = survivor.gone.join(", ");
        text += &format!("Never start these replicas again with their old data: {gone}.\n");
    }
    crate::cli::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
