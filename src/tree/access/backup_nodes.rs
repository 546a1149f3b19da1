//! Keeps observers from changing the backups of other hosts, from feature level 4 on.
//!
//! Under `/backup`, an observer can register nodes and change those that it hosts. In any other
//! node it can only create the files through which streams and requests pass. What the daemons
//! share, such as their requests and lock directories, is closed to it, except for its own tickets.
//!
//! The xattr [`TRUST_XATTR`] lifts these limits for the hosts that it names.

use super::fence::FENCE_XATTR;
use super::reserved::{SNAPSHOTS_NAME, STREAM_NAME};
use super::root_squash::SQUASH_XATTR;
use super::{OBSERVER_PREFIX, ObserverId, exempt_from_file_rules, observer_certificate};
use crate::tree::level::NODE_ACCESS_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::{
    Command, Create, Ino, Kind, NewNode, Refusal, SessionId, SetAttributes, TREE_NODE, Tree,
};

/// The xattr that names the hosts with the rights of a node's own host, or `*` for all hosts. On
/// `/backup/node`, it applies to all of `/backup`.
pub(crate) const TRUST_XATTR: &str = "user.keepfs-trust";
/// The client name of the session in which a replica runs its backups.
pub(crate) const RUNS_CLIENT: &[u8] = b"backup";

/// The entries of `/backup` that belong to keepfs, besides the hidden ones.
const SHARED_NAMES: [&[u8]; 6] =
    [b"alarms", b"lock", b"matrix", b"node", b"observer-lock", b"strategy"];
/// The files that any host may create in a node. A replica decides about what is written to them.
const REQUEST_NAMES: [&[u8]; 6] = [STREAM_NAME, b"drill", b"prune", b"restore", b"run", b"verify"];
/// The length of the queue in `/backup/lock` from which only runs can join it.
pub(in crate::tree) const OPEN_QUEUE_MAX: usize = 1024;

/// The hosts that a [`TRUST_XATTR`] names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrustedHosts(Vec<String>);

impl TrustedHosts {
    pub fn contains(&self, host: &str) -> bool {
        self.0.iter().any(|name| name == "*" || name == host)
    }
}

/// Returns whether a node of this name holds backups of the tree: this cluster's, or those that a
/// recovery has set aside.
pub(crate) fn is_tree_node_name(name: &[u8]) -> bool {
    name.starts_with(TREE_NODE.as_bytes())
}

impl Tree {
    /// Returns the observer that owns a session, or `None` for a replica's session.
    pub(crate) fn observer_of(&self, session: SessionId) -> Option<ObserverId<'_>> {
        let (host, client) = self.client_of(session)?;
        let name = str::from_utf8(host).unwrap_or_default();
        let key = observer_certificate(client).unwrap_or_default();
        client.starts_with(OBSERVER_PREFIX).then_some(ObserverId { name, key })
    }

    /// Returns whether the observer's name belongs to neither a replica nor another certificate.
    pub(crate) fn has_own_name(&self, observer: ObserverId<'_>) -> bool {
        !self.is_replica_name(observer.name)
            && self.binding(observer.name).is_none_or(|binding| binding.key == observer.key)
    }

    /// Returns the hosts that are trusted with a node or a lock directory under `/backup`.
    pub(crate) fn trusted_hosts(&self, directory: Ino) -> TrustedHosts {
        let mut names = Vec::new();
        for ino in [directory, Ino::BACKUP_NODE] {
            let value = self.xattr(ino, TRUST_XATTR.as_bytes()).unwrap_or_default();
            let value = String::from_utf8_lossy(&value).replace(',', " ");
            names.extend(value.split_ascii_whitespace().map(str::to_owned));
        }
        TrustedHosts(names)
    }

    /// Returns whether the observer is among the hosts that are trusted with `directory`.
    pub(crate) fn trusts(&self, directory: Ino, observer: ObserverId<'_>) -> bool {
        let name = if self.has_own_name(observer) { observer.name } else { "*" };
        self.trusted_hosts(directory).contains(name)
    }

    /// Returns whether the node's `host` names the observer.
    pub(crate) fn is_host_of(&self, observer: ObserverId<'_>, node: Ino) -> bool {
        let host = self.policy_text(node, "host");
        host.is_some_and(|host| host.trim_ascii() == observer.name.as_bytes())
            && self.has_own_name(observer)
            && !self.is_tree_node(node)
    }

    /// Returns whether the observer has the rights of the node's own host.
    pub(crate) fn manages_node(&self, observer: ObserverId<'_>, node: Ino) -> bool {
        self.level < NODE_ACCESS_LEVEL
            || self.is_host_of(observer, node)
            || self.trusts(node, observer)
    }

    /// Returns whether these rules let the observer change the inode, under each of its names.
    pub(crate) fn backups_admit(&self, observer: ObserverId<'_>, ino: Ino) -> bool {
        if self.level < NODE_ACCESS_LEVEL || ino == Ino::ROOT {
            return true;
        }
        self.parents(ino).all(|parent| match parent {
            _ if ino == Ino::BACKUP => self.trusts(Ino::BACKUP_NODE, observer),
            Ino::BACKUP_NODE => self.manages_node(observer, ino),
            Ino::BACKUP => self
                .places(ino)
                .filter(|(directory, _)| *directory == Ino::BACKUP)
                .all(|(_, name)| self.admits_entry(observer, Ino::BACKUP, name)),
            _ => self.admits_entries(observer, parent),
        })
    }

    /// Returns whether the observer may add, replace or remove `name` in `parent`.
    fn admits_entry(&self, observer: ObserverId<'_>, parent: Ino, name: &[u8]) -> bool {
        let is_trusted = || self.trusts(Ino::BACKUP_NODE, observer);
        match parent {
            Ino::BACKUP => !name.starts_with(b".") && !SHARED_NAMES.contains(&name) || is_trusted(),
            Ino::BACKUP_NODE => match self.lookup(parent, name) {
                Ok(node) => self.manages_node(observer, node),
                Err(_) => !is_tree_node_name(name) || is_trusted(),
            },
            _ => self.admits_entries(observer, parent),
        }
    }

    /// Returns whether the observer may change what is in a directory other than `/backup` and
    /// `/backup/node`. The nearest of those two above it decides.
    fn admits_entries(&self, observer: ObserverId<'_>, directory: Ino) -> bool {
        let mut below = directory;
        for ancestor in self.above(directory) {
            if ancestor == Ino::BACKUP || ancestor == Ino::BACKUP_NODE {
                return self.backups_admit(observer, below);
            }
            below = ancestor;
        }
        true
    }

    fn admits_creation(&self, observer: ObserverId<'_>, create: &Create) -> bool {
        let Create { parent, ref name, ref node, .. } = *create;
        if parent == Ino::BACKUP_NODE {
            // The name of an existing node gives `AlreadyExists`, which `mkdir -p` accepts.
            let is_open = *node == NewNode::Directory && !is_tree_node_name(name);
            return is_open || self.trusts(parent, observer);
        }

        let is_request = *node == NewNode::File
            && self.parent(parent) == Some(Ino::BACKUP_NODE)
            && REQUEST_NAMES.contains(&&**name);
        let is_ticket = self.attributes(parent).is_some_and(|it| it.role.has_tickets());
        is_request || is_ticket || self.admits_entry(observer, parent, name)
    }

    /// Returns whether `ino` is one of a node's [`REQUEST_NAMES`], and has no other name.
    fn is_request_file(&self, ino: Ino) -> bool {
        let is_request = |(parent, name)| {
            self.parent(parent) == Some(Ino::BACKUP_NODE) && REQUEST_NAMES.contains(&name)
        };
        self.attributes(ino).is_some_and(|it| it.links == 1 && !it.is_directory())
            && self.place(ino).is_some_and(is_request)
    }

    /// Returns whether `set` changes nothing that backups depend on. A shell truncates the file to
    /// which it writes a request, and a restore of the tree sets the times of built-in directories.
    fn is_harmless(&self, ino: Ino, set: &SetAttributes) -> bool {
        (ino.is_built_in() || self.is_request_file(ino))
            && set.mode.or(set.uid).or(set.gid).is_none()
            && set.size.unwrap_or(0) == 0
    }

    /// Returns whether these rules let the session's host open the file for writing.
    pub(crate) fn backups_admit_opening(&self, session: SessionId, ino: Ino) -> bool {
        self.observer_of(session).is_none_or(|observer| {
            self.backups_admit(observer, ino)
                || self.is_request_file(ino)
                || self.ticket(ino).is_some()
        })
    }

    /// Returns whether `ino` is a node's `backup` file, and is not known to read as another host's
    /// stream. `cp -p` and `rsync` set the attributes of the file that they write.
    fn is_stream_of(&self, observer: ObserverId<'_>, ino: Ino) -> bool {
        let is_stream = self.attributes(ino).is_some_and(|it| it.kind == Kind::Stream);
        let node = self.directory_of(ino).filter(|node| is_stream && !self.is_tree_node(*node));
        let Some(node) = node else { return false };

        let snapshots = self.lookup(node, SNAPSHOTS_NAME).ok();
        let latest = snapshots.zip(self.stream_latest(ino));
        let manifest = latest.and_then(|(snapshots, name)| self.policy_text(snapshots, name));
        // A manifest is signed JSON with one field per line, so its layout is fixed.
        let has_line = |line: &str| {
            let mut lines = manifest.iter().flat_map(|it| it.split(|byte| *byte == b'\n'));
            lines.any(|it| it == line.as_bytes())
        };
        !has_line(r#"  "attributed": true,"#)
            || self.has_own_name(observer)
                && has_line(&format!(r#"  "writer": "{}","#, observer.name))
    }

    fn is_tree_node(&self, node: Ino) -> bool {
        self.place(node).is_some_and(|(_, name)| is_tree_node_name(name))
    }

    /// Returns whether these rules let the observer, which owns `session`, run `command`.
    fn admits(&self, observer: ObserverId<'_>, session: SessionId, command: &Command) -> bool {
        let is_own_ticket = |ino| self.ticket(ino).is_some_and(|it| it.session == session);
        let inode = |ino| self.backups_admit(observer, ino) || is_own_ticket(ino);
        let entry = |parent, name: &[u8]| self.admits_entry(observer, parent, name);
        let is_trusted = || self.trusts(Ino::BACKUP_NODE, observer);

        if let Command::BreakLock { ino } = *command {
            return inode(ino);
        }
        match *command {
            Command::Create(ref create) => self.admits_creation(observer, create),
            Command::Link { ino, parent, ref name } => {
                inode(ino) && entry(parent, name) && (parent != Ino::BACKUP_NODE || is_trusted())
            }
            Command::Unlink { parent, ref name }
            | Command::RemoveDirectory { parent, ref name } => {
                entry(parent, name) || self.lookup(parent, name).is_ok_and(is_own_ticket)
            }
            Command::Rename { from, ref name, to, ref new_name, .. } => {
                // What moves into `/backup/node` has no `host`.
                let is_inside = (from == Ino::BACKUP_NODE) == (to == Ino::BACKUP_NODE);
                entry(from, name) && entry(to, new_name) && (is_inside || is_trusted())
            }
            Command::Write(ref write) => inode(write.ino),
            Command::Store(ref stored) => inode(stored.ino),
            Command::Allocate { ino, .. } | Command::DropSetId { ino, .. } => inode(ino),
            Command::SetAttributes { ino, ref set } => {
                inode(ino) || self.is_harmless(ino, set) || self.is_stream_of(observer, ino)
            }
            // A fence on the root stops the daemons' writes, and squashing those of observers.
            Command::SetXattr { ino: Ino::ROOT, ref name, .. }
            | Command::RemoveXattr { ino: Ino::ROOT, ref name } => {
                ![FENCE_XATTR, SQUASH_XATTR].contains(&&**name) || is_trusted()
            }
            Command::SetXattr { ino, ref name, .. } | Command::RemoveXattr { ino, ref name } => {
                let is_copied =
                    !name.starts_with(b"user.keepfs") && self.is_stream_of(observer, ino);
                is_copied || inode(ino) && (**name != *TRUST_XATTR.as_bytes() || is_trusted())
            }
            // The commands that these run are checked in turn.
            Command::AsOwner { .. }
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::Graft(_)
            | Command::ConditionalBreak(_) => true,
            Command::JoinQueue { .. }
            | Command::DropTicket { .. }
            | Command::Lock(_)
            | Command::Znodes(_)
            | Command::Erase(_)
            | exempt_from_file_rules!() => true,
        }
    }
}

impl Txn<'_> {
    /// Checks that `command` cannot harm the backups of other hosts.
    ///
    /// # Errors
    /// `Squashed` if the proposer is an observer that may not run it. `NoLocks` if its ticket would
    /// take a place in `/backup/lock` that is kept for runs.
    pub fn check_backup_nodes(&self, command: &Command) -> Result<(), Refusal> {
        let tree = &*self.tree;
        if tree.level < NODE_ACCESS_LEVEL {
            return Ok(());
        }

        let queues = matches!(
            command,
            Command::Create(Create { parent: Ino::BACKUP_LOCK, .. })
                | Command::JoinQueue { directory: Ino::BACKUP_LOCK, .. }
        );
        if queues
            && tree.client_of(self.session).is_some_and(|(_, client)| **client != *RUNS_CLIENT)
            && tree.locks.tickets_after(Ino::BACKUP_LOCK, 0).nth(OPEN_QUEUE_MAX - 1).is_some()
        {
            return Err(Refusal::NoLocks);
        }

        match tree.observer_of(self.session) {
            Some(observer) if !tree.admits(observer, self.session, command) => {
                Err(Refusal::Squashed)
            }
            _ => Ok(()),
        }
    }
}
