//! `keepfs console`: issues and revokes the logins of the web console.

use super::at::AtArgs;
use crate::admin::Verb;
use crate::admin::find_mount;
use crate::cluster::Status;
use crate::config::Span;
use crate::console::token::{self, DEFAULT_TTL, Login, Role, TTL_MAX, USER_BYTES_MAX};
use crate::daemon::http::{KEY_FILE, URL_FILE};
use crate::error::Error;
use crate::node::key_file;
use crate::util::{escape, input, terminal};
use nix::unistd::{Uid, User};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// Log in to the web console, which a daemon serves with --http.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs console login                     print a link for a viewer
  keepfs console login --role admin
  token=$(keepfs console login --token)
  curl -H \"Authorization: Bearer $token\" http://127.0.0.1:7480/api/v1/overview")]
pub struct Args {
    #[command(subcommand)]
    command: ConsoleCommand,
    #[command(flatten)]
    at: AtArgs,
}

#[derive(clap::Subcommand)]
enum ConsoleCommand {
    /// Print a link that logs in to the console.
    ///
    /// Run this on the daemon's host, as root or as the daemon's user. It needs no quorum. A
    /// replica's token is valid on all replicas, and an observer's only on that observer.
    #[command(after_help = "Example:\n  keepfs console login --role admin --ttl 1h")]
    Login(LoginArgs),
    /// End a login on all hosts.
    ///
    /// Run this on a replica's host. Rotating the cluster key ends all logins on the replicas.
    #[command(after_help = "Example:\n  keepfs console revoke 00c0ffee00c0ffee")]
    Revoke {
        /// The login's id, token or link.
        login: String,
    },
}

#[derive(clap::Args)]
struct LoginArgs {
    /// Rights of the login.
    #[arg(long, default_value = "viewer", ignore_case = true)]
    role: Role,
    /// Time for which the login is valid, from 1s to 30d.
    #[arg(long, default_value_t = Span(DEFAULT_TTL), value_parser = parse_ttl)]
    ttl: Span,
    /// Name under which changes are logged, at most 64 bytes [default: $SUDO_USER, else this
    /// user's].
    #[arg(long, value_name = "NAME", value_parser = parse_user)]
    user: Option<String>,
    /// Print only the token, for the API.
    #[arg(long)]
    token: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.command {
        ConsoleCommand::Login(options) => login(&args.at, options)?,
        ConsoleCommand::Revoke { login } => revoke(&args.at, login)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn login(at: &AtArgs, args: &LoginArgs) -> Result<(), Error> {
    let status = find_daemon(at)?;
    let url = read_url(&status.data)?;
    let key = status.key.unwrap_or_else(|| status.data.join(KEY_FILE));
    let keyring = key_file::read(&key, &status.data)?;
    let login = Login::new(args.role, args.user.clone().unwrap_or_else(own_user), args.ttl.0)?;
    let line = if args.token { login.token(&keyring) } else { login.link(&keyring, &url) };
    super::print(format!("{line}\n").as_bytes())?;
    if !args.token {
        terminal::print_error(format_args!(
            "this link logs in as {} for {}; `keepfs console revoke {:016x}` ends it",
            login.role, args.ttl, login.id
        ));
    }
    Ok(())
}

/// Returns the status of the selected daemon. An observer has no admin socket, and a replica may
/// have no mount.
fn find_daemon(at: &AtArgs) -> Result<Status, Error> {
    match at.mount() {
        Ok(mount) => find_mount::status(&mount),
        Err(_) => at.daemon()?.request(Verb::Status, Value::Null),
    }
}

/// Returns the console's URL from a daemon's data or state directory.
pub fn read_url(directory: &Path) -> Result<String, Error> {
    let path = directory.join(URL_FILE);
    let url = std::fs::read_to_string(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => Error::Other(
            "this daemon serves no console: restart it with `--http 7480`, or with `http = 7480` \
             in its settings"
                .into(),
        ),
        ErrorKind::PermissionDenied => {
            Error::Other("only root and the daemon's user can issue a login".into())
        }
        _ => Error::file("read", &path)(error),
    })?;
    if url.is_empty() {
        return Err(Error::Other(
            "the console requires TLS off loopback: set http_certificate, or set http to \
             0.0.0.0:PORT, which includes loopback"
                .into(),
        ));
    }
    Ok(url.trim().to_owned())
}

/// Returns the name of the user who runs this command.
pub fn own_user() -> String {
    let uid = Uid::current();
    let name = std::env::var("SUDO_USER").ok().or_else(|| Some(User::from_uid(uid).ok()??.name));
    name.and_then(|name| parse_user(&name).ok()).unwrap_or_else(|| uid.to_string())
}

fn revoke(at: &AtArgs, login: &str) -> Result<(), Error> {
    let login = input::pasted(login);
    let id = match login.rsplit('=').next().unwrap_or(login) {
        id if id.len() == 16 => u64::from_str_radix(id, 16).ok(),
        token => token::id_of(token).ok(),
    };
    let id = id.ok_or_else(|| {
        Error::Other(
            "give a login's id of 16 hexadecimal digits, or its whole token or link".into(),
        )
    })?;
    at.daemon()?.request::<()>(Verb::ConsoleRevoke, json!({ "token": id }))?;
    super::print(format!("login {id:016x} is revoked\n").as_bytes())
}

fn parse_ttl(text: &str) -> Result<Span, String> {
    let ttl = text.parse::<Span>()?;
    let is_in_range = (Duration::from_secs(1)..=TTL_MAX).contains(&ttl.0);
    is_in_range.then_some(ttl).ok_or_else(|| "a login lasts from 1s to 30d".into())
}

fn parse_user(name: &str) -> Result<String, String> {
    if name.is_empty() || name.len() > USER_BYTES_MAX || name.contains(escape::is_unsafe) {
        return Err(format!("a name has 1 to {USER_BYTES_MAX} bytes, and no control characters"));
    }
    Ok(name.to_owned())
}
