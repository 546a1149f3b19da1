//! `keepfs sessions` and `keepfs locks`: cluster-wide listings fetched over the admin socket.

use crate::admin::Verb;
use crate::cli::at::AtArgs;
use crate::error::Error;
use serde_json::{Value, json};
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
    print_listing(&args.at, Verb::Sessions, args.json).or_else(|error| {
        let name = if args.json { "sessions.json" } else { "sessions" };
        crate::cli::print(&args.at.listing_or(name, error)?).map(|()| ExitCode::SUCCESS)
    })
}

/// Prints the listing that the admin request `verb` returns.
pub fn print_listing(at: &AtArgs, verb: Verb, json: bool) -> Result<ExitCode, Error> {
    let listing: Value = at.daemon()?.request(verb, json!({ "json": json }))?;
    match listing {
        Value::String(text) => crate::cli::print(text.as_bytes())?,
        rows => crate::cli::print(format!("{rows:#}\n").as_bytes())?,
    }
    Ok(ExitCode::SUCCESS)
}
