//! Validates the range of each setting and the constraints between settings.

use super::{Config, Problems, Size, Span};
use crate::error::Error;
use crate::limits;
use crate::node::{TOKEN_PREFIX, check_reachable};
use crate::tree::{check_address, check_location, check_name};
use log::LevelFilter;
use std::path::Path;

/// The crates that log. A `log` directive without `=` must be one of these, a module path or a
/// level.
const CRATES: [&str; 12] = [
    "keepfs",
    "raft",
    "raft_engine",
    "rustic",
    "rustic_core",
    "fuser",
    "rustls",
    "object_store",
    "reqwest",
    "hyper",
    "ignore",
    "globset",
];
/// A nonexistent relative path of at least this many bytes may be a pasted secret.
const SECRET_BYTES: usize = 32;
const NOTIFY_BYTES_MAX: usize = 4096;

impl Config {
    /// Checks the range of every setting and the constraints between them.
    ///
    /// # Errors
    /// [`Error::Configuration`], listing every violation with its values.
    pub fn validate(&self) -> Result<(), Error> {
        let mut problems = Problems::default();
        self.find_problems(&mut problems);
        problems.into_result()
    }

    pub(super) fn find_problems(&self, problems: &mut Problems) {
        self.check_times(problems);
        self.check_sizes(problems);
        self.check_paths(problems);
        self.check_addresses(problems);
        problems.check(&["name"], check_name(&self.name()));
        problems.check(&["location"], self.location.as_deref().map_or(Ok(()), check_location));
        problems.check(&["bootstrap", "name", "listen", "advertise"], self.check_bootstrap());
        problems.check(&["log"], check_log(&self.log));
        problems.check(&["notify"], self.notify.as_deref().map_or(Ok(()), check_notify));
        self.check_history(problems);
        self.check_zookeeper(problems);
        self.check_http(problems);
    }

    fn check_times(&self, problems: &mut Problems) {
        let (second, hour, year) = (Span::secs(1), Span::secs(3600), Span::secs(365 * 86_400));
        let heartbeat = ("heartbeat", self.heartbeat);
        let election = ("election_timeout", self.election_timeout);
        let session = ("session_timeout", self.session_timeout);
        let operation = ("op_timeout", self.op_timeout);
        let visibility = ("visibility_timeout", self.visibility_timeout);
        for ((name, value), low, high) in [
            (heartbeat, Span::millis(10), Span::secs(10)),
            (election, Span::millis(100), Span::secs(60)),
            (session, second, hour),
            (operation, second, hour),
            (visibility, Span::millis(10), Span::secs(10)),
            (("scrub", self.scrub), hour, year),
            (("grace", self.grace), second, year),
        ] {
            problems.check(&[name], check_range(name, value, low, high));
        }
        let relations = [
            (election, 4, heartbeat),
            (session, 4, election),
            (operation, 2, election),
            (operation, 1, visibility),
        ];
        // Skip the constraints on a value that is already out of range.
        let relations = relations
            .into_iter()
            .filter(|(one, _, other)| !problems.has(one.0) && !problems.has(other.0));
        for (one, times, other) in relations.collect::<Vec<_>>() {
            check_at_least(one, times, other).unwrap_or_else(|why| problems.add(one.0, why));
        }
    }

    fn check_sizes(&self, problems: &mut Problems) {
        let (file, tree) = (self.max_file_size, self.max_tree_size);
        let (low, high) = (Size(limits::FILE_BYTES_MIN), Size(limits::FILE_BYTES_MAX));
        problems.check(&["max_file_size"], check_range("max_file_size", file, low, high));
        if tree < file && !problems.has("max_file_size") {
            let why = format!("max_tree_size ({tree}) must be at least max_file_size ({file})");
            problems.add("max_tree_size", why);
        }
        let inodes = check_range("max_inodes", self.max_inodes, limits::INODES_MIN, u64::MAX);
        problems.check(&["max_inodes"], inodes);
    }

    fn check_paths(&self, problems: &mut Problems) {
        let secrets = [
            ("key", &self.key),
            ("bucket_credentials", &self.bucket_credentials),
            ("restic_certificate", &self.restic_certificate),
        ];
        for (name, path) in secrets {
            path.iter().for_each(|path| check_secret_path(name, path, problems));
        }
        let others = [("data", &self.data), ("mount", &self.mount), ("run", &self.run)];
        for (name, path) in others {
            problems.check(&[name], path.as_deref().map_or(Ok(()), |it| check_expanded(name, it)));
        }
    }

    fn check_addresses(&self, problems: &mut Problems) {
        problems.check(&["listen"], self.listen.as_deref().map_or(Ok(()), check_host_port));
        if let Some(address) = &self.advertise {
            let checked = check_host_port(address).and_then(|()| check_reachable(address));
            problems.check(&["advertise"], checked);
        }
        for join in &self.join {
            let checked = match join.starts_with(TOKEN_PREFIX) {
                true if self.join.len() > 1 => {
                    Err("join takes either one token or a list of addresses".to_owned())
                }
                true => Ok(()),
                false => check_host_port(join),
            };
            checked.unwrap_or_else(|why| problems.add("join", why));
        }
        for member in &self.bootstrap {
            let checked = parse_member(member).and_then(|(_, address)| check_reachable(address));
            checked.unwrap_or_else(|why| problems.add("bootstrap", why));
        }
    }

    fn check_bootstrap(&self) -> Result<(), String> {
        if !self.bootstrap.is_empty() && !self.join.is_empty() {
            return Err(
                "bootstrap creates a cluster and join enters an existing one: give only one of \
                 them"
                    .into(),
            );
        }
        if self.bootstrap.len() > limits::REPLICAS_MAX {
            return Err(format!("a cluster has at most {} replicas", limits::REPLICAS_MAX));
        }
        let members = self.initial_members()?;
        let Some((_, own)) = members.iter().find(|(name, _)| *name == self.name()) else {
            return match members.is_empty() {
                true => Ok(()),
                false => Err(format!(
                    "bootstrap must name this replica too: add {}=HOST:PORT to it",
                    self.name()
                )),
            };
        };
        let advertised = self.advertise.as_ref().or(self.listen.as_ref());
        let name = if self.advertise.is_some() { "advertise" } else { "listen" };
        match advertised {
            Some(address) if address != own => Err(format!(
                "{name} ({address}) must be what bootstrap gives for {} ({own})",
                self.name()
            )),
            _ => Ok(()),
        }
    }

    /// Parses `bootstrap` into the names and addresses of the initial members.
    pub(super) fn initial_members(&self) -> Result<Vec<(String, String)>, String> {
        let mut members: Vec<(String, String)> = Vec::new();
        for member in &self.bootstrap {
            let (name, address) = parse_member(member)?;
            if members.iter().any(|(n, a)| n == name || a == address) {
                return Err(format!("bootstrap: {member} repeats a name or an address"));
            }
            members.push((name.to_owned(), address.to_owned()));
        }
        Ok(members)
    }
}

/// Splits an entry of `bootstrap` into its name and its address.
fn parse_member(member: &str) -> Result<(&str, &str), String> {
    let (name, address) = member
        .split_once('=')
        .ok_or_else(|| format!("bootstrap: {member:?} is not NAME=HOST:PORT"))?;
    check_name(name)?;
    check_host_port(address).map(|()| (name, address))
}

pub(super) fn check_host_port(address: &str) -> Result<(), String> {
    match address.contains(['/', ',', '@', '=']) {
        true => Err(format!("{address:?} is not HOST:PORT; write one address, and no URL")),
        false => check_address(address),
    }
}

/// Checks the path of a file with secrets, without showing a secret that was pasted in its place.
pub(super) fn check_secret_path(name: &str, path: &Path, problems: &mut Problems) {
    if may_be_secret(path) {
        let why = "must be the path of a file, but there is no such file; the value is not shown, \
                   as it may be the secret itself";
        problems.add(name, format!("{name} {why}"));
    }
    problems.check(&[name], check_expanded(name, path));
}

fn may_be_secret(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_suspicious =
        text.contains(['\n', '=']) || (path.is_relative() && text.len() >= SECRET_BYTES);
    is_suspicious && !path.exists()
}

/// Rejects `~` and `$VARIABLE`, unless a file with that literal name exists.
fn check_expanded(name: &str, path: &Path) -> Result<(), String> {
    let text = path.to_string_lossy();
    let is_for_shell = text.starts_with(['~', '$']) || text.contains("/$") || text.contains("${");
    match is_for_shell && !path.exists() {
        true => {
            Err(format!("{name} ({text}): ~ and $VARIABLE are not expanded; write the full path"))
        }
        false => Ok(()),
    }
}

/// Rejects unknown levels. `env_logger` would treat one as a module name and log nothing else.
fn check_log(filters: &str) -> Result<(), String> {
    // The text after a slash is a pattern for messages.
    let directives = filters.split('/').next().unwrap_or_default().split(',').map(str::trim);
    for directive in directives {
        let is_module = || directive.contains("::") || CRATES.contains(&directive);
        let level = match directive.split_once('=') {
            Some((_, level)) => level.trim(),
            None if is_module() => continue,
            None => directive,
        };
        if !level.is_empty() && level.parse::<LevelFilter>().is_err() {
            let levels = "off, error, warn, info, debug or trace";
            return Err(format!("log: {level:?} is not a log level; write {levels}"));
        }
    }
    Ok(())
}

fn check_notify(command: &str) -> Result<(), String> {
    if command.trim().is_empty() || command.len() > NOTIFY_BYTES_MAX || command.contains('\0') {
        return Err(format!(
            "notify must be \"off\", or a command of 1 to {NOTIFY_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

pub(super) fn check_range<T: PartialOrd + std::fmt::Display>(
    name: &str,
    value: T,
    low: T,
    high: T,
) -> Result<(), String> {
    match value < low || value > high {
        true => Err(format!("{name} ({value}) must be between {low} and {high}")),
        false => Ok(()),
    }
}

pub(super) fn check_at_least(
    (name, value): (&str, Span),
    times: u32,
    (other, base): (&str, Span),
) -> Result<(), String> {
    let bound = base.0 * times;
    let factor = if times == 1 { String::new() } else { format!("{times} times ") };
    match value.0 < bound {
        true => Err(format!("{name} ({value}) must be at least {factor}{other} ({base})")),
        false => Ok(()),
    }
}
