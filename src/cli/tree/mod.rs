//! `keepfs tree`: saves the tree to a file, and restores it from one.

mod restore;
mod save;

use crate::error::Error;
use std::process::ExitCode;

/// Save the tree to a file, or restore it from one.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs tree save keep.tree
  keepfs tree restore keep.tree /keep")]
pub struct Args {
    #[command(subcommand)]
    verb: TreeCommand,
}

#[derive(clap::Subcommand)]
enum TreeCommand {
    Save(save::Args),
    Restore(restore::Args),
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.verb {
        TreeCommand::Save(args) => save::run(args),
        TreeCommand::Restore(args) => restore::run(args),
    }
    .map(|()| ExitCode::SUCCESS)
}
