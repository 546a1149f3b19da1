//! Builds a keepfs tree from ZooKeeper's state.

use super::Progress;
use super::format::acl::StoredAcl;
use super::format::snapshot::{ROOT, State, parent_of};
use super::recovery::Recovered;
use crate::error::Error;
use crate::limits::{self, ZNODE_DEPTH_MAX, ZNODE_PATH_BYTES_MAX, ZOOKEEPER_SESSIONS_MAX};
use crate::tree::import::ImportHeader;
use crate::tree::znodes::{
    AclList, Credentials, ImportedZnode, Lifetime, Permissions, Scheme, Stat, ZnodeError,
    ZnodeImport,
};
use crate::tree::{BackupOrigin, NameKey, SessionId, Tree, TreeLimits};
use crate::util::clock::wall_clock;
use crate::util::{escape, random};
use crate::zookeeper::protocol::LENGTH_BYTES;
use bytesize::ByteSize;
use rustix::process::{getegid, geteuid};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The settings and limits that the imported znodes require.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    pub znodes: u64,
    pub sessions: usize,
    /// The total size of paths and data.
    pub bytes: u64,
    pub largest_data_bytes: u64,
    pub has_ttl_znodes: bool,
    /// The schemes that occur in ACLs.
    pub schemes: BTreeSet<Scheme>,
    /// The first znode that not everyone may read.
    pub unreadable: Option<String>,
    pub largest_acl: Maximum,
    /// The largest reply to `getChildren`.
    pub largest_listing: Maximum,
    pub most_ephemerals: Maximum,
    /// Whether `/zookeeper/config` is missing, which all later versions have.
    pub is_from_version_3_4: bool,
}

/// The highest amount of something, and the znode or session that has it.
#[derive(Debug, Default)]
pub(crate) struct Maximum {
    pub amount: u64,
    pub subject: String,
}

impl Maximum {
    fn record(&mut self, amount: u64, subject: impl ToString) {
        if amount > self.amount {
            *self = Maximum { amount, subject: subject.to_string() };
        }
    }
}

impl Inventory {
    pub fn of(recovered: &Recovered) -> Inventory {
        let State { sessions, znodes } = &recovered.state;
        let mut inventory = Inventory { sessions: sessions.len(), ..Inventory::default() };
        inventory.is_from_version_3_4 = !znodes.contains_key("/zookeeper/config");

        let mut listings = BTreeMap::<&str, u64>::new();
        let mut ephemerals = BTreeMap::<SessionId, u64>::new();
        for (path, znode) in znodes {
            let data_bytes = znode.data.as_deref().unwrap_or_default().len() as u64;
            inventory.znodes += 1;
            inventory.bytes += path.len() as u64 + data_bytes;
            inventory.largest_data_bytes = inventory.largest_data_bytes.max(data_bytes);
            inventory.has_ttl_znodes |= matches!(znode.lifetime(sessions), Lifetime::Ttl { .. });
            if let StoredAcl::List(acl) = &znode.acl {
                inventory.schemes.extend(acl.entries().iter().map(|entry| entry.identity.scheme));
                inventory.largest_acl.record(acl.bytes(), client_path(path));
                if !acl.allows(&Credentials::default(), Permissions::READ) {
                    inventory.unreadable.get_or_insert_with(|| client_path(path).to_owned());
                }
            }

            if let Some(parent) = parent_of(path) {
                let name_bytes = path.len() - parent.len() - 1;
                *listings.entry(parent).or_default() += (LENGTH_BYTES + name_bytes) as u64;
            }
            if sessions.contains_key(&znode.owner()) {
                *ephemerals.entry(znode.owner()).or_default() += 1;
            }
        }

        for (parent, bytes) in listings {
            inventory.largest_listing.record(bytes, client_path(parent));
        }
        for (session, count) in ephemerals {
            inventory.most_ephemerals.record(count, format_args!("{:#x}", session.0));
        }
        inventory
    }

    /// Returns the default limits, raised so that the data can double and a request of
    /// `request_bytes` fits in a file.
    pub fn limits(&self, request_bytes: u64) -> TreeLimits {
        let file_bytes = request_bytes.max(self.largest_data_bytes);
        TreeLimits {
            file_bytes: file_bytes.clamp(limits::FILE_BYTES_DEFAULT, limits::FILE_BYTES_MAX),
            tree_bytes: limits::TREE_BYTES_DEFAULT.max(2 * self.bytes),
            // A znode with children takes two inodes.
            inodes: limits::INODES_DEFAULT.max(4 * self.znodes),
        }
    }
}

/// Tells the operator which limits the imported tree has.
pub(crate) fn describe(limits: &TreeLimits) -> String {
    format!(
        "the tree can hold {} in {} inodes, and {} in one znode; `keepfs limits` changes that",
        ByteSize(limits.tree_bytes),
        limits.inodes,
        ByteSize(limits.file_bytes)
    )
}

/// The reason why a znode cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("its ACL has the unsupported scheme {0:?}; change the ACL in ZooKeeper first")]
    UnknownScheme(String),
    #[error("its data exceeds the limit of {0}; shrink or delete it in ZooKeeper first")]
    TooLarge(ByteSize),
    #[error(
        "a path has at most {ZNODE_PATH_BYTES_MAX} bytes and {ZNODE_DEPTH_MAX} valid names, and \
         the name .zk-data is reserved; delete it in ZooKeeper first"
    )]
    InvalidPath,
    #[error("its parent is missing or ephemeral; import another member's data")]
    InvalidParent,
}

/// Returns a tree with the znodes and sessions. It belongs to this user, and to no cluster yet.
pub(crate) fn to_tree(
    recovered: Recovered,
    limits: TreeLimits,
    progress: &dyn Progress,
) -> Result<Tree, Error> {
    let State { sessions, znodes } = recovered.state;
    if sessions.len() > ZOOKEEPER_SESSIONS_MAX {
        return Err(Error::Other(format!(
            "ZooKeeper has {} sessions, and the limit is {ZOOKEEPER_SESSIONS_MAX}",
            sessions.len()
        )));
    }
    let header = ImportHeader {
        zxid: recovered.next_zxid,
        stamp: wall_clock(),
        next_ino: 0,
        members: Vec::new(),
        cluster: None,
        limits,
        name_key: NameKey::new(random::bytes()?),
    };
    let mut import = ZnodeImport::new(header, geteuid().as_raw(), getegid().as_raw());
    for (id, timeout_ms) in &sessions {
        import.add_session(*id, Sha256::digest(session_password(*id)).into(), *timeout_ms);
    }
    progress.begin(&format!("converting {} znodes", znodes.len()), znodes.len() as u64);
    for (path, znode) in znodes {
        let path = client_path(&path);
        let refuse = |obstacle: Obstacle| {
            Error::Other(escape::message(format!("cannot import znode {path}: {obstacle}")))
        };
        let (data, lifetime) = (znode.data.as_deref(), znode.lifetime(&sessions));
        if data.unwrap_or_default().len() as u64 > limits.file_bytes {
            return Err(refuse(Obstacle::TooLarge(ByteSize(limits.file_bytes))));
        }
        let acl = usable_acl(path, &znode.acl, progress).map_err(refuse)?;
        let ephemeral_owner = if lifetime == Lifetime::Ephemeral { znode.owner().0 } else { 0 };
        let stat = Stat { ephemeral_owner, ..znode.stat };
        match import.add_znode(ImportedZnode { path, data, acl, lifetime, stat }) {
            Ok(()) => progress.advance(1),
            Err(ZnodeError::BadArguments) => return Err(refuse(Obstacle::InvalidPath)),
            Err(_) => return Err(refuse(Obstacle::InvalidParent)),
        }
    }
    let inconsistent = |problem| format!("the imported tree is inconsistent: {problem}");
    let mut tree = import.finish().map_err(inconsistent).map_err(Error::Other)?;
    tree.set_import_gap(recovered.last_zxid);
    Ok(tree)
}

/// Marks a tree as a trial. Its cluster says so at each start and in `status`.
pub(crate) fn mark_as_rehearsal(tree: &mut Tree) {
    tree.set_backup_origin(BackupOrigin::Rehearsal);
}

/// Returns the path by which clients know a stored znode.
fn client_path(stored: &str) -> &str {
    if stored == ROOT { "/" } else { stored }
}

fn usable_acl(path: &str, acl: &StoredAcl, progress: &dyn Progress) -> Result<AclList, Obstacle> {
    match acl {
        StoredAcl::List(acl) => Ok(acl.clone()),
        StoredAcl::UnknownScheme(scheme) => Err(Obstacle::UnknownScheme(scheme.to_string())),
        // ZooKeeper fails requests on such a znode, so it could not be repaired there.
        StoredAcl::Missing => {
            progress.warn(&format!(
                "ZooKeeper has lost the ACL of {path}; only the administrator can access it"
            ));
            Ok(AclList::world(Permissions::NONE))
        }
    }
}

/// Returns the password that ZooKeeper gave to a session: the first bytes of a `java.util.Random`
/// that is seeded from the id.
pub(crate) fn session_password(id: SessionId) -> [u8; 16] {
    const SECRET: u64 = 0xb341_5c00;
    const MULTIPLIER: u64 = 0x5_deec_e66d;
    const INCREMENT: u64 = 11;
    let mut state = id.0 ^ SECRET ^ MULTIPLIER;
    let mut password = [0; 16];
    for word in password.as_chunks_mut().0 {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT);
        *word = ((state >> 16) as u32).to_le_bytes();
    }
    password
}
