//! Determines this replica's advertised address, and announces it to the cluster when it changes.

use crate::error::Error;
use crate::node::shared::Shared;
use crate::node::{NodeConfig, Start};
use crate::peers::PeerHandler;
use crate::tree::Member;
use crate::util::threads::Shutdown;
use log::{info, warn};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The delay before each announcement.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the advertised address, or else the listen address, with port 0 replaced by the bound
/// port.
pub fn advertised(config: &NodeConfig, listener: SocketAddr) -> String {
    with_port(config.advertise.as_ref().unwrap_or(&config.listen), listener)
}

/// Returns the `--bootstrap` addresses by member name. After bootstrap they serve as fallbacks for
/// members that have moved.
pub fn hints(config: &NodeConfig) -> BTreeMap<String, String> {
    match &config.start {
        Start::Bootstrap(list) => list.iter().cloned().collect(),
        _ => BTreeMap::new(),
    }
}

fn with_port(address: &str, listener: SocketAddr) -> String {
    match address.rsplit_once(':') {
        Some((host, "0")) => format!("{host}:{}", listener.port()),
        _ => address.to_string(),
    }
}

/// Checks that a `HOST:PORT` address can be advertised to other replicas.
///
/// # Errors
/// Returns a message if the host is a wildcard, such as `0.0.0.0`.
pub fn check_own(address: &str) -> Result<(), String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        true => Err(format!(
            "other replicas cannot reach this one at {address}; give --listen an address of this \
             host, or --advertise the address that they should use"
        )),
        false => Ok(()),
    }
}

/// Like [`check_own`], for the address in the settings.
pub fn check_advertised(config: &NodeConfig) -> Result<(), Error> {
    check_own(config.advertise.as_ref().unwrap_or(&config.listen)).map_err(Error::Configuration)
}

/// Starts announcing this replica's address if the membership records a different one. Peers cannot
/// reach the replica until they learn it.
pub fn announce_if_changed(shared: &Arc<Shared>) -> Result<(), Error> {
    let own = advertised(&shared.config, shared.services.peers.address());
    if !has_changed(shared, &own) {
        return Ok(());
    }
    if let Err(text) = check_own(&own) {
        warn!("the membership keeps this replica's old address: {text}");
        return Ok(());
    }
    info!("this replica's address has changed; announcing {own} to the cluster");
    let weak = Arc::downgrade(shared);
    shared.threads.spawn_blocking("address", move || announce(&weak, &own))?;
    Ok(())
}

/// Returns whether the locally applied membership records an address other than `own`.
fn has_changed(shared: &Shared, own: &str) -> bool {
    let identity = shared.services.identity.lock();
    let mut members = identity.members.iter();
    identity.cluster.is_some() && members.any(|m| m.id == shared.id && m.address != own)
}

/// Repeats the request until the new address is applied here, or the replica stops.
fn announce(shared: &Weak<Shared>, own: &str) {
    let mut logged = None;
    while Shutdown::current().sleep(ANNOUNCE_INTERVAL) {
        let Some(shared) = shared.upgrade() else { return };
        if shared.services.peers.is_stopping()
            || shared.failed().is_some()
            || !has_changed(&shared, own)
        {
            return;
        }
        let identity = shared.services.identity.lock().clone();
        let others: Vec<Member> =
            identity.members.into_iter().filter(|member| member.id != shared.id).collect();
        let (hints, level) = (hints(&shared.config), shared.config.program.level);
        if others.is_empty() {
            let _ = shared.join(&identity.name, own, identity.incarnation, level);
        }

        // No peer admits a clone while the original runs, so it cannot claim that one's address.
        let is_admitted = others.iter().any(|member| shared.services.peers.can_send_to(member.id));
        let announcer = shared.services.peers.announcer(level);
        let request_change = |at: &str, own: &str| match is_admitted {
            true => announcer(at, own),
            false => Err(Error::Other("no other replica has admitted this one".into())),
        };

        // The requests may take long, and must not keep a stopped replica's tree in memory.
        drop(shared);
        let requested = next_address(own, &others, &hints);
        let hinted = others
            .iter()
            .filter_map(|member| hints.get(&member.name).filter(|hint| **hint != member.address));
        let mut failure = None;
        for address in hinted.chain(others.iter().map(|member| &member.address)) {
            failure = request_change(address, &requested).err().map(|error| error.to_string());
            if failure.is_none() {
                break;
            }
        }
        if let Some(error) = failure.filter(|error| logged.as_ref() != Some(error)) {
            warn!(
                "cannot announce the address {own} yet: {error}. If the other replicas have \
                 moved too, start each replica with a --bootstrap list of the new addresses"
            );
            logged = Some(error);
        }
    }
}

/// Returns the address to request. The leader refuses one that is recorded for another member, so
/// members that swap addresses would wait for each other. If the holder is moving too, the same
/// address with a zero before its port is requested first, which frees this replica's old one.
fn next_address(own: &str, others: &[Member], hints: &BTreeMap<String, String>) -> String {
    let is_moving = |member: &Member| hints.get(&member.name).is_some_and(|hint| hint != own);
    let is_held = others.iter().any(|member| member.address == own && is_moving(member));
    match own.rsplit_once(':') {
        Some((host, port)) if is_held => format!("{host}:0{port}"),
        _ => own.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_addresses_are_not_advertised() {
        let port: SocketAddr = "127.0.0.1:9".parse().unwrap();
        assert_eq!(with_port("h:0", port), "h:9");
        assert_eq!(with_port("h:7", port), "h:7");
        for address in ["0.0.0.0:1", "[::]:1"] {
            assert!(check_own(address).unwrap_err().contains(address));
        }
        for address in ["127.0.0.1:1", "[::1]:1", "host:1"] {
            assert_eq!(check_own(address), Ok(()));
        }
    }
}
