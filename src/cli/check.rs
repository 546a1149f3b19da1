//! `keepfs serve --check`: whether a replica could start with these settings. Changes nothing.

use super::{mounted, mounts};
use crate::config::Config;
use crate::disk::DataDirectory;
use crate::error::Error;
use crate::node::{KEY_FILE, Start};
use crate::peers::identity::Keyring;
use std::fmt::Display;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::process::ExitCode;

/// Says all that is wrong, not only the first of it; exits with 1 if something is.
pub fn run(config: &Config) -> Result<ExitCode, Error> {
    let mut problems = 0;
    let mut complain = |problem: &dyn Display| {
        super::complain(problem);
        problems += 1;
    };
    match config.node() {
        Ok(node) => {
            if let Err(error) = key(config, &node.data, &node.start) {
                complain(&error);
            }
            if let Err(error) = directory(config, &node.data, &node.start) {
                complain(&error);
            }
            for address in [Some(&node.listen), node.advertise.as_ref()].into_iter().flatten() {
                if let Err(error) = address.to_socket_addrs() {
                    complain(&format_args!("{address}: {error}"));
                }
            }
        }
        Err(error) => complain(&error),
    }
    if let Err(error) = super::daemon::bucket(config) {
        complain(&error);
    }
    if let Err(error) = mounted::options(config) {
        complain(&error);
    }
    if let (Some(mount), Some(data)) = (&config.mount, &config.data)
        && let Err(error) = mounts::keep_apart(mount, data)
    {
        complain(&error);
    }
    if problems > 0 {
        return Ok(ExitCode::FAILURE);
    }
    super::say(format_args!("replica {} can start with these settings", config.name()));
    Ok(ExitCode::SUCCESS)
}

fn key(config: &Config, data: &Path, start: &Start) -> Result<(), Error> {
    let kept = data.join(KEY_FILE);
    match &config.key {
        // It comes with the token.
        None if matches!(start, Start::JoinByToken(_)) && !kept.exists() => Ok(()),
        key => Keyring::read(key.as_deref().unwrap_or(&kept)).map(drop),
    }
}

/// Whose directory it is, if it is one.
fn directory(config: &Config, data: &Path, start: &Start) -> Result<(), Error> {
    let problem = |problem: String| Error::DataDirectory { path: data.to_owned(), problem };
    let identity = if data.exists() { DataDirectory::identity_in(data)? } else { None };
    match (identity, start) {
        (Some(identity), _) if identity.name != config.name() => Err(problem(format!(
            "belongs to replica \"{}\", not \"{}\"",
            identity.name,
            config.name()
        ))),
        (None, Start::Existing) => Err(problem(
            "is empty; found a cluster with --bootstrap, or join one with --join".into(),
        )),
        _ => Ok(()),
    }
}
