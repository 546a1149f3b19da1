//! Describes one path: its attributes, and ZooKeeper's Stat and ACL.

use super::content::RevisionTag;
use super::edit::{ReadOnly, read_only};
use super::entry::{Entry, file_time};
use super::view::{PathQuery, View};
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, name::Name};
use crate::tree::znodes::{AclEntry, Lifetime, Permissions, Scheme};
use crate::tree::{FENCE_XATTR, Ino, SessionId, Time, Tree};
use serde::Serialize;

const PERMISSIONS: [(Permissions, &str); 5] = [
    (Permissions::CREATE, "create"),
    (Permissions::DELETE, "delete"),
    (Permissions::READ, "read"),
    (Permissions::WRITE, "write"),
    (Permissions::ADMIN, "admin"),
];

#[derive(Serialize)]
struct Stat {
    #[serde(flatten)]
    entry: Entry,
    inode: u64,
    links: u32,
    ctime: Option<String>,
    revision: Option<RevisionTag>,
    read_only: Option<String>,
    /// `None` if the caller may not read the path.
    details: Option<Details>,
}

#[derive(Serialize)]
struct Details {
    czxid: String,
    mzxid: String,
    version: u64,
    locked: bool,
    owner_host: Option<Name>,
    xattrs: Vec<Xattr>,
    znode: Option<Znode>,
}

#[derive(Serialize)]
struct Xattr {
    name: Name,
    value: Name,
}

#[derive(Serialize)]
struct Znode {
    czxid: String,
    mzxid: String,
    pzxid: String,
    ctime: Option<String>,
    mtime: Option<String>,
    version: i32,
    cversion: i32,
    aversion: i32,
    ephemeral_owner: String,
    data_length: i32,
    num_children: i32,
    container: bool,
    ttl_seconds: Option<f64>,
    /// The file that holds the data of a directory.
    data_path: Option<Name>,
    acl: Vec<Grant>,
}

#[derive(Serialize)]
struct Grant {
    scheme: &'static str,
    id: Name,
    permissions: Vec<&'static str>,
}

/// Returns an entry with more fields. `revision` and `details` are null unless the caller
/// may read it.
///
/// Fields:
///
/// - `inode`, `links`, `ctime`: As in `stat`
/// - `revision`: An opaque string that changes when the file is written or replaced
/// - `read_only`: Why the console would not edit it even if it were text, or null
/// - `details.czxid`, `.mzxid`, `.version`: Its creation, its last write and the number of writes
/// - `details.locked`: Whether someone holds a lock on it
/// - `details.owner_host`: The host of the session with which it ends
/// - `details.xattrs`: `name` and `value` of each xattr, including roles, options and fences
/// - `details.znode`: For a znode: the fields of ZooKeeper's Stat, `container` and `ttl_seconds`
/// - `details.znode.data_path`: The file that holds the data of a znode that is a directory
/// - `details.znode.acl`: `scheme`, `id` and `permissions` of each entry. Password hashes are
///   omitted.
pub(super) fn stat(call: &Call) -> Reply {
    let PathQuery { path } = call.query()?;
    let view = View::live(call, &path);
    let (tree, inode) = (&view.tree, view.find(&path)?);
    let readable = Some(inode.ino).filter(|ino| view.may_read(*ino));
    let stat = Stat {
        entry: Entry::new(&view, path.to_name(), &inode),
        inode: inode.ino.0,
        links: inode.links,
        ctime: file_time(inode.ctime),
        revision: readable.and_then(|ino| tree.revision(ino)).map(RevisionTag),
        read_only: readable.and_then(|ino| read_only(tree, ino)).as_ref().map(ReadOnly::to_string),
        details: readable.and_then(|ino| details(tree, ino)),
    };

    drop(view);
    reply::json(&stat)
}

fn details(tree: &Tree, ino: Ino) -> Option<Details> {
    let inode = tree.attributes(ino)?;
    let owner =
        tree.znodes().of(ino).map_or(inode.owner, |it| SessionId(it.stat().ephemeral_owner));
    let stored = tree.portable_xattrs(ino);
    let fence = tree.fence(ino).map(|lock| (FENCE_XATTR, lock));
    let xattrs = stored.iter().map(|it| (&*it.name, &*it.value)).chain(fence);
    Some(Details {
        czxid: inode.czxid.to_string(),
        mzxid: inode.mzxid.to_string(),
        version: inode.version,
        locked: ino != crate::cluster::jobs::REGISTRY && tree.lock_holder(ino).is_some(),
        owner_host: tree.host_or_address(owner).map(Name::from),
        xattrs: xattrs
            .map(|(name, value)| Xattr { name: name.into(), value: value.into() })
            .collect(),
        znode: znode(tree, ino),
    })
}

fn znode(tree: &Tree, ino: Ino) -> Option<Znode> {
    let znode = tree.znodes().holding(ino)?;
    let (stat, lifetime) = (znode.stat(), tree.znode_lifetime(ino));
    let time = |ms: i64| file_time(Time::of((ms as u64).checked_mul(1_000_000)?));
    Some(Znode {
        czxid: stat.czxid.to_string(),
        mzxid: stat.mzxid.to_string(),
        pzxid: stat.pzxid.to_string(),
        ctime: time(stat.ctime),
        mtime: time(stat.mtime),
        version: stat.version,
        cversion: stat.cversion,
        aversion: stat.aversion,
        ephemeral_owner: stat.ephemeral_owner.to_string(),
        data_length: stat.data_length,
        num_children: stat.num_children,
        container: lifetime == Some(Lifetime::Container),
        ttl_seconds: match lifetime {
            Some(Lifetime::Ttl { milliseconds }) => Some(milliseconds as f64 / 1000.0),
            _ => None,
        },
        data_path: tree.znodes().data_file(ino).and_then(|file| tree.path(file)).map(Name),
        acl: znode.acl().entries().iter().map(grant).collect(),
    })
}

/// Describes an ACL entry without the hash of its password.
fn grant(AclEntry { permissions, identity }: &AclEntry) -> Grant {
    let user = identity.id.split(':').next().filter(|_| identity.scheme == Scheme::Digest);
    let granted = PERMISSIONS.iter().filter(|(bit, _)| permissions.0 & bit.0 != 0);
    Grant {
        scheme: identity.scheme.name(),
        id: user.unwrap_or(&identity.id).as_bytes().into(),
        permissions: granted.map(|(_, name)| *name).collect(),
    }
}
