//! Read-only queries on the tree.

use super::inode::parent_hint::ParentHint;
use super::inode::{Body, Inode};
use super::locks::{LockGrant, LockRequest, Owner, Span};
use super::meta::session::Session;
use super::{
    Attributes, DirectoryEntry, Ino, LockMode, LockView, Member, Name, Refusal, Reply, SessionId,
    SessionView, Stamp, Tree, Usage, Zxid,
};
use crate::limits::DEPTH_MAX;
use std::sync::Arc;

/// The offset from a ticket's sequence number to its readdir cookie. Cookies 0 to 2 are the start,
/// `.` and `..`.
const TICKET_COOKIE_BASE: u64 = 16;

/// Inodes and paths.
impl Tree {
    /// Returns an inode's attributes, or `None` if it does not exist.
    pub fn attributes(&self, ino: Ino) -> Option<Attributes> {
        let mut attributes = self.inodes.get(ino)?.attributes(ino);

        // Only its writer finds an unnamed file, and finds it by its name.
        if attributes.links == 0 && self.future_place(ino).is_some() {
            attributes.links = 1;
        }
        Some(attributes)
    }

    /// Returns the inode of `name` in `parent`. Does not resolve `.` or `..`; see [`Tree::parent`].
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, `Stale`.
    pub fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Ino, Refusal> {
        let directory = self.inode(parent)?.directory().ok_or(Refusal::NotADirectory)?;
        directory.entries.find(name).map(|(_, ino)| ino).ok_or(Refusal::NotFound)
    }

    /// Returns a directory's parent. The root is its own parent; an unlinked directory keeps its
    /// last one.
    pub fn parent(&self, directory: Ino) -> Option<Ino> {
        Some(self.inodes.get(directory)?.directory()?.state.parent)
    }

    /// Returns a directory that contains a name of the inode.
    pub fn directory_of(&self, ino: Ino) -> Option<Ino> {
        self.inodes.get(ino)?.parent_hint.parent()
    }

    /// Returns the inodes of a directory's entries, including those that no listing shows.
    pub(crate) fn entry_inodes(&self, directory: Ino) -> impl Iterator<Item = Ino> {
        let directory = self.inodes.get(directory).and_then(|inode| inode.directory());
        directory.into_iter().flat_map(|it| it.entries.after(0)).map(|(_, entry)| entry.ino)
    }

    /// Returns the names and inodes of a directory's entries, in no particular order.
    pub(crate) fn entries(&self, directory: Ino) -> impl Iterator<Item = (&[u8], Ino)> {
        let directory = self.inodes.get(directory).and_then(|inode| inode.directory());
        let entries = directory.into_iter().flat_map(|it| it.entries.after(0));
        entries.map(|(_, entry)| (entry.name.as_bytes(), entry.ino))
    }

    /// Returns the names and values of the stored xattrs.
    pub(crate) fn xattr_entries(&self, ino: Ino) -> impl Iterator<Item = (&[u8], &[u8])> {
        let ext = self.inodes.get(ino).and_then(|inode| inode.ext.as_deref());
        ext.into_iter().flat_map(|it| it.xattrs.iter()).map(|(name, value)| (&name[..], &value[..]))
    }

    /// Returns the directories whose mode, owner or xattrs the last entry has changed.
    pub(crate) fn access_changes(&self) -> &[Ino] {
        &self.access_changes
    }

    /// Returns the ancestors of an inode, nearest first.
    pub fn above(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        let next =
            |current: &Ino| self.directory_of(*current).filter(|directory| directory != current);
        std::iter::successors(Some(ino), next).skip(1)
    }

    /// Calls `each` for the entries after `cookie` until it returns `false`. Pass 0 to start at the
    /// beginning.
    ///
    /// `lock` directories are listed in queue order, others in a stable but arbitrary order.
    pub fn list(
        &self,
        directory: Ino,
        cookie: u64,
        each: &mut dyn FnMut(DirectoryEntry<'_>) -> bool,
    ) -> Result<(), Refusal> {
        let listed = self.inode(directory)?.directory().ok_or(Refusal::NotADirectory)?;
        let mut visit = |cookie, name, ino| {
            let Some(inode) = self.inodes.get(ino) else { return true };
            each(DirectoryEntry { cookie, name, ino, kind: inode.body.kind() })
        };
        if listed.state.role.has_tickets() && self.outlined_entries(directory).is_none() {
            let after = cookie.saturating_sub(TICKET_COOKIE_BASE);
            for (sequence, name, ticket) in self.locks.tickets_after(directory, after) {
                let visible = listed.entries.find(name).is_some_and(|(_, ino)| ino == ticket);
                if visible && !visit(TICKET_COOKIE_BASE + sequence, name, ticket) {
                    break;
                }
            }
        } else {
            let unlisted = self.znodes().unlisted_data_file(directory);
            for (cookie, entry) in listed.entries.after(cookie) {
                if Some(entry.ino) != unlisted && !visit(cookie, entry.name.as_bytes(), entry.ino) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns the names that [`Tree::list`] reports, in any order. It reads no entry's inode, and
    /// is therefore much faster. Other inodes than directories have none.
    pub(crate) fn names(&self, directory: Ino) -> impl Iterator<Item = &[u8]> {
        let unlisted = self.znodes().unlisted_data_file(directory);
        let listed = self.inodes.get(directory).and_then(Inode::directory);
        (listed.into_iter().flat_map(|it| it.entries.after(0)))
            .filter(move |(_, entry)| Some(entry.ino) != unlisted)
            .map(|(_, entry)| entry.name.as_bytes())
    }

    /// Returns up to `length` bytes of a regular file from `offset`; fewer at the end of the file.
    pub fn read(&self, ino: Ino, offset: u64, length: usize) -> Result<Vec<u8>, Refusal> {
        match &self.inode(ino)?.body {
            Body::File(content) => Ok(content.read(offset, length as u64)),
            Body::Directory(_) => Err(Refusal::IsADirectory),
            _ => Err(Refusal::Invalid),
        }
    }

    /// Returns the offset of the next hole (`SEEK_HOLE`) or data (`SEEK_DATA`), or `None` if there
    /// is none (ENXIO).
    pub fn seek(&self, ino: Ino, offset: u64, hole: bool) -> Result<Option<u64>, Refusal> {
        match &self.inode(ino)?.body {
            Body::File(content) => Ok(content.seek(offset, hole)),
            Body::Directory(_) => Err(Refusal::IsADirectory),
            _ => Err(Refusal::Invalid),
        }
    }

    /// Returns the target of a symbolic link, or `Invalid` for any other kind of inode.
    pub fn symlink_target(&self, ino: Ino) -> Result<Arc<[u8]>, Refusal> {
        match &self.inode(ino)?.body {
            Body::Symlink(target) => Ok(target.clone()),
            _ => Err(Refusal::Invalid),
        }
    }

    /// Returns the value of a stored xattr. Virtual `user.keepfs.*` xattrs, such as the role, have
    /// their own accessors.
    pub fn xattr(&self, ino: Ino, name: &[u8]) -> Result<Vec<u8>, Refusal> {
        let ext = self.inode(ino)?.ext.as_deref();
        let value = ext.and_then(|rare| rare.xattrs.get(name));
        value.map(|value| value.to_vec()).ok_or(Refusal::NoXattr)
    }

    /// Returns the names of the stored xattrs.
    pub fn xattrs(&self, ino: Ino) -> Result<Vec<Name>, Refusal> {
        let ext = self.inode(ino)?.ext.as_deref();
        Ok(ext.map_or_else(Vec::new, |rare| rare.xattrs.keys().cloned().collect()))
    }

    /// Returns the directory and name of one of the inode's entries.
    pub fn place(&self, ino: Ino) -> Option<(Ino, &[u8])> {
        self.resolve_hint(ino, self.inodes.get(ino)?.parent_hint)?.next()
    }

    /// Returns whether an inode exists and has all of `bits` in its mode.
    pub(crate) fn has_mode_bits(&self, ino: Ino, bits: u32) -> bool {
        self.attributes(ino).is_some_and(|it| it.mode & bits == bits)
    }

    /// Returns the directory and name of each of the inode's entries.
    pub fn places(&self, ino: Ino) -> impl Iterator<Item = (Ino, &[u8])> {
        let hints = self.inodes.get(ino).into_iter().flat_map(Inode::parent_hints);
        hints.filter_map(move |hint| self.resolve_hint(ino, hint)?.next())
    }

    /// Returns the inode's entries that have this hint. There is seldom more than one.
    pub(super) fn resolve_hint(
        &self,
        ino: Ino,
        hint: ParentHint,
    ) -> Option<impl Iterator<Item = (Ino, &[u8])>> {
        let parent = hint.parent()?;
        let (first, end) = hint.cookie_range();
        let entries = self.inodes.get(parent)?.directory()?.entries.after(first.max(1) - 1);

        let candidates = entries.take_while(move |(cookie, _)| *cookie < end);
        let own = candidates.filter(move |(_, entry)| entry.ino == ino);
        Some(own.map(move |(_, entry)| (parent, entry.name.as_bytes())))
    }

    /// Resolves a path from the root, without following symbolic links.
    pub fn at_path(&self, path: &[u8]) -> Option<Ino> {
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        names.try_fold(Ino::ROOT, |parent, name| self.lookup(parent, name).ok())
    }

    /// Returns a path from the root to the inode, or `None` if it has no name or is deeper than
    /// [`DEPTH_MAX`]. Costs a few lookups per ancestor.
    pub fn path(&self, ino: Ino) -> Option<Vec<u8>> {
        if ino == Ino::ROOT {
            return Some(vec![b'/']);
        }

        let (top, path) = self.climb(ino, DEPTH_MAX + 1);
        (top == Ino::ROOT).then_some(path)
    }

    /// Follows at most `steps` names upward. Returns the inode that this leads to, and the path
    /// from there, with a slash before each name.
    pub(super) fn climb(&self, ino: Ino, steps: usize) -> (Ino, Vec<u8>) {
        let mut names = Vec::new();
        let mut top = ino;
        while top != Ino::ROOT
            && names.len() < steps
            && let Some((parent, name)) = self.place(top)
        {
            names.push(name);
            top = parent;
        }

        let mut path = Vec::new();
        for name in names.into_iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name);
        }
        (top, path)
    }

    /// Returns the name, under `snapshots/`, of the snapshot that a `backup` stream refers to.
    pub fn stream_latest(&self, ino: Ino) -> Option<Name> {
        match &self.inodes.get(ino)?.body {
            Body::Stream(stream) => stream.latest.clone(),
            _ => None,
        }
    }

    /// Returns the most recent name generated by a `sequential` directory.
    pub fn last_created(&self, directory: Ino) -> Option<Name> {
        self.inodes.get(directory)?.directory()?.state.last_created.clone()
    }

    fn inode(&self, ino: Ino) -> Result<&Inode, Refusal> {
        self.inodes.get(ino).ok_or(Refusal::Stale)
    }
}

/// Locks, sessions and cluster state.
impl Tree {
    /// Returns the holders and waiters of a file or `lock` directory, in queue order.
    pub fn locks_of(&self, ino: Ino) -> Vec<LockView> {
        self.locks.of(ino)
    }

    /// Returns the waiter ids of the owner's queued requests in a file.
    pub fn waits_of(&self, ino: Ino, owner: Owner) -> Vec<Zxid> {
        self.locks.waits_of(ino, owner)
    }

    /// Returns the session's tickets in `directory` that process `pid` requested under `name` after
    /// the zxid `after`.
    pub fn tickets_asked_for(
        &self,
        session: SessionId,
        directory: Ino,
        name: &[u8],
        pid: u32,
        after: Zxid,
    ) -> Vec<Ino> {
        self.locks.tickets_asked_for(session, directory, name, pid, after)
    }

    /// Returns the holder or waiter that a ticket inode represents.
    pub fn ticket(&self, ticket: Ino) -> Option<LockView> {
        self.locks.ticket(ticket)
    }

    /// Returns the first holder of a file or `lock` directory.
    pub fn lock_holder(&self, ino: Ino) -> Option<LockView> {
        self.locks.holder(ino)
    }

    /// Returns whether `owner` holds or waits for any byte of `span` in a file.
    pub fn has_claim(&self, ino: Ino, owner: Owner, span: Span) -> bool {
        self.locks.has_claim(ino, owner, span)
    }

    /// Returns the fencing token of the first range that `owner` holds in a file.
    pub fn lock_token(&self, ino: Ino, owner: Owner) -> Option<Zxid> {
        self.locks.token(ino, owner)
    }

    /// Returns the smallest span that contains all ranges that `owner` holds in a file.
    pub(crate) fn lock_extent(&self, ino: Ino, owner: Owner) -> Option<Span> {
        self.locks.extent(ino, owner)
    }

    /// Returns the state of the range request `waiter`, or `None` if it was released or canceled.
    pub fn lock_outcome(&self, ino: Ino, waiter: Zxid) -> Option<LockGrant> {
        self.locks.outcome(ino, waiter)
    }

    /// Returns the lowest held range that conflicts with such a request, like `F_GETLK`.
    pub fn lock_conflict(
        &self,
        ino: Ino,
        owner: Owner,
        span: Span,
        mode: LockMode,
    ) -> Option<LockView> {
        self.locks.conflict(ino, owner, span, mode)
    }

    /// Returns the total number of lock holders and waiters.
    pub fn lock_count(&self) -> usize {
        self.locks.len()
    }

    /// Returns the time and state of every lock request, much more cheaply than [`Tree::locks`].
    pub(crate) fn lock_requests(&self) -> impl Iterator<Item = LockRequest> {
        self.locks.requests()
    }

    /// Returns all lock holders and waiters, ordered by inode.
    pub fn locks(&self) -> Vec<LockView> {
        self.locks.all()
    }

    /// Returns a live session, or `None` if it has ended or never existed.
    pub fn session(&self, session: SessionId) -> Option<SessionView> {
        self.sessions.get(session).map(|record| self.view_of(session, record))
    }

    /// Like [`Tree::session`], for the session of a lock. A projection does not know whether that
    /// of another host is live, and takes it to be.
    pub(crate) fn locking_session(&self, session: SessionId) -> Option<SessionView> {
        let foreign = self.ended_sessions.get(session).filter(|_| self.is_projection());
        self.sessions.get(session).or(foreign).map(|record| self.view_of(session, record))
    }

    fn view_of(&self, session: SessionId, record: &Session) -> SessionView {
        SessionView {
            session,
            host: record.state.host.clone(),
            client: record.state.client.clone(),
            replica: record.state.replica,
            opened: record.state.opened,
            timeout_ms: record.state.timeout_ms,
            ephemerals: record.ephemerals.len(),
            locks: self.locks.count_of(session),
        }
    }

    /// Returns the number of live sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the host of a session that is live or still being cleaned up.
    pub fn host_of(&self, session: SessionId) -> Option<&Name> {
        let found = self.sessions.get(session).or_else(|| self.ended_sessions.get(session));
        found.map(|session| &session.state.host)
    }

    /// Returns the host of a keepfs session, or the client's address for a ZooKeeper session.
    pub(crate) fn host_or_address(&self, session: SessionId) -> Option<&[u8]> {
        let address = || Some(self.znodes().session(session)?.address.as_bytes());
        self.host_of(session).map(|host| &**host).or_else(address)
    }

    /// Returns all live sessions, oldest first.
    pub fn sessions(&self) -> Vec<SessionView> {
        self.sessions.iter().filter_map(|(session, _)| self.session(session)).collect()
    }

    /// Returns the host name and client name of a live session.
    pub fn client_of(&self, session: SessionId) -> Option<(&Name, &Name)> {
        let state = &self.sessions.get(session)?.state;
        Some((&state.host, &state.client))
    }

    /// Returns the nonce that a live session was opened with.
    pub(crate) fn session_nonce(&self, session: SessionId) -> Option<u64> {
        Some(self.sessions.get(session)?.state.nonce)
    }

    /// Returns the timeout that a live session was opened with.
    pub(crate) fn session_timeout_ms(&self, session: SessionId) -> Option<u32> {
        Some(self.sessions.get(session)?.state.timeout_ms)
    }

    /// Returns the cached result of a proposal, or `None` if it was not applied or is no longer
    /// cached.
    pub fn answer(&self, session: SessionId, sequence: u64) -> Option<Result<Reply, Refusal>> {
        self.sessions.get(session)?.state.answer(sequence).cloned()
    }

    /// Returns the orphans that the session has not released. A mount uses this after a reset, when
    /// it may have missed [`super::Change::Orphaned`].
    pub fn kept_for(&self, session: SessionId) -> Vec<Ino> {
        let has_watermark =
            self.sessions.get(session).is_some_and(|it| it.has_watermark(self.level));
        let pending = self.pending_orphans(session.0).take_while(|_| has_watermark);

        let mut kept = Vec::from_iter(self.kept_by_name(session).chain(pending.map(|it| it.ino)));
        kept.sort_unstable();
        kept.dedup();
        kept
    }

    /// Returns the cluster's members.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the cluster's id, or `None` before bootstrap.
    pub fn cluster(&self) -> Option<u128> {
        self.cluster
    }

    /// Returns the index of the last applied entry, including those passed to [`Tree::skip`].
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns the timestamp of the last applied proposal.
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Returns the state hash. It is equal on all replicas at the same [`Tree::zxid`].
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the tree's current size and its limits.
    pub fn usage(&self) -> Usage {
        Usage {
            inodes: self.inodes.len() as u64,
            bytes: self.bytes,
            orphans: self.orphans.len() as u64,
            limits: self.limits,
        }
    }
}
