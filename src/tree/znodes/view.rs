//! Read-only queries on znodes and ZooKeeper sessions.

use super::acl::{AclList, Credentials, Permissions};
use super::events::{EventNumber, ZnodeEvent};
use super::path::{self, DATA_NAME};
use super::request::{Lifetime, Namespace, RequestPosition, Stat};
use super::table::{Absence, ClientSession, Origin, Znode};
use crate::tree::inode::{Body, Inode};
use crate::tree::{Content, Ino, ReplicaId, Role, SessionId, SessionView, Stamp, Tree, Zxid};

/// The most znodes that are examined before a move.
const MOVED_ZNODES_MAX: usize = 10_000;

/// The tree as ZooKeeper clients see it.
#[derive(Clone, Copy)]
pub(crate) struct Znodes<'t>(pub(super) &'t Tree);

/// One znode.
#[derive(Clone, Copy)]
pub(crate) struct ZnodeView<'t> {
    tree: &'t Tree,
    pub(super) ino: Ino,
    pub(super) inode: &'t Inode,
    pub(super) znode: &'t Znode,
}

/// The path by which clients name a znode.
pub(super) struct Location {
    pub namespace: Namespace,
    pub path: String,
}

impl Tree {
    pub(crate) fn znodes(&self) -> Znodes<'_> {
        Znodes(self)
    }
}

impl<'t> Znodes<'t> {
    /// Returns whether `/zk` exists as the root of the znodes.
    pub fn is_enabled(self) -> bool {
        self.0.znodes.root.is_some()
    }

    /// Returns the inode of `/zk`, once it is enabled.
    pub fn root(self) -> Option<Ino> {
        self.0.znodes.root
    }

    /// Returns the number of znodes in the main namespace.
    pub fn count(self) -> usize {
        let backup_lock = self.of(Ino::BACKUP_LOCK).map_or(0, |lock| 1 + lock.child_count());
        self.0.znodes.nodes.len() - backup_lock
    }

    pub fn ephemeral_count(self) -> usize {
        self.0.znodes.ephemerals.len()
    }

    /// Returns the address at which a replica serves ZooKeeper clients, if it has announced one.
    pub fn client_address(self, replica: ReplicaId) -> Option<&'t str> {
        self.0.znodes.client_addresses.get(&replica).map(String::as_str)
    }

    /// Returns the znode at `path`. As in ZooKeeper, the empty path names the root too.
    pub fn get(self, namespace: Namespace, path: &str) -> Option<ZnodeView<'t>> {
        let root = self.of(match namespace {
            Namespace::Main => self.0.znodes.root?,
            Namespace::BackupLock => Ino::BACKUP_LOCK,
        })?;
        match path {
            "" | "/" => Some(root),
            _ => path.strip_prefix('/')?.split('/').try_fold(root, ZnodeView::child),
        }
    }

    /// Returns the znode of an inode, or `None` if the inode is not one.
    pub fn of(self, ino: Ino) -> Option<ZnodeView<'t>> {
        let znode = self.0.znodes.nodes.get(ino)?;
        Some(ZnodeView { tree: self.0, ino, inode: self.0.inodes.get(ino)?, znode })
    }

    /// Like [`Znodes::of`], but a `.zk-data` file counts as the znode of its directory.
    pub fn holding(self, ino: Ino) -> Option<ZnodeView<'t>> {
        let directory = || self.of(self.0.directory_of(ino)?);
        self.of(ino).or_else(|| directory().filter(|it| it.data_file() == Some(ino)))
    }

    /// Returns the `.zk-data` file of a directory, if it is a znode and has one.
    pub fn data_file(self, directory: Ino) -> Option<Ino> {
        self.of(directory)?.data_file()
    }

    /// Returns the `.zk-data` file of a directory if listings omit it: it is empty, or the
    /// directory lists only tickets.
    pub fn unlisted_data_file(self, directory: Ino) -> Option<Ino> {
        let view = self.of(directory)?;
        view.data_file().filter(|_| view.data_length() == 0 || view.role().has_tickets())
    }

    pub fn session(self, session: SessionId) -> Option<&'t ClientSession> {
        self.0.znodes.sessions.get(session).map(|session| &**session)
    }

    /// Returns whether a connection still has its session, and exactly its requests before
    /// `position` are applied.
    pub fn is_next(self, position: RequestPosition) -> bool {
        self.session(position.from.session).is_some_and(|session| {
            session.epoch == position.from.epoch && session.next_sequence == position.sequence
        })
    }

    pub fn sessions(self) -> impl Iterator<Item = (SessionId, &'t ClientSession)> {
        self.0.znodes.sessions.iter().map(|(id, session)| (id, &**session))
    }

    /// Returns the absence of the gateway with this keepfs session, if it has one.
    pub fn absence(self, gateway: SessionId) -> Option<Absence> {
        self.0.znodes.absences.get(&gateway).copied()
    }

    /// Returns whether a session has ended, but some of its ephemeral znodes remain.
    pub fn is_ending(self, session: SessionId) -> bool {
        self.0.znodes.ending.contains(&session)
    }

    pub fn ephemeral_count_of(self, session: SessionId) -> usize {
        self.0.znodes.ephemeral_count(session)
    }

    pub fn session_count(self) -> usize {
        self.0.znodes.sessions.len()
    }

    /// Returns the sessions for an operator's listing, with each client's address as its host.
    pub fn session_views(self) -> impl Iterator<Item = SessionView> {
        let gateway = |session: &ClientSession| self.0.sessions.get(session.gateway);
        self.sessions().map(move |(id, session)| SessionView {
            session: id,
            host: session.address.as_bytes().into(),
            client: b"zookeeper-client"[..].into(),
            replica: gateway(session).map_or(ReplicaId(0), |gateway| gateway.state.replica),
            opened: session.opened,
            timeout_ms: session.timeout_ms,
            ephemerals: self.ephemeral_count_of(id),
            locks: self.0.locks.count_of(id),
        })
    }

    /// Returns the paths of a session's ephemeral znodes in the main namespace.
    pub fn ephemerals(self, session: SessionId) -> Vec<String> {
        let owned = self.0.znodes.ephemerals_of(session);
        let locations = owned.filter_map(|ino| self.of(ino)?.location());
        locations.filter(|at| at.namespace == Namespace::Main).map(|at| at.path).collect()
    }

    /// Returns the container and TTL znodes that are due for deletion at the time `now`.
    pub fn due_for_sweep(self, now: Stamp) -> impl Iterator<Item = Ino> {
        let candidates = self.0.znodes.sweepable.iter().filter_map(move |(ino, ())| self.of(ino));
        candidates.filter(move |view| view.is_due_for_sweep(now)).map(|view| view.ino)
    }

    /// Returns the events of the entries after `zxid`, or `None` if some are no longer retained.
    pub fn events_after(self, zxid: Zxid) -> Option<impl Iterator<Item = &'t ZnodeEvent>> {
        self.0.znodes.events.after(zxid)
    }

    /// Returns the event with this number, or `None` if it is no longer retained.
    pub fn event(self, number: EventNumber) -> Option<&'t ZnodeEvent> {
        self.0.znodes.events.get(number)
    }

    /// Asks this host's tree to retain all future events, and the past ones from `first` on.
    pub fn retain_events(self, first: Option<EventNumber>) {
        self.0.znodes.events.retain(first);
    }
}

impl<'t> ZnodeView<'t> {
    pub fn stat(self) -> Stat {
        let Znode { czxid, mzxid, pzxid, ctime, mtime, version, aversion, .. } = *self.znode;
        let num_children = self.child_count() as i32;
        Stat {
            czxid,
            mzxid,
            ctime,
            mtime,
            version,
            // Each child was created once, and each missing one was also deleted once.
            cversion: self.znode.children_created.wrapping_mul(2).wrapping_sub(num_children),
            aversion,
            ephemeral_owner: self.owner().0,
            data_length: self.data_length() as i32,
            num_children,
            pzxid,
        }
    }

    /// Returns the data, or `None` if it is null.
    pub fn data(self) -> Option<Vec<u8>> {
        let read = |content: &Content| content.read(0, content.size());
        (!self.znode.is_null).then(|| self.content().map_or_else(Vec::new, read))
    }

    pub fn acl(self) -> &'t AclList {
        &self.znode.acl
    }

    /// Returns whether a client has created it, and its ACL keeps others from reading or writing.
    pub fn is_protected(self) -> bool {
        self.znode.origin == Origin::Client && self.acl().mode(false) & 0o006 != 0o006
    }

    /// Returns whether a mount has created it, and no client has any access.
    pub(super) fn is_private(self) -> bool {
        self.znode.origin == Origin::Mount && self.effective_acl().is_private()
    }

    /// Returns whether a client has decided its ACL.
    pub fn has_acl_of_client(self) -> bool {
        self.znode.origin != Origin::Mount || self.acl().names_identities()
    }

    /// Returns whether a move would change a counter, an ACL or a lifetime in its subtree. A move
    /// creates the znodes anew, with what their modes say. A very large subtree is assumed to.
    pub fn loses_by_move(self) -> bool {
        // A built-in znode cannot be moved at all.
        let mut pending = Vec::from_iter((self.znode.origin != Origin::BuiltIn).then_some(self));
        for _ in 0..MOVED_ZNODES_MAX {
            let Some(view) = pending.pop() else { return false };
            let is_in_subtree = view.ino != self.ino || view.child_count() > 0;

            if view.acl().names_identities()
                || view.znode.lifetime() != Lifetime::Persistent
                || view.znode.children_created as usize != view.child_count()
                || is_in_subtree && (view.has_acl_of_client() || view.owner() != SessionId::NONE)
                || view.child_count() > MOVED_ZNODES_MAX
            {
                return true;
            }
            pending.extend(view.child_entries().map(|(_, child)| child));
        }
        true
    }

    /// Returns whether the caller has at least one of the `wanted` permissions.
    pub fn allows(self, caller: &Credentials, wanted: Permissions) -> bool {
        self.effective_acl().allows(caller, wanted)
    }

    /// Returns the names of the children as session `viewer` sees them.
    pub fn children(self, viewer: SessionId) -> impl Iterator<Item = &'t str> {
        self.child_entries().filter_map(move |(entry_name, child)| {
            let alias = child.znode.alias().filter(|_| child.znode.owner() != Some(viewer));
            alias.or(child.znode.name()).or_else(|| str::from_utf8(entry_name).ok())
        })
    }

    pub fn descendant_count(self) -> usize {
        let (mut pending, mut count) = (vec![self], 0);
        while let Some(parent) = pending.pop() {
            count += parent.child_count();
            let children = parent.child_entries().map(|(_, child)| child);
            pending.extend(children.filter(|child| child.is_directory()));
        }
        count
    }

    pub fn is_directory(self) -> bool {
        self.inode.is_directory()
    }

    /// Returns the number of children, including tickets that wait behind one of the same name.
    pub fn child_count(self) -> usize {
        self.inode.directory().map_or(0, |directory| {
            let data_files = usize::from(self.data_file().is_some());
            directory.entries.len() + directory.hidden.len() - data_files
        })
    }

    /// Returns each child with the name of its directory entry. Tickets come in queue order.
    pub(super) fn child_entries(self) -> impl Iterator<Item = (&'t [u8], ZnodeView<'t>)> {
        let tickets = self.tree.locks.tickets_after(self.ino, 0);
        let plain = self.inode.directory().filter(|directory| !directory.state.role.has_tickets());
        let entries = plain.into_iter().flat_map(|directory| directory.entries.after(0));
        entries
            .map(|(_, entry)| (entry.name.as_bytes(), entry.ino))
            .chain(tickets.map(|(_, name, ino)| (&**name, ino)))
            .filter_map(move |(name, ino)| Some((name, self.tree.znodes().of(ino)?)))
    }

    pub(super) fn child(self, name: &str) -> Option<ZnodeView<'t>> {
        let entry = self.inode.directory()?.entries.find(path::entry_name(name).as_bytes());
        let named = entry.and_then(|(_, ino)| self.tree.znodes().of(ino));
        let named = named.filter(|child| child.znode.name().is_none_or(|own| own == name));
        if named.is_some() || !self.role().has_tickets() {
            return named;
        }
        self.ticket_by_alias(name)
    }

    /// Finds a ticket by bisection: the numbers in aliases rise along the queue, until they wrap.
    fn ticket_by_alias(self, alias: &str) -> Option<ZnodeView<'t>> {
        let wanted = path::ticket_number(alias)?;
        let tickets_after = |sequence: u64| {
            let queue = self.tree.locks.tickets_after(self.ino, sequence);
            queue.filter_map(move |(sequence, _, ino)| {
                let ticket = self.tree.znodes().of(ino)?;
                Some((sequence, path::ticket_number(ticket.znode.alias()?)?, ticket))
            })
        };
        let (head, head_number, _) = tickets_after(0).next()?;
        let distance = |number: i32| number.wrapping_sub(head_number) as u32;

        // The tickets up to `low` have lower numbers, and those after `high` do not.
        let mut low = head - 1;
        let mut high = self.tree.locks.last_ticket(self.ino);
        while low < high {
            let middle = low.midpoint(high);
            match tickets_after(middle).next() {
                Some((next, number, _)) if distance(number) < distance(wanted) => low = next,
                _ => high = middle,
            }
        }

        // Children that a directory had before its role can share a number.
        let equals = tickets_after(low).take_while(|(_, number, _)| *number == wanted);
        equals.map(|(.., ticket)| ticket).find(|ticket| ticket.znode.alias() == Some(alias))
    }

    /// Returns the znode's name, or `None` if it has no directory entry.
    pub(super) fn name(self) -> Option<&'t str> {
        self.znode.name().or_else(|| str::from_utf8(self.tree.place(self.ino)?.1).ok())
    }

    /// Returns the parent, or `None` for the root of a namespace.
    pub(super) fn parent(self) -> Option<ZnodeView<'t>> {
        let queue = || Some(self.tree.locks.ticket_place(self.ino)?.0);
        self.tree.znodes().of(self.inode.parent_hint.parent().or_else(queue)?)
    }

    /// Returns the znode's path, or `None` if a directory above it was removed.
    pub(super) fn location(self) -> Option<Location> {
        let (mut names, mut current) = (Vec::new(), self);
        while let Some(parent) = current.parent() {
            names.push(current.name()?);
            current = parent;
        }
        let namespace = match current.ino {
            Ino::BACKUP_LOCK => Namespace::BackupLock,
            root if Some(root) == self.tree.znodes.root => Namespace::Main,
            _ => return None,
        };
        let path: String = names.into_iter().rev().flat_map(|name| ["/", name]).collect();
        Some(Location { namespace, path: if path.is_empty() { "/".into() } else { path } })
    }

    /// Returns the ACL, or an empty one if a directory's mode hides this mount-made znode.
    pub(super) fn effective_acl(self) -> AclList {
        let is_mount_made = |view: &ZnodeView<'_>| view.znode.origin == Origin::Mount;
        let is_hidden = is_mount_made(&self)
            && std::iter::successors(self.parent(), |view| view.parent())
                .any(|above| is_mount_made(&above) && above.inode.mode() & 0o001 == 0);
        if is_hidden { AclList::default() } else { self.znode.acl.clone() }
    }

    /// Returns the ZooKeeper or keepfs session with which the znode ends, if any.
    pub(super) fn owner(self) -> SessionId {
        self.znode.owner().unwrap_or(self.inode.owner())
    }

    pub(super) fn role(self) -> Role {
        self.inode.directory().map_or(Role::Plain, |directory| directory.state.role)
    }

    pub(super) fn data_file(self) -> Option<Ino> {
        let (_, ino) = self.inode.directory()?.entries.find(DATA_NAME)?;
        // Mounts can use any name in `/backup/lock`.
        (self.ino != Ino::BACKUP_LOCK).then_some(ino)
    }

    pub(super) fn content(self) -> Option<&'t Content> {
        let holder = self.data_file().and_then(|ino| self.tree.inodes.get(ino));
        match &holder.unwrap_or(self.inode).body {
            Body::File(content) => Some(content),
            _ => None,
        }
    }

    pub(super) fn data_length(self) -> u64 {
        self.content().map_or(0, Content::size)
    }

    pub(super) fn is_due_for_sweep(self, now: Stamp) -> bool {
        let is_due = match self.znode.lifetime() {
            Lifetime::Container => self.znode.children_created != 0,
            Lifetime::Ttl { milliseconds } => {
                (now / 1_000_000) as i64 > self.znode.mtime.saturating_add_unsigned(milliseconds)
            }
            Lifetime::Persistent | Lifetime::Ephemeral => false,
        };
        is_due && self.child_count() == 0
    }
}
