//! `keepfs member`: lists and changes the cluster's membership through the admin socket.

use crate::admin::{Daemon, RemovalEvent, Verb};
use crate::cli::at::AtArgs;
use crate::cli::print_error;
use crate::cluster::MemberStatus;
use crate::error::Error;
use crate::report::text::members as members_table;
use serde_json::{Value, json};
use std::io::BufRead;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The pause between two lines on the progress of a hand-over.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// List, add, remove or replace replicas, or transfer the leadership.
///
/// Run this on any running replica's host, as root or as the daemon's user. The command returns
/// when the change is committed. Changes need a quorum; if the majority is permanently lost, see
/// `keepfs recover --help`.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs member list
  keepfs member replace web2       after web2 lost its disk; then start it with an empty one
  keepfs member remove web3        remove web3 permanently, after it has handed over its backups
  keepfs member transfer web1      make web1 the leader, for example before a reboot
  keepfs member list --at /var/lib/keepfs --json | jq '.[] | select(.reachable | not).name'")]
pub struct Args {
    #[command(subcommand)]
    what: MemberCommand,
    #[command(flatten)]
    at: AtArgs,
    /// Print the members as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum MemberCommand {
    /// List the members, and show which of them vote and are reachable.
    #[command(alias = "ls")]
    List,
    /// Add a replica to the membership before it starts.
    ///
    /// The first data directory that joins as NAME becomes this member. This step is optional:
    /// `keepfs serve --join` adds a replica automatically.
    Add {
        /// Name of the new replica.
        name: String,
        /// HOST:PORT at which the other replicas will reach it.
        address: String,
    },
    /// Remove a replica from the cluster permanently.
    ///
    /// The remaining replicas must have a quorum without it. If the replica is running, it first
    /// hands over the backups that only it has, and stops when it learns of its removal. Its data
    /// directory cannot be used again.
    Remove {
        /// Name or id of the replica.
        member: String,
        /// Remove the replica even if it has backups that it cannot hand over.
        #[arg(long)]
        force: bool,
    },
    /// Let a new data directory take over a dead replica's name.
    ///
    /// Use this when a disk was lost, wiped, or restored from an old copy. It needs a healthy
    /// majority. Afterwards, start the replica with an empty data directory and either its previous
    /// flags or --join. `keepfs status` warns until it votes, or until you `remove` it.
    Replace {
        /// Name or id of the replica.
        member: String,
        /// Replace the replica even if it is running, or has backups that it cannot hand over. Its
        /// old data directory is abandoned.
        #[arg(long)]
        force: bool,
    },
    /// Transfer the leadership to a replica.
    #[command(visible_alias = "transfer-leader")]
    Transfer {
        /// Name or id of the new leader.
        member: String,
    },
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let (verb, arguments) = request(&args.what);
    let send = |daemon: Daemon| match verb {
        Verb::MemberRemove | Verb::MemberReplace => follow_removal(&daemon, verb, arguments),
        _ => daemon.request(verb, arguments),
    };
    let members: Value = match args.at.daemon().and_then(send) {
        // The JSON cannot say that an observer does not know whether a member is reachable.
        Err(error) if matches!(args.what, MemberCommand::List) && !args.json => {
            crate::cli::print(&args.at.listing_or("members", error)?)?;
            return Ok(ExitCode::SUCCESS);
        }
        answer => answer?,
    };

    if args.json {
        crate::cli::print(format!("{members:#}\n").as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let members: Vec<MemberStatus> =
        serde_json::from_value(members).map_err(|error| Error::Other(error.to_string()))?;
    let hint = next_step_hint(&args.what, &members);
    crate::cli::print(format!("{}{hint}", members_table(&members)).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Requests a removal, prints its progress and its notes, and returns the resulting members.
fn follow_removal(daemon: &Daemon, verb: Verb, arguments: Value) -> Result<Value, Error> {
    let ((), events) = daemon.request_events(verb, arguments)?;

    let mut printed = None::<Instant>;
    for line in events.lines().map_while(Result::ok) {
        match serde_json::from_str(&line).map_err(|error| Error::Other(error.to_string()))? {
            RemovalEvent::Progress(Some(activity))
                if printed.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) =>
            {
                print_error(activity);
                printed = Some(Instant::now());
            }
            RemovalEvent::Progress(_) => {}
            RemovalEvent::Removed { members, notes } => {
                notes.iter().for_each(print_error);
                return Ok(members);
            }
            RemovalEvent::Failed(why) => return Err(Error::Other(why)),
        }
    }
    Err(Error::Other(format!(
        "the daemon at {daemon} has stopped answering: `keepfs member list` shows whether the \
         replica was removed"
    )))
}

/// Returns the name and arguments of the admin request for a subcommand.
fn request(command: &MemberCommand) -> (Verb, Value) {
    match command {
        MemberCommand::List => (Verb::MemberList, Value::Null),
        MemberCommand::Add { name, address } => {
            (Verb::MemberAdd, json!({"name": name, "address": address}))
        }
        // Without `progress`, a daemon of 0.1.9 sends no events.
        MemberCommand::Remove { member, force } => {
            (Verb::MemberRemove, json!({"member": member, "force": force, "progress": true}))
        }
        MemberCommand::Replace { member, force } => {
            (Verb::MemberReplace, json!({"member": member, "force": force, "progress": true}))
        }
        MemberCommand::Transfer { member } => (Verb::MemberTransfer, json!({ "member": member })),
    }
}

/// Returns instructions for the operator's next step, or an empty string if there is none.
fn next_step_hint(command: &MemberCommand, members: &[MemberStatus]) -> String {
    let others: Vec<&str> = members
        .iter()
        .filter(|member| member.reachable)
        .map(|member| member.address.as_str())
        .collect();
    match command {
        MemberCommand::Add { name, address } => format!(
            "\nStart it with: keepfs serve --name {name} --listen {address} --data DIR --join {}\n",
            others.join(",")
        ),
        MemberCommand::Replace { member, .. } => format!(
            "\n{member} can now be replaced. Start it with an empty data directory, without \
             --bootstrap, and with --join {}\n",
            others.join(",")
        ),
        _ => String::new(),
    }
}
