//! Applies a publication: edits that all take effect in one log entry, or none.
//!
//! Edits that do not fit into that entry are staged before it, in orphans. Unlike a graft's, each
//! edit is only ordinary commands, so quotas hold for root, and squashed hosts may publish too. The
//! order of fields and variants is part of the disk format.

use super::caller::{Caller, WRITE, require};
use super::command::RefusedEdit;
use super::guard::Guard;
use crate::limits::{PUBLISHED_EDITS_MAX, STAGED_BYTES_MAX};
use crate::tree::inode::{Body, Inode};
use crate::tree::txn::Txn;
use crate::tree::{
    Attributes, Close, Command, Content, Create, Ino, NewNode, Purpose, Refusal, Reply, Role,
    SessionId, SetAttributes, Tree, Write, WritePosition,
};
use bincode::config::standard;
use bincode::{Decode, Encode};

/// The bits of a mode that are published.
pub(super) const PERMISSIONS: u32 = 0o777;

/// The reply is `Done`, or a [`RefusedEdit`] if nothing was changed. Either ends the parts.
#[derive(Encode, Decode)]
pub(crate) struct Publication {
    pub publisher: Publisher,
    /// The staged edits, which come first.
    pub parts: Vec<Ino>,
    pub edits: Vec<PublishedEdit>,
}

#[derive(Clone, Encode, Decode)]
pub(crate) struct Publisher {
    /// Whose permissions count.
    pub caller: Caller,
    /// The owner of new entries.
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone, Encode, Decode)]
pub(crate) struct PublishedEdit {
    pub path: Vec<u8>,
    pub(super) kind: EditKind,
}

#[derive(Clone, Encode, Decode)]
pub(super) enum EditKind {
    /// Is `Stale` unless the path has this state, and a directory this version of its listing.
    Expect {
        guard: Guard,
        cversion: Option<u64>,
    },
    Create {
        node: NewNode,
        mode: u32,
        data: Box<[u8]>,
    },
    Update {
        mode: Option<u32>,
        data: Option<Box<[u8]>>,
    },
    Remove,
}

impl PublishedEdit {
    /// Returns about how many bytes it takes in the log.
    pub fn size(&self) -> usize {
        let data = match &self.kind {
            EditKind::Create { node: NewNode::Symlink { target: data }, .. }
            | EditKind::Create { data, .. }
            | EditKind::Update { data: Some(data), .. } => data.len(),
            _ => 0,
        };
        size_of::<Guard>() + self.path.len() + data
    }

    pub fn encode_part(edits: &[PublishedEdit]) -> Vec<u8> {
        bincode::encode_to_vec(edits, standard()).expect("encoding into memory cannot fail")
    }
}

impl Publisher {
    /// Applies edits to a copy of the tree, and returns the first that is refused.
    pub fn try_on(
        &self,
        copy: &mut Tree,
        session: SessionId,
        edits: &[PublishedEdit],
    ) -> Option<RefusedEdit> {
        Txn::new(copy, session).apply_published(self, edits)
    }
}

impl Txn<'_> {
    pub fn stage(&mut self, top: Ino, part: &[u8]) -> Result<Reply, Refusal> {
        self.check_may_write(top)?;
        self.check_tree_space(1, part.len() as u64)?;

        // Small parts count as large ones, which bounds their number.
        let staged = self.tree.holds_of(self.session).filter(|it| it.purpose == Purpose::Part);
        let staged = staged.filter_map(|it| Some(self.tree.content(it.ino)?.size().max(256 << 10)));
        if staged.sum::<u64>() + part.len() as u64 > STAGED_BYTES_MAX as u64 {
            return Err(Refusal::Busy);
        }

        let mut content = Content::empty();
        content.write(0, part);
        let inode = Inode::new(Body::File(content), 0, 0, 0, self.zxid(), self.now());
        Ok(Reply::Created { ino: self.add_held_orphan(inode, Purpose::Part, None), name: None })
    }

    pub fn execute_publication(&mut self, publication: Publication) -> Result<Reply, Refusal> {
        let Publication { publisher, parts, edits: last } = publication;
        if !parts.is_sorted_by(|one, next| one < next) {
            return Err(Refusal::Invalid);
        }

        let mut edits = Vec::new();
        for part in &parts {
            edits.extend(self.staged_edits(*part).ok_or(Refusal::Stale)?);
        }
        edits.extend(last);
        if edits.len() > PUBLISHED_EDITS_MAX {
            return Err(Refusal::Invalid);
        }

        for part in parts {
            self.close_hold(self.session, Close::last(part, Purpose::Part));
        }

        // An entry cannot be rolled back, so it is tried on a copy first.
        let mut copy = self.tree.clone();
        let mut trial = Txn { actor: self.actor, ..Txn::new(&mut copy, self.session) };
        if let Some(refused) = trial.apply_published(&publisher, &edits) {
            return Ok(refused.to_reply());
        }
        drop(copy);

        let refused = self.apply_published(&publisher, &edits);
        assert!(refused.is_none(), "equal trees accept the same edits");
        Ok(Reply::Done)
    }

    /// Returns `None` unless the proposing session has staged the part, and nobody has changed it.
    fn staged_edits(&self, part: Ino) -> Option<Vec<PublishedEdit>> {
        let is_intact = self.tree.has_hold(self.session, part, Purpose::Part)
            && self.inode(part).is_ok_and(|inode| inode.version.get() == 0);
        let bytes = self.tree.read(part, 0, usize::MAX).ok().filter(|_| is_intact)?;

        let config = standard().with_limit::<STAGED_BYTES_MAX>();
        Some(bincode::decode_from_slice(&bytes, config).ok()?.0)
    }

    fn apply_published(&mut self, by: &Publisher, edits: &[PublishedEdit]) -> Option<RefusedEdit> {
        self.act_for(by.uid);
        edits.iter().enumerate().find_map(|(index, edit)| {
            let refusal = self.apply_published_edit(by, edit).err()?;
            Some(RefusedEdit { index, refusal })
        })
    }

    fn apply_published_edit(
        &mut self,
        by: &Publisher,
        edit: &PublishedEdit,
    ) -> Result<(), Refusal> {
        let Publisher { ref caller, uid, gid } = *by;
        let path = &edit.path[..];
        self.check_may_read_path(path)?;

        match (&edit.kind, caller.find(self.tree, path)?) {
            (EditKind::Expect { guard, cversion }, found) => {
                let has_listing = cversion.is_none() || *cversion == found.map(|it| it.cversion);
                let holds = has_listing && *guard == Guard::of(self.tree, path);
                if holds { Ok(()) } else { Err(Refusal::Stale) }
            }
            (_, Some(found)) if !self.tree.is_publishable(found.ino) => Err(Refusal::Busy),
            (EditKind::Create { node, mode, data }, None) => {
                let (Attributes { ino: parent, role, .. }, name) =
                    self.writable_parent(caller, path)?;
                let is_device =
                    matches!(node, NewNode::CharDevice { .. } | NewNode::BlockDevice { .. });
                require(!is_device)?;
                if !matches!(role, Role::Plain | Role::Queue) || self.tree.is_backup(parent) {
                    return Err(Refusal::Busy);
                }

                let node = node.clone();
                let mode = mode & PERMISSIONS;
                let create =
                    Create { parent, name, node, mode, uid, gid, ticket: None, wait: false };
                match self.execute(&Command::Create(create))? {
                    Reply::Created { ino, .. } if !data.is_empty() => self.write_whole(ino, data),
                    _ => Ok(()),
                }
            }
            (EditKind::Update { mode, data: Some(data) }, Some(found))
                if !self.tree.readers_keep_version(found.ino)
                    && self.can_copy(caller, path, &found) =>
            {
                self.replace_by_copy(by, path, &found, mode.unwrap_or(found.mode), data)
            }
            (EditKind::Update { mode, data }, Some(found)) => {
                require(caller.may(WRITE, &found) && (mode.is_none() || caller.owns(&found)))?;
                data.iter().try_for_each(|data| self.write_whole(found.ino, data))?;

                let Some(mode) = mode else { return Ok(()) };
                let mode = self.inode(found.ino)?.mode() & !PERMISSIONS | mode & PERMISSIONS;
                let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
                self.execute(&Command::SetAttributes { ino: found.ino, set }).map(drop)
            }
            (EditKind::Remove, Some(found)) => self.remove_path(caller, path, &found),
            _ => Err(Refusal::Stale),
        }
    }

    /// Returns whether a new inode of the caller can have all that a file has.
    fn can_copy(&self, caller: &Caller, path: &[u8], file: &Attributes) -> bool {
        let ino = file.ino;
        let keeps_owner = caller.is_root() || caller.owns(file) && caller.is_in(file.gid);

        keeps_owner
            && file.is_file()
            && self.writable_parent(caller, path).is_ok_and(|it| it.0.role == Role::Plain)
            && self.tree.znodes().holding(ino).is_none()
            && self.tree.lock_holder(ino).is_none()
            && self.tree.fence(ino).is_none()
            && self.tree.xattrs(ino).is_ok_and(|names| names.is_empty())
    }

    /// Gives the name to a new inode, so that the readers of the old one can finish.
    fn replace_by_copy(
        &mut self,
        by: &Publisher,
        path: &[u8],
        old: &Attributes,
        mode: u32,
        data: &[u8],
    ) -> Result<(), Refusal> {
        self.remove_path(&by.caller, path, old)?;
        let kind = EditKind::Create { node: NewNode::File, mode, data: data.into() };
        self.apply_published_edit(by, &PublishedEdit { path: path.into(), kind })?;

        let new = by.caller.find(self.tree, path)?.ok_or(Refusal::Stale)?;
        if new.uid != old.uid || new.gid != old.gid {
            let set =
                SetAttributes { uid: Some(old.uid), gid: Some(old.gid), ..Default::default() };
            self.execute(&Command::SetAttributes { ino: new.ino, set })?;
        }
        Ok(())
    }

    fn write_whole(&mut self, ino: Ino, data: &[u8]) -> Result<(), Refusal> {
        let place = WritePosition::Replace(0);
        let write = Write { ino, place, data: data.into(), clear_set_id: true };
        self.execute(&Command::Write(write)).map(drop)
    }
}

impl Tree {
    /// Returns `false` for what belongs to a session, or to keepfs itself.
    pub(super) fn is_publishable(&self, ino: Ino) -> bool {
        !self.ends_with_session(ino) && !self.is_backup(ino) && !self.is_server_list(ino)
    }
}
