//! `keepfs lock-guard`: the process that pauses the holders of locks when their lease ends.

use crate::error::Error;
use crate::mount::guard::{self, Assignment};
use std::process::ExitCode;

/// Pause the holders of a mount's locks when their lease ends (internal; started by the daemon).
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    assignment: Assignment,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    // It exits by itself once its daemon and the holders are gone.
    crate::daemon::signals::ignore_stops_and_reloads();

    guard::process::run(&args.assignment)
        .map_err(|error| Error::Other(format!("{}: {error}", guard::NAME)))?;
    Ok(ExitCode::SUCCESS)
}
