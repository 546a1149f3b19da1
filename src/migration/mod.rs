//! Migrates a data directory from format 1 to the current format, in place.
//!
//! Each replica migrates on its own, at startup:
//!
//! 1. It replays its snapshot and log by the rules of format 1, and ends all sessions.
//! 2. It encrypts the backup credentials and signs the manifests with a new key.
//! 3. It converts the tree and stores it as a provisional Raft snapshot that replaces the old
//!    state.
//!
//! The replicas' logs may end at different entries. The term of a provisional snapshot encodes the
//! end of the log, so that the cluster then agrees on one snapshot with all committed entries.
//!
//! The snapshot is written to `snapshots/migrated/`, and replacing `identity` commits the
//! migration. The replica then deletes the old log and snapshots, and moves the snapshot up. After
//! a crash, the next start completes that.
//!
//! The snapshot has the index 2^33. Its term consists of the old last term (16 bits), the old last
//! index (33 bits) and the position among the members (3 bits). The replica's current term is 2^52.
//! An election thus prefers the same log as before. The leader replaces every other provisional
//! snapshot with its own. A member's incarnation is a hash of its id and name. `tests/releases/`
//! has data directories of both formats.

mod backups;
mod convert;
mod format1;
mod key_copy;

pub use key_copy::SpareKey;

use crate::backup::NewKey;
use crate::disk::{DataDirectory, FORMAT, Identity};
use crate::error::Error;
use crate::node::{KEY_FILE, NodeConfig};
use crate::peers::identity::Keyring;
use crate::replica::SnapshotMark;
use crate::replica::log::provisional;
use crate::tree::{Ino, Member};
use format1::Replayed;
use log::info;
use raft::eraftpb::ConfState;
use std::collections::BTreeMap;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns the name of the replica if `data` is of format 1. Changes nothing.
pub fn pending(data: &Path) -> Result<Option<String>, Error> {
    Ok(format1::Identity::read(data)?.map(|identity| identity.name))
}

/// Migrates the replica's data directory if it is of format 1. Without a key, or under another
/// replica's name, it fails before it changes anything.
pub fn run(config: &NodeConfig) -> Result<(), Error> {
    let refused = |problem: String| Error::DataDirectory { path: config.data.clone(), problem };
    let Some(name) = pending(&config.data)? else {
        let spare = SpareKey::in_directory(&config.data);
        return spare.reencrypt_if_key_changed(&config.data, || read_key(config));
    };
    if name != config.name {
        return Err(refused(format!(
            "belongs to replica \"{name}\", not \"{}\"; give each replica a directory of its own",
            config.name
        )));
    }
    let keyring = read_key(config)?;
    let directory = DataDirectory::open(&config.data)?;
    // Another process may have migrated it before this one got the lock.
    let Some(old) = format1::Identity::read(&config.data)? else { return Ok(()) };
    info!("migrating {} from format 1 to format {FORMAT}", config.data.display());

    let Replayed { mut state, term } = replay(&directory, &old)?;
    let last = state.zxid;
    let member_position =
        state.members.iter().position(|member| member.id == old.id).map_or(0, |at| at + 1);
    let term = provisional::term(term, last, member_position).ok_or_else(|| {
        refused(format!(
            "its log ends at entry {last} of term {term}, and the migration from format 1 supports \
             entries below 2^33 and terms below 65536; copy the files out with the old keepfs"
        ))
    })?;
    state.end_sessions();
    // The sidecar catalog distinguishes versions of a manifest by this number. It differs per
    // replica, because each signs with its own key until one snapshot is chosen.
    let signed_at = provisional::INDEX - old.id.0;
    let key = NewKey::generate()?;
    let mut backups = backups::convert(&mut state, &key, signed_at)?;
    backups.sealed.insert(Ino::BACKUP, key.seal_with(keyring.signs())?);
    let tree = convert::tree(state, backups)?;
    SpareKey::write(&config.data, term, &key)?;

    let mark = SnapshotMark { index: provisional::INDEX, term, conf: conf_state(tree.members()) };
    let identity = Identity {
        id: old.id,
        incarnation: incarnation(old.id.0, &old.name),
        name: old.name,
        cluster: tree.cluster(),
        members: tree.members().to_vec(),
        heard: BTreeMap::new(),
    };
    directory.replace_state(&identity, &mark, &tree)?;
    info!("migrated {} inodes, as of log entry {last}", tree.usage().inodes);
    Ok(())
}

fn read_key(config: &NodeConfig) -> Result<Keyring, Error> {
    let default = config.data.join(KEY_FILE);
    if config.key.is_none() && !default.exists() {
        return Err(Error::Configuration(format!(
            "no key: {} is of format 1, and its migration needs the cluster's key. Make one with \
             `keepfs key --output FILE`, copy that file to every host, and add `--key FILE`. Nothing \
             was changed",
            config.data.display()
        )));
    }
    Keyring::read(config.key.as_deref().unwrap_or(&default))
}

/// Replays the log. Takes the cluster id and members from `identity` if the log lacks them.
fn replay(directory: &DataDirectory, identity: &format1::Identity) -> Result<Replayed, Error> {
    let mut replayed = format1::replay(directory)?;
    // A replica's id is the index of the entry that added it. A log that ends before that entry
    // has a member list without this replica, and no commit depends on it.
    if replayed.state.zxid < identity.id.0 {
        replayed = Replayed::empty();
    }
    let state = &mut replayed.state;
    state.cluster = state.cluster.or(identity.cluster);
    if state.members.is_empty() {
        state.members = identity.members.clone();
    }
    Ok(replayed)
}

/// Derives an incarnation from a member's id and name. Format 1 has none, and all replicas must
/// compute the same value.
fn incarnation(id: u64, name: &str) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), id).max(1)
}

fn member(format1::Member { id, name, address, learner }: format1::Member) -> Member {
    Member { id, incarnation: incarnation(id.0, &name), name, address, learner }
}

fn conf_state(members: &[Member]) -> ConfState {
    let ids = |learner| {
        members.iter().filter(move |member| member.learner == learner).map(|member| member.id.0)
    };
    ConfState::from((ids(false), ids(true)))
}
