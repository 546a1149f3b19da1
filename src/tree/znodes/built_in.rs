//! The znodes that keepfs maintains: the root, `/zookeeper`, and its `config` and `quota`.

use super::acl::{AclList, Permissions};
use super::request::{Lifetime, Namespace, ZnodeError, ZnodeReply};
use super::table::{Origin, Znode};
use super::update::NewZnode;
use crate::limits::NAME_BYTES_MAX;
use crate::tree::inode::Body;
use crate::tree::inode::directory::Directory;
use crate::tree::level::{WITHDRAWAL_LEVEL, WRITERS_LEVEL};
use crate::tree::txn::Txn;
use crate::tree::{Ino, Name, OBSERVER_PREFIX, ReplicaId, Role, SessionId, check_address};
use std::sync::Arc;

/// The name in the tree's root of the directory that is ZooKeeper's `/`.
pub(super) const ROOT_NAME: &[u8] = b"zk";

/// The znode that lists the servers. Curator connects to the client addresses in it.
pub(super) const CONFIG_PATH: &str = "/zookeeper/config";

/// Returns a replica's number as a ZooKeeper server. Solr parses it as an `int`, but the id of a
/// replica that joined is a log index, which exceeds that after an import.
pub(crate) fn server_id(replica: ReplicaId) -> u64 {
    replica.0 & i32::MAX as u64
}

impl Txn<'_> {
    /// Creates the built-in znodes, with the Stat that they have in a new ZooKeeper.
    pub(super) fn enable_znodes(&mut self) -> Result<(), ZnodeError> {
        if self.tree.znodes().is_enabled() {
            return Ok(());
        }
        let root = self.find_or_create_root()?;
        let built_in = |acl| Znode { origin: Origin::BuiltIn, acl, ..Znode::default() };
        self.tree.znodes.root = Some(root);
        if self.tree.level >= WRITERS_LEVEL {
            self.store_atomic(root, Some(b"1"));
        }
        self.tree.put_znode(root, built_in(AclList::world(Permissions::ALL)));
        let system = self.create_empty_znode(root, "zookeeper", Permissions::ALL);
        let system = self.promote_znode(system);
        let config = self.create_empty_znode(system, "config", Permissions::READ);
        let quota = self.create_empty_znode(system, "quota", Permissions::ALL);
        for ino in [root, system, config, quota] {
            self.tree.edit_znode(ino, |znode| *znode = built_in(znode.acl.clone()));
        }

        let contend = Permissions::READ | Permissions::CREATE | Permissions::DELETE;
        self.tree.put_znode(Ino::BACKUP_LOCK, built_in(AclList::world(contend)));
        let queue = self.tree.locks.tickets_after(Ino::BACKUP_LOCK, 0);
        let tickets: Vec<(Name, Ino)> = queue.map(|(_, name, ino)| (name.clone(), ino)).collect();
        for (name, ticket) in tickets {
            self.track_ticket(Ino::BACKUP_LOCK, &name, ticket);
        }
        Ok(())
    }

    /// Returns the empty directory `/zk`. A new one belongs to the owner of the tree's root.
    fn find_or_create_root(&mut self) -> Result<Ino, ZnodeError> {
        if let Ok(ino) = self.tree.lookup(Ino::ROOT, ROOT_NAME) {
            let is_usable = self.tree.attributes(ino).is_some_and(|found| {
                let is_plain = found.role == Role::Plain && found.owner == SessionId::NONE;
                found.is_directory() && found.size == 0 && is_plain
            });
            return if is_usable { Ok(ino) } else { Err(ZnodeError::NotEmpty) };
        }
        let directory = Directory::new(Ino::ROOT, Role::Plain, self.zxid(), self.tree.name_key);
        let body = Body::Directory(Arc::new(directory));
        let ino = self.add_system_inode(Ino::ROOT, ROOT_NAME, body, 0o755);
        let owner = self.inode(Ino::ROOT).map_or((0, 0), |top| (top.uid, top.gid));
        let inode = self.inode_mut(ino);
        (inode.uid, inode.gid) = owner;
        Ok(ino)
    }

    fn create_empty_znode(&mut self, parent: Ino, name: &str, world: Permissions) -> Ino {
        let (acl, lifetime) = (&AclList::world(world), Lifetime::Persistent);
        self.create_znode(parent, &NewZnode { name, data: Some(b""), acl, lifetime }, None)
    }

    /// Sets or withdraws the client address of the proposing replica.
    ///
    /// Curator keeps the last list that was not empty, so withdrawals one by one would leave it
    /// with a single server. A withdrawal therefore removes all addresses, and the replicas that
    /// still publish theirs announce them again.
    pub(super) fn announce(
        &mut self,
        replica: ReplicaId,
        address: Option<String>,
    ) -> Result<ZnodeReply, ZnodeError> {
        let proposer = self.tree.session(self.session).ok_or(ZnodeError::NoAuth)?;
        if proposer.replica != replica || proposer.client.starts_with(OBSERVER_PREFIX) {
            return Err(ZnodeError::NoAuth);
        }

        let withdraws_all = self.tree.level >= WITHDRAWAL_LEVEL;
        let addresses = &mut self.tree.znodes.client_addresses;
        match address {
            Some(text) if text.len() > NAME_BYTES_MAX || check_address(&text).is_err() => {
                return Err(ZnodeError::BadArguments);
            }
            Some(address) => drop(addresses.insert(replica, address)),
            None if withdraws_all && addresses.contains_key(&replica) => addresses.clear(),
            None => drop(addresses.remove(&replica)),
        }

        self.track_members();
        Ok(ZnodeReply::Done)
    }

    /// Rewrites [`CONFIG_PATH`] if the members or their client addresses have changed.
    pub fn track_members(&mut self) {
        let members = &self.tree.members;
        let addresses = &mut self.tree.znodes.client_addresses;
        addresses.retain(|id, _| members.iter().any(|member| member.id == *id));
        // A standalone ZooKeeper has an empty configuration. keepfs has no election port.
        let lines = members.iter().filter(|_| members.len() > 1).filter_map(|member| {
            let kind = if member.learner { "observer" } else { "participant" };
            let clients = addresses.get(&member.id)?;
            Some(format!("server.{}={}:0:{kind};{clients}\n", server_id(member.id), member.address))
        });
        let servers: String = lines.collect();
        let render = |version| match servers.as_str() {
            "" => Vec::new(),
            servers => format!("{servers}version={version:x}").into_bytes(),
        };
        if let Some(config) = self.tree.znodes().get(Namespace::Main, CONFIG_PATH)
            && config.data() != Some(render(config.znode.mzxid))
        {
            self.set_znode_data(config.ino, Some(&render(self.zxid())), None);
        }
    }
}
