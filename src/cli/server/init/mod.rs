//! `keepfs init`: sets up this host as a replica, and starts it.
//!
//! The settings file is written last. Until it exists, a repeated command starts over, with any
//! flags. Once it exists, a repeated command writes nothing and only starts the service.

mod args;
mod error;
mod service;
mod settings;

pub use args::Args;

use super::key;
use crate::admin::{Daemon, Verb};
use crate::cli::print_line;
use crate::cluster::MemberStatus;
use crate::config::{Config, DEFAULT_FILE};
use crate::disk::{DataDirectory, seed};
use crate::error::Error;
use crate::mount::seal;
use crate::node::{KEY_FILE, NewReplica, NodeConfig, Start, note_new_key};
use crate::peers::identity::{Keyring, Token};
use crate::util::atomic_file;
use crate::util::input;
use error::InitError;
use serde_json::json;
use settings::{KEY_PATH, NewSettings};
use std::fs;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

const TOKEN_LIFE: Duration = Duration::from_secs(3600);
/// A line that is cut off here is too long for a token.
const TOKEN_LINE_BYTES_MAX: u64 = 8 << 10;
const INVALID_TOKEN: &str = "invalid or incomplete token: paste the whole line that `keepfs init` \
                             printed, or run `keepfs init` on a replica for a new one";

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let token = args.join.as_deref().map(read_token).transpose()?;
    if !rustix::process::geteuid().is_root() {
        return Err(InitError::NotRoot.into());
    }
    let config = match fs::symlink_metadata(DEFAULT_FILE) {
        Ok(_) => resume(args, token.as_ref())?,
        Err(_) => set_up(args, token.as_ref())?,
    };
    let node = config.node()?;
    if service::running(&node.data).is_none() {
        if let Some(instruction) = manual_start(args) {
            print_line(format_args!("The replica is not running yet. {instruction}"));
            return Ok(ExitCode::SUCCESS);
        }
        print_line("Starting keepfs.service.");
        service::start()?;
    }
    let status = service::wait_until_usable(&node, config.mount.is_some())?;
    let names: Vec<&str> = status.members.iter().map(|member| &*member.name).collect();
    print_line(format_args!("{} is ready. Replicas: {}.", node.name, names.join(", ")));
    status.members.iter().filter_map(member_warning).for_each(print_line);
    if let Some(mount) = &config.mount {
        print_line(format_args!("The tree is mounted at {}.", mount.display()));
    }
    print_line("For the web console, run `keepfs console login`.");
    if token.is_none() {
        invite(&node, names.len(), args.replicas.into())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses the value of `--join`, where `-` stands for a line of standard input.
fn read_token(given: &str) -> Result<Token, Error> {
    let parse = |text: &str| {
        input::pasted(text).parse().map_err(|_| Error::Configuration(INVALID_TOKEN.into()))
    };
    if given != "-" {
        return parse(given);
    }

    if io::stdin().is_terminal() {
        print_line("Paste the token:");
    }
    let mut line = String::new();
    let read = io::stdin().lock().take(TOKEN_LINE_BYTES_MAX).read_line(&mut line);
    read.map_err(Error::file("read", "standard input"))?;

    // The user may paste the whole command.
    parse(line.split_whitespace().last().unwrap_or_default())
}

/// Returns a warning with its remedy, or `None` if the member is a reachable voter.
fn member_warning(member: &MemberStatus) -> Option<String> {
    let MemberStatus { name, address, .. } = member;
    let problem = match (member.reachable, member.learner) {
        (true, false) => return None,
        (true, true) => {
            return Some(format!(
                "Warning: {name} does not vote yet. Wait until `keepfs member list` shows it as a \
                 voter."
            ));
        }
        (false, true) => "has not finished joining, and does not answer",
        (false, false) => "does not answer",
    };
    Some(format!(
        "Warning: {name} {problem} at {address}.\n  Run `keepfs init` on that host to start it, \
         and check the firewall.\n  If it will not return, run `keepfs member remove {name}`."
    ))
}

/// Creates or joins a cluster, and writes the key and the settings.
fn set_up(args: &Args, token: Option<&Token>) -> Result<Config, Error> {
    let settings = NewSettings::choose(args, token)?;
    let (text, config) = (settings.to_toml()?, settings.validate()?);
    let (node, key_path) = (config.node()?, Path::new(KEY_PATH));
    check_key(&node, token)?;
    // The port stays bound, so that a `listen` that overlaps it fails too.
    let _http = settings::reserve_http(&config)?;
    let open = || -> Result<NewReplica<'_>, Error> {
        Ok(NewReplica::open(&node)?.ok_or_else(|| InitError::DataInUse(node.data.clone()))?)
    };
    if let Some(token) = token {
        let keyring = open()?.join(token).map_err(InitError::Join)?;
        if !key_path.exists() {
            create_file(key_path, &keyring.to_text(), 0o600)?;
        }
    } else if seed::is_recovered(&node.data) {
        adopt_key(&node.data, key_path)?;
    } else {
        let replica = open()?;
        if key::create_if_missing(key_path)? {
            note_new_key(&node.data)?;
        }
        replica.bootstrap()?;
    }

    if let Some(mount) = &config.mount
        && let Err(defect) = seal::create_sealed(mount)
    {
        print_line(format_args!("Warning: {}: {defect}.", mount.display()));
    }

    create_file(Path::new(DEFAULT_FILE), &text, 0o644)?;
    print_line(format_args!("Wrote {DEFAULT_FILE} for {} at {}.", node.name, node.listen));
    if token.is_none() {
        print_line(format_args!(
            "Keep a copy of {KEY_PATH} outside the cluster: it unlocks the backups."
        ));
    }
    Ok(config)
}

/// Makes the key of a recovered data directory this host's.
fn adopt_key(data: &Path, key_path: &Path) -> Result<(), Error> {
    let recovered = Keyring::read(&data.join(KEY_FILE))?;
    if !key_path.exists() {
        return create_file(key_path, &recovered.to_text(), 0o600);
    }

    if Keyring::read(key_path)?.known().any(|key| key == recovered.signs()) {
        return Ok(());
    }
    Err(Error::Configuration(format!(
        "{KEY_PATH} is not the key of the cluster that was recovered in {}: move it aside",
        data.display()
    )))
}

/// Returns the existing settings, if they agree with the command line.
fn resume(args: &Args, token: Option<&Token>) -> Result<Config, Error> {
    print_line(format_args!("Using the existing {DEFAULT_FILE}."));
    let config = settings::load_existing(args)?;
    let node = config.node()?;
    check_key(&node, token)?;
    let can_start_empty = match node.start {
        Start::Existing => token.is_none() && seed::exists(&node.data),
        // The start would create a cluster, but the user has asked to join one.
        Start::Bootstrap(_) => token.is_none(),
        Start::Join(_) | Start::JoinByToken(_) => true,
    };
    if !can_start_empty && DataDirectory::identity_in(&node.data)?.is_none() {
        return Err(InitError::DataMissing(node.data).into());
    }
    Ok(config)
}

/// Fails if this host has a key that is invalid, or that did not issue `token`.
fn check_key(node: &NodeConfig, token: Option<&Token>) -> Result<(), Error> {
    let key = node.key.clone().unwrap_or_else(|| node.data.join(KEY_FILE));
    if fs::symlink_metadata(&key).is_err() {
        return Ok(());
    }
    let keyring = Keyring::read(&key)?;
    if token.is_some_and(|token| !token.sealed.is_of(&keyring)) {
        return Err(InitError::OtherCluster { key, data: node.data.clone() }.into());
    }
    Ok(())
}

/// Returns the user's next step, or `None` if this command starts the service.
fn manual_start(args: &Args) -> Option<&'static str> {
    if !service::has_systemd() {
        Some(
            "This host does not run systemd.\nStart `keepfs serve` under your service manager, \
             then run this command again.",
        )
    } else if !service::is_installed() {
        Some("Run `keepfs install` to add its service, then this command again.")
    } else {
        args.no_start.then_some("Run this command again without --no-start.")
    }
}

/// Prints the command for further hosts. A replica token yields the cluster key, so it gets no
/// spare uses.
fn invite(node: &NodeConfig, members: usize, wanted: usize) -> Result<(), Error> {
    let missing = wanted.saturating_sub(members);
    let hosts = match missing {
        0 => {
            print_line(format_args!(
                "No token is issued, because no replica is missing: the cluster has {members}.\n\
                 To add replicas, run `keepfs init --replicas N` with the new total.\n\
                 For a host that only mounts the tree, run `keepfs token --role observer`."
            ));
            return Ok(());
        }
        1 => "one more host".to_owned(),
        _ => format!("each of {missing} more hosts"),
    };
    let terms = json!({"role": "replica", "uses": missing, "life": TOKEN_LIFE.as_nanos() as u64});
    let token: String = Daemon::find(Some(&node.data))?.request(Verb::TokenIssue, terms)?;
    print_line(format_args!(
        "\nWithin an hour, run this as root on {hosts}. Keep the token secret.\n\n  \
         keepfs init --join {token}"
    ));
    Ok(())
}

/// Creates a file atomically and durably. Fails if it exists.
fn create_file(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    atomic_file::create(path, mode, text.as_bytes()).map_err(Error::file("write", path))
}
