//! Loads a data directory's identity, or creates it by bootstrapping or joining a cluster.

use super::{address, lost_disk};
use crate::disk::{DataDirectory, Disk, Identity, LogState, RaftLog, permissions};
use crate::error::Error;
use crate::limits::REPLICAS_MAX;
use crate::node::{KEY_FILE, NodeConfig, Start, key_file};
use crate::peers::identity::{Keyring, Token};
use crate::peers::{self, Listener};
use crate::replica::is_permanent_refusal;
use crate::tree::{Incarnation, Member, ReplicaId};
use log::info;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

/// The placeholder id of a replica that has not joined yet.
const UNASSIGNED: ReplicaId = ReplicaId(0);

/// A reason why a data directory does not fit the replica's settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryMismatch {
    #[error(
        "belongs to replica \"{stored}\", not \"{configured}\"; give each replica a directory of \
         its own"
    )]
    OtherReplica { stored: String, configured: String },
    #[error("is empty; create a cluster with --bootstrap, or join one with --join")]
    Empty,
}

impl DirectoryMismatch {
    /// Returns the error for the data directory `data`.
    pub(crate) fn at(self, data: &Path) -> Error {
        Error::DataDirectory { path: data.to_owned(), problem: self.to_string() }
    }
}

/// Checks that the data directory fits the replica's name and its way to start. Changes nothing.
pub(crate) fn check_start(config: &NodeConfig) -> Result<(), Error> {
    let identity = DataDirectory::checked_identity_in(&config.data)?;
    if let Some(other) = identity.as_ref().filter(|it| it.name != config.name) {
        let mismatch = DirectoryMismatch::OtherReplica {
            stored: other.name.clone(),
            configured: config.name.clone(),
        };
        return Err(mismatch.at(&config.data));
    }
    if identity.is_some() {
        lost_disk::check_not_stopped(&config.data)?;
    }

    match (identity.filter(|it| it.id != UNASSIGNED), &config.start) {
        (Some(member), Start::Bootstrap(list)) => check_bootstrap_list(&member, list)
            .map_err(|problem| Error::DataDirectory { path: config.data.clone(), problem }),
        (Some(_), _) | (None, Start::Bootstrap(_)) => Ok(()),
        (None, Start::Existing) => Err(DirectoryMismatch::Empty.at(&config.data)),
        (None, Start::Join(_) | Start::JoinByToken(_)) => address::check_advertised(config),
    }
}

/// Returns the directory's identity and the cluster's keyring, creating the identity if needed.
///
/// Fails if an existing identity contradicts `config`.
pub fn load_or_create(
    config: &NodeConfig,
    directory: &DataDirectory,
    listener: &Listener,
) -> Result<(Identity, Keyring), Error> {
    check_start(config)?;

    let problem = |problem: String| Error::DataDirectory { path: config.data.clone(), problem };
    let keyring = || read_key(config);
    let mut stored_incarnation = None;
    if let Some(identity) = directory.identity()? {
        if identity.id != UNASSIGNED
            && identity.cluster.is_none()
            && let Some(joined) = join_instead(config, &identity, listener, &keyring()?)
        {
            discard_bootstrap_log(directory, &identity).map_err(problem)?;
            directory.write_identity(&joined)?;
            return Ok((joined, keyring()?));
        }

        // A sole initial member that was refused may be told to join instead.
        let joins = matches!(config.start, Start::Join(_) | Start::JoinByToken(_));
        if joins && identity.cluster.is_none() && identity.members.len() == 1 {
            discard_bootstrap_log(directory, &identity).map_err(problem)?;
        } else if identity.id != UNASSIGNED {
            return Ok((identity, keyring()?));
        }
        stored_incarnation = Some(identity.incarnation);
    }
    let incarnation = stored_incarnation.map_or_else(DataDirectory::new_incarnation, Ok)?;
    let keyring = match &config.start {
        Start::JoinByToken(token) => redeem_token(token, config, directory, incarnation)?,
        _ => keyring()?,
    };
    let identity = match &config.start {
        Start::Bootstrap(list) => bootstrap_identity(&config.name, list, incarnation)?,
        Start::Join(addresses) | Start::JoinByToken(Token { addresses, .. }) => {
            // Store the incarnation first, so that a crash before the reply retries with the same
            // one.
            directory.write_identity(&unassigned_identity(&config.name, incarnation))?;
            join(config, addresses, listener, incarnation, &keyring)?
        }
        Start::Existing => unreachable!("rejected above"),
    };
    directory.write_identity(&identity)?;
    Ok((identity, keyring))
}

/// Exchanges a join token for the cluster's keyring and stores it in the data directory. Later
/// calls read the stored keyring.
fn redeem_token(
    token: &Token,
    config: &NodeConfig,
    directory: &DataDirectory,
    incarnation: Incarnation,
) -> Result<Keyring, Error> {
    let key_path = config.data.join(KEY_FILE);
    if key_path.exists() {
        return Keyring::read(&key_path);
    }
    // Store the incarnation first, so that a retry after a lost reply uses the same one.
    directory.write_identity(&unassigned_identity(&config.name, incarnation))?;
    let keyring = peers::redeem(token, &config.name, incarnation)?;
    permissions::replace_file(&key_path, keyring.to_text().as_bytes())
        .map_err(Error::file("write", &key_path))?;
    Ok(keyring)
}

/// Reads the cluster's keyring from the configured file, or else from the data directory.
fn read_key(config: &NodeConfig) -> Result<Keyring, Error> {
    let has_own =
        [KEY_FILE, key_file::SAVED_KEY_FILE].iter().any(|it| config.data.join(it).exists());

    match &config.key {
        Some(path) => key_file::read(path, &config.data),
        None if has_own => key_file::read(&config.data.join(KEY_FILE), &config.data),
        None => Err(Error::Configuration(
            "no key: give --key FILE, the same file on every replica; `keepfs key --output FILE` \
             creates one, once per cluster"
                .into(),
        )),
    }
}

pub(super) fn unassigned_identity(name: &str, incarnation: Incarnation) -> Identity {
    Identity {
        id: UNASSIGNED,
        name: name.into(),
        incarnation,
        cluster: None,
        members: Vec::new(),
        heard: BTreeMap::new(),
    }
}

/// Checks that a `--bootstrap` list does not contradict the stored membership.
fn check_bootstrap_list(identity: &Identity, list: &[(String, String)]) -> Result<(), String> {
    let initial = members_of(list);
    let listed = |members: &[Member]| -> Vec<_> {
        members.iter().map(|m| (m.id, m.name.clone(), m.address.clone())).collect()
    };
    if identity.cluster.is_none() && listed(&initial) != listed(&identity.members) {
        let names: Vec<&str> = identity.members.iter().map(|m| m.name.as_str()).collect();
        return Err(format!(
            "was started with another --bootstrap list (of {}); start it with that list. If the \
             cluster has never run, every initial member may instead start with a new directory",
            names.join(", ")
        ));
    }
    // After members have joined or left, ids are no longer positions in the list.
    let names = |members: &[Member]| BTreeSet::from_iter(members.iter().map(|m| m.name.clone()));
    if names(&initial) == names(&identity.members) {
        return Ok(());
    }
    let conflicts = |member: &Member| {
        identity.members.iter().any(|m| m.id == member.id && m.name != member.name)
    };
    match initial.iter().find(|member| conflicts(member)) {
        Some(member) => Err(format!(
            "belongs to another cluster: its replica {} is not \"{}\"; give a directory of its own \
             to each cluster",
            member.id, member.name
        )),
        None => Ok(()),
    }
}

/// Returns the initial members for a bootstrap list of `(name, address)` pairs.
///
/// Ids are positions in the list sorted by name, starting at 1, so every replica assigns the same.
pub fn members_of(list: &[(String, String)]) -> Vec<Member> {
    let mut sorted: Vec<_> = list.to_vec();
    sorted.sort();
    let member = |(position, (name, address)): (usize, (String, String))| Member {
        id: ReplicaId(position as u64 + 1),
        name,
        address,
        learner: false,
        incarnation: 0,
    };
    sorted.into_iter().enumerate().map(member).collect()
}

/// Validates a `--bootstrap` list and returns the identity of the initial member `name`.
pub(super) fn bootstrap_identity(
    name: &str,
    list: &[(String, String)],
    incarnation: Incarnation,
) -> Result<Identity, Error> {
    let mut members = members_of(list);
    if members.is_empty() || members.len() > REPLICAS_MAX {
        let text = format!("a cluster has 1 to {REPLICAS_MAX} replicas, not {}", members.len());
        return Err(Error::Configuration(text));
    }
    if let Some(duplicate) = members.windows(2).find(|pair| pair[0].name == pair[1].name) {
        let text = format!("--bootstrap names \"{}\" twice", duplicate[0].name);
        return Err(Error::Configuration(text));
    }
    let own = members.iter_mut().find(|member| member.name == name).ok_or_else(|| {
        Error::Configuration(format!("--bootstrap does not name this replica, \"{name}\""))
    })?;
    own.incarnation = incarnation;
    Ok(Identity { id: own.id, members, ..unassigned_identity(name, incarnation) })
}

/// Tries to join as a new member instead of bootstrapping.
///
/// This succeeds if the others bootstrapped without this replica and its entry has since been
/// removed (`keepfs member replace`). `None` means that it continues as an initial member; its
/// peers reject it if that is wrong.
fn join_instead(
    config: &NodeConfig,
    identity: &Identity,
    listener: &Listener,
    keyring: &Keyring,
) -> Option<Identity> {
    let others = identity.members.iter().filter(|member| member.id != identity.id);
    let addresses: Vec<String> = others.map(|member| member.address.clone()).collect();
    if addresses.is_empty() {
        return None;
    }
    let joined = join(config, &addresses, listener, identity.incarnation, keyring);
    let joined =
        joined.inspect_err(|error| info!("continuing as an initial member: {error}")).ok()?;
    (joined.id != identity.id).then_some(joined)
}

/// Clears the log of a bootstrap that this replica never took part in. Fails if the replica has
/// voted, or the log holds more than the bootstrap entries.
fn discard_bootstrap_log(directory: &DataDirectory, identity: &Identity) -> Result<(), String> {
    let log = RaftLog::open(&directory.log()).map_err(|error| error.to_string())?;
    let LogState { hard_state, base, span } = log.state();
    let last = span.map_or(base, |(_, last)| last);
    if hard_state.vote != 0 || last > identity.members.len() as u64 {
        return Err("holds log entries of another bootstrap; keep it. If `keepfs status` on \
                     another host shows a healthy majority, start this replica with a new \
                     directory to join them"
            .into());
    }
    drop(log);
    directory.clear_log().map_err(|error| error.to_string())
}

/// Asks each address in turn to add this replica. Returns its new identity, or the last error.
pub(super) fn join(
    config: &NodeConfig,
    addresses: &[String],
    listener: &Listener,
    incarnation: Incarnation,
    keyring: &Keyring,
) -> Result<Identity, Error> {
    let own = address::advertised(config, listener.address());
    address::check_own(&own).map_err(Error::Configuration)?;
    let mut last_error =
        Error::Configuration("--join names no address but this replica's own".into());
    let own_sockets = [resolve(&own), vec![listener.address()]].concat();
    let (name, level) = (&config.name, config.program.level);
    for address in addresses.iter().flat_map(|address| without_own(address, &own_sockets)) {
        match peers::ask_to_join(&address, name, incarnation, keyring.clone(), &own, level) {
            Ok((hello_reply, members)) => {
                let me = members.iter().find(|member| member.name == config.name);
                let me = me.ok_or_else(|| {
                    Error::Other(format!(
                        "{address} answered without an id for \"{}\"",
                        config.name
                    ))
                })?;
                let cluster = hello_reply.cluster.ok_or_else(|| {
                    Error::Other(format!(
                        "the cluster at {address} is still bootstrapping; try again"
                    ))
                })?;
                info!("joined the cluster through {address} as replica {}", me.name);
                return Ok(Identity {
                    id: me.id,
                    cluster: Some(cluster),
                    members,
                    ..unassigned_identity(&config.name, incarnation)
                });
            }
            Err(error) if is_permanent_refusal(&error.to_string()) => {
                return Err(Error::Refused(error.to_string()));
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().into_iter().flatten().collect()
}

/// Returns the addresses to dial for `HOST:PORT`. A DNS name for all replicas also resolves to the
/// joining one, which is left out because it cannot answer yet.
fn without_own(address: &str, own: &[SocketAddr]) -> Vec<String> {
    let resolved = resolve(address);
    if !resolved.iter().any(|found| own.contains(found)) {
        return vec![address.to_owned()];
    }
    resolved.iter().filter(|found| !own.contains(found)).map(SocketAddr::to_string).collect()
}

/// Returns a hash of the bootstrap list, which all initial members must share, or 0 after
/// bootstrap.
pub fn bootstrap_hash(identity: &Identity) -> u64 {
    if identity.cluster.is_some() {
        return 0;
    }
    let text: String =
        identity.members.iter().map(|m| format!("{}={},", m.name, m.address)).collect();
    u64::from(crc32fast::hash(text.as_bytes())) | 1 << 32
}
