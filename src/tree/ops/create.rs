//! Commands that add names: create and link. The parent directory's role decides what a create
//! does.

use crate::limits::{LINKS_MAX, SYMLINK_BYTES_MAX};
use crate::tree::access::reserved::STREAM_NAME;
use crate::tree::inode::content::Content;
use crate::tree::inode::directory::Directory;
use crate::tree::inode::set_id::SET_GID;
use crate::tree::inode::{Body, Inode, Stream};
use crate::tree::space::NameCharge;
use crate::tree::txn::Txn;
use crate::tree::types::name::{check_name, check_new_name};
use crate::tree::{Create, Ino, Name, NewNode, Refusal, Reply, Role};
use std::sync::Arc;

/// The file in a backup node's directory that names the replica which runs its backups.
const HOST_NAME: &[u8] = b"host";
/// The files that the daemon maintains in a backup node's directory. A node that contains only
/// these counts as empty.
const DAEMON_FILES: [&[u8]; 6] = [HOST_NAME, b"run", b"status", b"prune", b"hold", b".history"];

/// The number of name collisions in a `sequential` directory after which the step size doubles.
const ATTEMPTS_PER_STEP: u32 = 100;

/// A free name in a `sequential` directory, and its counter after that name.
pub(in crate::tree) struct Numbered {
    name: Name,
    counter: u64,
}

impl Txn<'_> {
    pub fn create(&mut self, create: &Create) -> Result<Reply, Refusal> {
        check_new_name(create.parent, &create.name)?;
        check_node(&create.node)?;
        let directory = self.linked_directory(create.parent)?;
        match directory.state.role {
            Role::Lock | Role::Barrier => return self.create_ticket(create),
            Role::Sequential => return self.create_in_sequence(create),
            Role::Ephemeral => {
                self.live_session()?;
            }
            Role::Plain | Role::Locks | Role::Snapshots | Role::Queue => {}
        }
        self.check_may_add_name(create.parent, &create.name)?;
        let ino = self.create_named(create, &create.name)?;
        Ok(Reply::Created { ino, name: None })
    }

    /// Creates an entry whose name ends in the directory's next free sequence number.
    fn create_in_sequence(&mut self, create: &Create) -> Result<Reply, Refusal> {
        let next = self.next_in_sequence(create.parent, &create.name)?;
        let ino = self.create_named(create, &next.name)?;
        Ok(Reply::Created { ino, name: Some(self.advance_sequence(create.parent, next)) })
    }

    pub fn next_in_sequence(&self, parent: Ino, prefix: &[u8]) -> Result<Numbered, Refusal> {
        let directory = self.directory(parent)?;
        let mut counter = directory.state.counter;
        let mut tried: u32 = 0;
        let name = loop {
            let number = format!("{counter:010}");
            let name: Name = [prefix, number.as_bytes()].concat().into();
            // Skip names that already exist. The step grows exponentially to bound the search.
            counter = counter.saturating_add(1 << (tried / ATTEMPTS_PER_STEP).min(40));
            tried += 1;
            if directory.entries.find(&name).is_none() {
                break name;
            }
        };
        check_name(&name)?;
        Ok(Numbered { name, counter })
    }

    /// Records that a name is used, and returns it.
    pub fn advance_sequence(&mut self, parent: Ino, Numbered { name, counter }: Numbered) -> Name {
        if let Some(directory) = self.tree.directory_mut(parent) {
            directory.state.counter = counter;
            directory.state.last_created = Some(name.clone());
        }
        name
    }

    /// Returns `AlreadyExists` if the name exists, or is reserved for a file's first version.
    pub fn check_name_is_free(&self, parent: Ino, name: &[u8]) -> Result<(), Refusal> {
        let is_taken = self.directory(parent)?.entries.find(name).is_some()
            || self.tree.reserved_for(parent, name).is_some();
        if is_taken { Err(Refusal::AlreadyExists) } else { Ok(()) }
    }

    fn create_named(&mut self, create: &Create, name: &[u8]) -> Result<Ino, Refusal> {
        self.check_name_is_free(create.parent, name)?;
        let target = if let NewNode::Symlink { target } = &create.node { target.len() } else { 0 };
        self.check_space(create.parent, 1, (name.len() + target) as u64)?;
        self.check_new_znode(create.parent, name)?;
        let inode = self.new_inode(create)?;
        let links = i32::from(inode.is_directory());
        let ino = self.add_inode(inode);
        self.add_entry(create.parent, name, ino);
        self.touch_listing(create.parent, links);
        if create.parent == Ino::BACKUP_NODE && links > 0 {
            self.assign_host(ino, create);
        }
        Ok(ino)
    }

    /// Creates the `host` file of a new backup node. Its backups initially run on the host that
    /// registered it.
    fn assign_host(&mut self, node: Ino, create: &Create) {
        let Some(host) = self.tree.host_of(self.session).cloned() else { return };
        let mut content = Content::empty();
        content.write(0, &[&host[..], b"\n"].concat());
        let ino = self.add_system_inode(node, HOST_NAME, Body::File(content), 0o644);
        let inode = self.inode_mut(ino);
        (inode.uid, inode.gid) = (create.uid, create.gid);
    }

    /// Builds an inode for `create`, inheriting the role and set-group-id group from the parent.
    pub fn new_inode(&self, create: &Create) -> Result<Inode, Refusal> {
        let parent = self.inode(create.parent)?;
        let role = match self.directory(create.parent)?.state.role {
            Role::Locks => Role::Lock,
            _ => Role::Plain,
        };
        let zxid = self.zxid();
        let key = self.tree.name_key;
        let body = Body::new(&create.node, || Directory::new(create.parent, role, zxid, key));
        let is_stream = matches!(body, Body::File(_)) && self.is_stream_path(create);
        let body = if is_stream { Body::Stream(Arc::default()) } else { body };
        let (mut mode, mut gid) = (create.mode, create.gid);
        if parent.mode() & SET_GID != 0 {
            gid = parent.gid;
            if create.node == NewNode::Directory {
                mode |= SET_GID;
            }
        }
        Ok(Inode::new(body, mode, create.uid, gid, zxid, self.now()))
    }

    fn is_stream_path(&self, create: &Create) -> bool {
        *create.name == *STREAM_NAME && self.is_backup_node(create.parent)
    }

    /// Returns whether `directory` is a backup node, `/backup/node/NAME`.
    pub fn is_backup_node(&self, directory: Ino) -> bool {
        directory != Ino::BACKUP_NODE
            && self.directory(directory).is_ok_and(|host| host.state.parent == Ino::BACKUP_NODE)
    }

    /// Returns whether `directory` is a backup node that contains only [`DAEMON_FILES`].
    pub fn is_empty_backup_node(&self, directory: Ino) -> bool {
        self.is_backup_node(directory)
            && self.directory(directory).is_ok_and(|host| {
                let mut entries = host.entries.after(0);
                entries.all(|(_, entry)| DAEMON_FILES.contains(&entry.name.as_bytes()))
            })
    }

    pub fn link(&mut self, ino: Ino, parent: Ino, name: &[u8]) -> Result<Reply, Refusal> {
        check_new_name(parent, name)?;
        let inode = self.inode(ino)?;
        if inode.links == 0 {
            return Err(Refusal::NotFound);
        }
        let directory = self.linked_directory(parent)?;
        if inode.is_directory()
            || matches!(inode.body, Body::Stream(_))
            || directory.state.role.has_tickets()
            || self.tree.locks.ticket_place(ino).is_some()
        {
            return Err(Refusal::NotPermitted);
        }
        self.check_not_reserved(ino)?;
        self.check_destination(inode, parent, name)?;
        self.check_single_claim(ino, None, parent)?;
        if directory.state.role == Role::Ephemeral {
            self.live_session()?;
        }
        self.check_name_is_free(parent, name)?;
        if inode.links >= LINKS_MAX {
            return Err(Refusal::TooManyLinks);
        }
        self.check_arrival(ino, None, NameCharge::new(parent, name))?;
        self.check_tree_space(0, name.len() as u64)?;
        let now = self.now();
        if let Some(inode) = self.tree.inodes.get_mut(ino) {
            inode.links += 1;
            inode.ctime = now;
        }
        self.add_entry(parent, name, ino);
        self.touch_listing(parent, 0);
        self.emit(crate::tree::Change::Attributes { ino });
        Ok(Reply::Done)
    }

    /// Adds a root-owned file or directory on behalf of the cluster, without any check.
    pub fn add_system_inode(&mut self, parent: Ino, name: &[u8], body: Body, mode: u32) -> Ino {
        let inode = Inode::new(body, mode, 0, 0, self.zxid(), self.now());
        let links = i32::from(inode.is_directory());
        let ino = self.add_inode(inode);
        self.add_entry(parent, name, ino);
        self.touch_listing(parent, links);
        ino
    }

    /// Returns the stream for writing, or `None` if `ino` is not a backup stream.
    pub fn stream_mut(&mut self, ino: Ino) -> Option<&mut Stream> {
        match &mut self.tree.inodes.get_mut(ino)?.body {
            Body::Stream(stream) => Some(Arc::make_mut(stream)),
            _ => None,
        }
    }
}

fn check_node(node: &NewNode) -> Result<(), Refusal> {
    match node {
        NewNode::Symlink { target } if target.is_empty() => Err(Refusal::NotFound),
        NewNode::Symlink { target } if target.contains(&0) => Err(Refusal::Invalid),
        NewNode::Symlink { target } if target.len() > SYMLINK_BYTES_MAX => {
            Err(Refusal::NameTooLong)
        }
        _ => Ok(()),
    }
}
