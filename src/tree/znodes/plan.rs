//! Validation of an update before any of it is applied.
//!
//! The tree cannot roll back, and an operation may depend on earlier ones. A [`Plan`] therefore
//! plays them on an overlay that holds just what later checks need. Errors are checked in
//! ZooKeeper's order.

use super::acl::{AclList, Credentials, Permissions};
use super::path;
use super::quotas::QuotaCheck;
use super::request::{ANY_VERSION, CreateMode, Lifetime, Namespace, Operation, ZnodeError};
use super::table::Origin;
use super::view::ZnodeView;
use crate::limits::{ACL_BYTES_MAX, EPHEMERALS_MAX, LOCK_QUEUE_MAX};
use crate::tree::space::SubtreeUsage;
use crate::tree::txn::Txn;
use crate::tree::{Content, Ino, Reach, Refusal, Role, Scope, SessionId, Subtrees};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The effects of the operations that were validated so far.
pub(super) struct Plan<'a> {
    txn: &'a Txn<'a>,
    namespace: Namespace,
    caller: &'a Credentials,
    /// The scope of the gateway's token.
    scope: Option<&'a Scope>,
    /// What the gateway's host reads, unless that is the whole tree.
    subtrees: Option<&'a Subtrees>,
    /// `None` unless the update must stay within ZooKeeper's quotas.
    quotas: Option<&'a mut QuotaCheck>,
    /// The number of operations that have not been added yet.
    remaining: usize,
    /// The stored znodes that the update changes.
    stored: BTreeMap<Ino, Planned>,
    /// The znodes that the update creates, by path.
    created: BTreeMap<String, Planned>,
    added_inodes: u64,
    added_bytes: u64,
    added_ephemerals: usize,
    added_tickets: u64,
    /// What the update adds to each directory's quota.
    charges: BTreeMap<Ino, SubtreeUsage>,
}

/// A znode as the operations so far leave it.
#[derive(Clone)]
struct Planned {
    /// `None` if the update creates it.
    ino: Option<Ino>,
    is_deleted: bool,
    is_built_in: bool,
    is_directory: bool,
    /// Whether a fence keeps the session from changing it.
    is_fenced: bool,
    owner: Option<SessionId>,
    role: Role,
    acl: AclList,
    version: i32,
    aversion: i32,
    children: usize,
    children_created: i32,
    /// The bytes that the data takes in the tree. Holes take none.
    data_bytes: u64,
    data_length: u64,
}

impl<'a> Plan<'a> {
    /// Starts a plan for `count` operations.
    pub fn new(
        txn: &'a Txn<'a>,
        namespace: Namespace,
        caller: &'a Credentials,
        count: usize,
        quotas: Option<&'a mut QuotaCheck>,
    ) -> Plan<'a> {
        let token = txn.tree.tokens.of_client(txn.session);

        Plan {
            txn,
            namespace,
            caller,
            scope: token.and_then(|it| txn.tree.token_scope(it)),
            subtrees: token.and_then(|it| txn.tree.token_subtrees(it)),
            quotas,
            remaining: count,
            stored: BTreeMap::new(),
            created: BTreeMap::new(),
            added_inodes: 0,
            added_bytes: 0,
            added_ephemerals: 0,
            added_tickets: 0,
            charges: BTreeMap::new(),
        }
    }

    /// Validates the next operation, and adds its effects to the overlay. Returns the inode of its
    /// znode, or of a new znode's parent, unless the update creates that.
    pub fn add(&mut self, operation: &Operation) -> Result<Option<Ino>, ZnodeError> {
        self.remaining -= 1;
        let before = SubtreeUsage::new(self.added_inodes, self.added_bytes);
        let ino = match operation {
            Operation::Create { path, data, acl, mode } => {
                self.create(path, self.data_bytes(data)?, acl, *mode)?
            }
            Operation::Delete { path, version } => self.delete(path, *version)?,
            Operation::SetData { path, data, version } => {
                let bytes = self.data_bytes(data)?;
                let mut node = self.target(path, Permissions::WRITE)?;
                let old_length = std::mem::replace(&mut node.data_length, bytes);
                self.check_quotas(path, SubtreeUsage::of_resize(old_length, bytes))?;
                node.version = check_version(node.version, *version)?.wrapping_add(1);
                let before = std::mem::replace(&mut node.data_bytes, bytes);
                self.added_bytes += bytes.saturating_sub(before);
                self.keep(path, node)
            }
            Operation::SetAcl { path, acl, version } => {
                require(path::is_valid_path(path), ZnodeError::BadArguments)?;
                check_acl(acl)?;
                let mut node = self.target(path, Permissions::ADMIN)?;
                node.aversion = check_version(node.aversion, *version)?.wrapping_add(1);
                let before = std::mem::replace(&mut node.acl, acl.clone());
                self.added_bytes += acl.bytes().saturating_sub(before.bytes());
                self.keep(path, node)
            }
            Operation::Check { path, version } => {
                let node = self.target(path, Permissions::READ)?;
                check_version(node.version, *version)?;
                node.ino
            }
            Operation::Fail(error) => return Err(*error),
        };

        let mut added = SubtreeUsage::new(self.added_inodes, self.added_bytes);
        added += -before;

        let space = self.txn.check_tree_space(self.added_inodes, self.added_bytes);
        let space = space.and_then(|()| self.charge_directories(operation, added));
        space.map(|()| ino).map_err(|_| ZnodeError::QuotaExceeded)
    }

    /// Checks what an operation adds against the quotas of the directories above its znode.
    fn charge_directories(
        &mut self,
        operation: &Operation,
        added: SubtreeUsage,
    ) -> Result<(), Refusal> {
        let tree = &*self.txn.tree;
        let path = match operation {
            _ if tree.ledger.is_empty() || added == SubtreeUsage::default() => return Ok(()),
            Operation::Create { path, .. } => parent_path(path).unwrap_or(path),
            Operation::SetData { path, .. } | Operation::SetAcl { path, .. } => path,
            Operation::Delete { .. } | Operation::Check { .. } | Operation::Fail(_) => {
                return Ok(());
            }
        };

        // A znode that this update creates has the quotas of the nearest one that is stored.
        let Some(mut nearest) = tree.znodes().get(self.namespace, "/") else { return Ok(()) };
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let Some(child) = nearest.child(name) else { break };
            nearest = child;
        }

        for quota in tree.ledger.quotas_of(nearest.ino) {
            let charge = self.charges.entry(quota).or_default();
            *charge += added;
            self.txn.check_quota(quota, *charge)?;
        }
        Ok(())
    }

    fn create(
        &mut self,
        path: &str,
        data_bytes: u64,
        acl: &AclList,
        mode: CreateMode,
    ) -> Result<Option<Ino>, ZnodeError> {
        let parent_path = parent_path(path)?;
        check_acl(acl)?;
        let mut parent = self.find_allowed(parent_path, Permissions::CREATE)?;
        let path = mode.final_path(path, parent.children_created);
        require(path::is_valid_path(&path), ZnodeError::BadArguments)?;
        let name = path::split(&path).map_or("", |(_, name)| name).as_bytes();
        let reserved = parent.ino.and_then(|ino| self.txn.tree.reserved_for(ino, name));
        require(self.find(&path).is_none() && reserved.is_none(), ZnodeError::NodeExists)?;
        require(parent.owner.is_none(), ZnodeError::NoChildrenForEphemerals)?;
        self.check_quotas(&path, SubtreeUsage::of_znode(data_bytes))?;

        let is_ephemeral = mode.lifetime == Lifetime::Ephemeral;
        if parent.role.has_tickets() {
            require(is_ephemeral, ZnodeError::BadArguments)?;
            self.check_ticket(&parent, &path)?;
            self.added_tickets += 1;
            require(self.txn.has_room_for_locks(self.added_tickets), ZnodeError::QuotaExceeded)?;
        }
        if is_ephemeral {
            self.added_ephemerals += 1;
            let owned = self.txn.tree.znodes.ephemeral_count(self.txn.session);
            require(owned + self.added_ephemerals <= EPHEMERALS_MAX, ZnodeError::QuotaExceeded)?;
        }

        let role = mode.lifetime.directory_role(parent.role);
        let promotes_parent = !std::mem::replace(&mut parent.is_directory, true);
        parent.children += 1;
        parent.children_created = parent.children_created.wrapping_add(1);
        self.added_inodes += 1 + u64::from(role.is_some()) + u64::from(promotes_parent);
        self.added_bytes += data_bytes + acl.bytes() + path.len() as u64;

        let node = Planned {
            ino: None,
            is_deleted: false,
            is_built_in: false,
            is_directory: role.is_some(),
            is_fenced: false,
            owner: is_ephemeral.then_some(self.txn.session),
            role: role.unwrap_or_default(),
            acl: acl.clone(),
            version: 0,
            aversion: 0,
            children: 0,
            children_created: 0,
            data_bytes,
            data_length: data_bytes,
        };
        self.keep(&path, node);
        Ok(self.keep(parent_path, parent))
    }

    /// Checks that a lock directory has room, and no mount's ticket has the name.
    fn check_ticket(&self, directory: &Planned, path: &str) -> Result<(), ZnodeError> {
        let name = path::entry_name(path::split(path).map_or("", |(_, name)| name));
        let is_taken =
            directory.ino.is_some_and(|ino| self.txn.entry(ino, name.as_bytes()).is_ok());
        require(!is_taken, ZnodeError::NodeExists)?;
        require(directory.children < LOCK_QUEUE_MAX, ZnodeError::QuotaExceeded)
    }

    fn delete(&mut self, path: &str, version: i32) -> Result<Option<Ino>, ZnodeError> {
        let node = self.find(path);
        require(node.as_ref().is_none_or(|node| !node.is_built_in), ZnodeError::BadArguments)?;
        let parent_path = parent_path(path)?;
        let mut parent = self.find_allowed(parent_path, Permissions::DELETE)?;
        let mut node = node.ok_or(ZnodeError::NoNode)?;
        let may_delete = self.namespace == Namespace::Main || node.owner == Some(self.txn.session);
        require(may_delete && !node.is_fenced, ZnodeError::NoAuth)?;
        require(self.is_in_scope(&node, Permissions::ADMIN), ZnodeError::NoAuth)?;
        check_version(node.version, version)?;
        require(node.children == 0, ZnodeError::NotEmpty)?;
        self.check_quotas(path, -SubtreeUsage::of_znode(node.data_length))?;

        node.is_deleted = true;
        parent.children -= 1;
        self.keep(parent_path, parent);
        Ok(self.keep(path, node))
    }

    fn check_quotas(&mut self, path: &str, change: SubtreeUsage) -> Result<(), ZnodeError> {
        let znodes = self.txn.tree.znodes();
        self.quotas.as_mut().map_or(Ok(()), |quotas| quotas.add(znodes, path, change))
    }

    /// Returns the znode that an operation other than create and delete works on.
    fn target(&self, path: &str, needs: Permissions) -> Result<Planned, ZnodeError> {
        require(path::is_valid_path(path), ZnodeError::BadArguments)?;
        let is_backup_lock = self.namespace == Namespace::BackupLock && path == "/";
        require(!is_backup_lock || needs == Permissions::READ, ZnodeError::NoAuth)?;
        self.find_allowed(path, needs)
    }

    fn find_allowed(&self, path: &str, needs: Permissions) -> Result<Planned, ZnodeError> {
        let node = self.find(path).ok_or(ZnodeError::NoNode)?;
        let passes_fences = needs == Permissions::READ || !node.is_fenced;
        let passes_acl = node.acl.allows_at(self.txn.tree.level, self.caller, needs);
        require(passes_fences && passes_acl, ZnodeError::NoAuth)?;
        require(self.is_in_scope(&node, needs), ZnodeError::NoAuth)?;
        Ok(node)
    }

    /// Returns whether the gateway's scope allows the access. It does for a znode that this update
    /// creates, whose parent was checked.
    fn is_in_scope(&self, node: &Planned, needs: Permissions) -> bool {
        let stored = self.scope.zip(node.ino);
        stored.is_none_or(|(scope, ino)| {
            self.txn.tree.scope_allows(scope, ino, needs) && self.reach(ino) == Reach::Inside
        })
    }

    fn reach(&self, ino: Ino) -> Reach {
        self.subtrees.map_or(Reach::Inside, |subtrees| self.txn.tree.reach(subtrees, ino))
    }

    /// Returns the znode at `path`, or `None` if there is none at this point.
    fn find(&self, path: &str) -> Option<Planned> {
        let node = match self.created.get(path) {
            Some(node) => node.clone(),
            None => {
                let view = self.txn.tree.znodes().get(self.namespace, path);
                let view = view.filter(|view| self.reach(view.ino) != Reach::Outside)?;
                self.stored.get(&view.ino).cloned().unwrap_or_else(|| Planned::of(self.txn, view))
            }
        };
        (!node.is_deleted).then_some(node)
    }

    /// Puts a changed znode into the overlay, unless no operation follows. Returns its inode.
    fn keep(&mut self, path: &str, node: Planned) -> Option<Ino> {
        let ino = node.ino;
        if self.remaining > 0 {
            match ino {
                Some(ino) => self.stored.insert(ino, node),
                None => self.created.insert(path.to_owned(), node),
            };
        }
        ino
    }

    fn data_bytes(&self, data: &Option<Vec<u8>>) -> Result<u64, ZnodeError> {
        let length = data.as_ref().map_or(0, Vec::len) as u64;
        self.txn.check_size(0, length).map_err(|_| ZnodeError::BadArguments)
    }
}

impl Planned {
    fn of(txn: &Txn<'_>, view: ZnodeView<'_>) -> Planned {
        Planned {
            ino: Some(view.ino),
            is_deleted: false,
            is_built_in: view.znode.origin == Origin::BuiltIn,
            is_directory: view.is_directory(),
            is_fenced: !txn.tree.fenced.is_empty()
                && !txn.tree.passes_fences(view.data_file().unwrap_or(view.ino), txn.session)
                && !view.role().has_tickets(),
            owner: Some(view.owner()).filter(|owner| *owner != SessionId::NONE),
            role: view.role(),
            acl: view.effective_acl(),
            version: view.znode.version,
            aversion: view.znode.aversion,
            children: view.child_count(),
            children_created: view.znode.children_created,
            data_bytes: view.content().map_or(0, Content::stored),
            data_length: view.data_length(),
        }
    }
}

impl CreateMode {
    /// Returns the path of the new znode, given its parent's count of created children.
    pub(super) fn final_path(self, path: &str, children_created: i32) -> Cow<'_, str> {
        if self.sequential { format!("{path}{children_created:010}").into() } else { path.into() }
    }
}

impl Lifetime {
    /// Returns the role of a new znode that starts as a directory, or `None` if it is a file.
    pub(super) fn directory_role(self, parent: Role) -> Option<Role> {
        match self {
            Lifetime::Ephemeral => None,
            _ if parent == Role::Locks => Some(Role::Lock),
            Lifetime::Container => Some(Role::Plain),
            Lifetime::Persistent | Lifetime::Ttl { .. } => None,
        }
    }
}

fn require(condition: bool, error: ZnodeError) -> Result<(), ZnodeError> {
    if condition { Ok(()) } else { Err(error) }
}

fn parent_path(path: &str) -> Result<&str, ZnodeError> {
    let parts = path::split(path).filter(|_| !path.contains('\0'));
    parts.map(|(parent, _)| parent).ok_or(ZnodeError::BadArguments)
}

fn check_version(current: i32, expected: i32) -> Result<i32, ZnodeError> {
    require(expected == ANY_VERSION || expected == current, ZnodeError::BadVersion)?;
    Ok(current)
}

fn check_acl(acl: &AclList) -> Result<(), ZnodeError> {
    require((1..=ACL_BYTES_MAX as u64).contains(&acl.bytes()), ZnodeError::InvalidAcl)
}
