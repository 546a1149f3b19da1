//! `keepfs sessions`: lists the cluster's sessions.

use crate::admin::Verb;
use crate::cli::at::AtArgs;
use crate::error::Error;
use std::process::ExitCode;

/// List the cluster's sessions, which own locks and ephemeral entries.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    at: AtArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let name = if args.json { "sessions.json" } else { "sessions" };
    let from_daemon = args.at.daemon().and_then(|daemon| daemon.listing(Verb::Sessions, args.json));
    let listing = from_daemon.or_else(|error| args.at.listing_or(name, error))?;

    crate::cli::print(&listing).map(|()| ExitCode::SUCCESS)
}
