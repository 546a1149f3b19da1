//! `keepfs token`: issues, lists and revokes join tokens.

use crate::admin::{Daemon, TokenRow, Verb};
use crate::cli::at::AtArgs;
use crate::config::Span;
use crate::error::Error;
use crate::limits::HOSTS_PER_TOKEN_MAX;
use crate::node::Scope;
use crate::peers::identity::Token;
use crate::peers::identity::token::PREFIX;
use crate::report::text::table;
use crate::util::input;
use clap::builder::{ArgPredicate, PossibleValue};
use serde_json::json;
use std::process::ExitCode;

/// Issue a token that lets a host join without a copy of the cluster key.
///
/// Run this on a replica's host, as root or as the daemon's user. The token is printed once the
/// cluster has committed it.
///
/// A replica that joins with the token receives the cluster key and stores it in its data
/// directory. An observer receives only a certificate for its own key, which is valid until the
/// token is revoked. It has no vote and never sees the cluster key.
///
/// A token can read the whole tree, unless it has --read. --read-only, --write and --root-squash
/// restrict what its hosts can change. All four imply --role observer.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs token --name web4
  keepfs serve --name web4 --data /var/lib/keepfs --listen 10.0.0.4:7411 --mount /keep --join TOKEN
  keepfs token --read-only --uses 20
  keepfs token --write /apps/shop --write /lock/shop --root-squash
  keepfs token --read /config/shop --write /lock/shop
  keepfs token list
  keepfs token revoke 00c0ffee00c0ffee")]
pub struct Args {
    #[command(subcommand)]
    verb: Option<TokenCommand>,
    /// Kind of host that may join: a replica stores data and votes, an observer does neither.
    #[arg(long, default_value = "replica")]
    #[arg(value_parser = ["replica".into(), PossibleValue::new("observer").alias("mount")])]
    #[arg(default_value_if("read_only", "true", "observer"))]
    #[arg(default_value_ifs(["read", "write"].map(|it| (it, ArgPredicate::IsPresent, "observer"))))]
    #[arg(default_value_if("root_squash", "true", "observer"))]
    role: String,
    /// Accept only a host with this name [default: any name].
    #[arg(long)]
    name: Option<String>,
    /// Time for which the token can be used to join, at most 30d.
    #[arg(long, default_value = "1h")]
    ttl: Span,
    /// Number of hosts that may join with the token, at most 8192.
    #[arg(long, default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(HOSTS_PER_TOKEN_MAX)))]
    uses: u32,
    /// Send the hosts only what is at and below this path from the root of the tree, which must
    /// exist, and the paths of --write. They can change only the latter. Can be given up to 32
    /// times.
    #[arg(long, value_name = "PATH")]
    read: Vec<String>,
    /// Let the hosts change nothing, and take no locks.
    #[arg(long, conflicts_with = "write")]
    read_only: bool,
    /// Let the hosts write and lock only at and below this path from the root of the tree, which
    /// must exist. Can be given up to 32 times.
    #[arg(long, value_name = "PATH")]
    write: Vec<String>,
    /// Map root on the hosts to the user nobody.
    #[arg(long)]
    root_squash: bool,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    at: AtArgs,
}

#[derive(clap::Subcommand)]
enum TokenCommand {
    /// List the cluster's tokens.
    #[command(alias = "ls")]
    List,
    /// Revoke a token.
    ///
    /// No further host can join with it, and mounts that enrolled with it are disconnected within a
    /// second. A replica that joined with it remains a member and keeps the cluster key.
    Revoke {
        /// Token id from `keepfs token list`, or the token itself.
        id: String,
    },
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let daemon = args.at.daemon()?;
    let text = match &args.verb {
        None if args.json => {
            let token = issue(&daemon, args)?;
            let id = format!("{:016x}", parse_token_id(&token)?);
            format!("{:#}\n", json!({"id": id, "token": token}))
        }
        None => format!("{}\n", issue(&daemon, args)?),
        Some(TokenCommand::List) => {
            let rows: Vec<TokenRow> = daemon.request(Verb::TokenList, json!({}))?;
            match args.json {
                true => format!("{:#}\n", json!(rows)),
                false => listing(&rows),
            }
        }
        Some(TokenCommand::Revoke { id }) => {
            let () = daemon.request(Verb::TokenRevoke, json!({ "token": parse_token_id(id)? }))?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    crate::cli::print(text.as_bytes())?;

    if args.verb.is_none() && args.role == "replica" {
        crate::cli::print_error(format_args!(
            "made a new token, valid for {}: it admits a replica, which receives the cluster key; \
             see also --role observer, `keepfs token list` and `keepfs token revoke`",
            args.ttl
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Issues a token, and returns its text.
fn issue(daemon: &Daemon, args: &Args) -> Result<String, Error> {
    let life = u64::try_from(args.ttl.0.as_nanos()).unwrap_or(u64::MAX);
    let role = if args.role == "replica" { "replica" } else { "mount" };
    let mut arguments = json!({"role": role, "name": args.name, "uses": args.uses, "life": life});

    let is_restricted = args.read_only || !args.write.is_empty() || !args.read.is_empty();
    let write = is_restricted.then(|| args.write.clone());
    if write.is_none() && !args.root_squash {
        return daemon.request(Verb::TokenIssue, arguments);
    }
    arguments["scope"] = json!(Scope { write, root_squash: args.root_squash });
    if args.read.is_empty() {
        return daemon.request(Verb::TokenIssueScoped, arguments);
    }
    arguments["read"] = json!(args.read);
    daemon.request(Verb::TokenIssueReader, arguments)
}

/// Returns the table of tokens. It has a column for scopes only if a token has one.
fn listing(rows: &[TokenRow]) -> String {
    let has_scopes = rows.iter().any(|row| row.scope().is_some());
    let mut heading = vec!["ID", "ROLE", "NAME", "LEFT", "MOUNTS", "EXPIRES", "STATE"];
    heading.extend(has_scopes.then_some("SCOPE"));

    table(&heading, rows, |row| {
        let scope = row.scope().unwrap_or_else(|| "unrestricted".to_owned());
        row.cells().into_iter().chain(has_scopes.then_some(scope)).collect()
    })
}

/// Returns the id of a token, given either the token or its hexadecimal id.
fn parse_token_id(text: &str) -> Result<u64, Error> {
    let text = input::pasted(text);
    if text.contains(PREFIX) {
        return Ok(text.parse::<Token>()?.sealed.claims.id);
    }
    u64::from_str_radix(text, 16).map_err(|_| {
        Error::Configuration(format!("{text:?} is not a token id: see `keepfs token list`"))
    })
}
