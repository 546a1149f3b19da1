//! `keepfs debug inspect`: describes a data directory offline.

use crate::error::Error;
use crate::node::offline::{self, Inspection};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

/// Show the identity, Raft log and Raft snapshots of a data directory.
///
/// Meant for a stopped replica. If the replica is running, its log is not read; use `keepfs status`
/// instead. The only change this command makes is to truncate a torn write at the end of the log,
/// as the next start would. It prints no secrets.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs debug inspect /var/lib/keepfs
  keepfs debug inspect --json /var/lib/keepfs | jq .log.Ok.last   compare the logs of survivors")]
pub struct Args {
    /// Data directory of the replica.
    data: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let inspection = offline::inspect(&args.data)?;
    let text = match args.json {
        true => {
            serde_json::to_string_pretty(&inspection).map_err(|e| Error::Other(e.to_string()))?
        }
        false => render(&inspection),
    };
    crate::cli::print(format!("{}\n", text.trim_end()).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn render(inspection: &Inspection) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        let _ = writeln!(text, "{:13}{value}", format!("{name}:"));
    };
    line("name", inspection.name.clone());
    line("id", inspection.id.to_string());
    line("incarnation", inspection.incarnation.clone());
    line("cluster", inspection.cluster.clone().unwrap_or_else(|| "none yet".into()));
    for member in &inspection.members {
        let kind = if member.learner { "learner" } else { "voter" };
        let incarnation = member.incarnation.as_deref().unwrap_or("not seen yet");
        let (id, name, address) = (member.id, &member.name, &member.address);
        line("member", format!("{id} {name} {address} {kind} {incarnation}"));
    }
    match (&inspection.running, &inspection.log) {
        (Some(process), _) => {
            line("log", format!("not read: process {process} is using it (see keepfs status)"))
        }
        (None, Some(Ok(log))) => {
            line("log", format!("{} to {}, {} bytes", log.first, log.last, log.bytes));
            line("term", format!("{}, vote {}", log.term, log.vote));
            line("commit", format!("{}, or more", log.commit));
        }
        (None, Some(Err(error))) => line("log", error.clone()),
        (None, None) => {}
    }
    for snapshot in &inspection.snapshots {
        let (index, term, bytes) = (snapshot.index, snapshot.term, snapshot.bytes);
        line("snapshot", format!("at {index} of term {term}, {bytes} bytes"));
    }
    text
}
