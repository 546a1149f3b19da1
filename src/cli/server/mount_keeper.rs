//! `keepfs mount-keeper`: the process that holds a persistent mount while no daemon runs.

use crate::error::Error;
use crate::mount::keeper;
use std::path::PathBuf;
use std::process::ExitCode;

/// Hold a persistent mount between two daemons (internal; started by the mount's daemon).
#[derive(clap::Args)]
pub struct Args {
    /// Socket at which the next daemon finds this process.
    socket: PathBuf,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    keeper::process::run(&args.socket)
        .map_err(|error| Error::Other(format!("{}: {error}", keeper::NAME)))?;
    Ok(ExitCode::SUCCESS)
}
