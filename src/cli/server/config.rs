//! `keepfs config`: prints a sample configuration file.

use crate::config;
use crate::error::Error;
use std::process::ExitCode;

/// Print a sample configuration file that documents every setting.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs config > /etc/keepfs.toml           write the sample, then edit it
  keepfs serve --config /etc/keepfs.toml")]
pub struct Args {}

pub fn run(_: &Args) -> Result<ExitCode, Error> {
    crate::cli::print(config::sample().as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
