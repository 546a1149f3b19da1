//! Applies the commands of writers. Each is checked as the ordinary commands that it stands for.

use super::command::{
    Close, IfTaken, NewContents, NewFile, NewName, Notice, Publish, Purpose, Reserve, WriteCommand,
};
use super::table::FuturePlace;
use crate::limits::{DRAFTS_PER_FILE_MAX, WORK_IN_ONE_ENTRY_MAX};
use crate::tree::inode::Body;
use crate::tree::txn::Txn;
use crate::tree::types::name::check_new_name;
use crate::tree::{
    Change, Command, Content, Create, Ino, Name, NewNode, OwnerCommand, Refusal, Reply, Role,
    SetAttributes, Write, WritePosition,
};

/// A draft may grow to this many times its size before it asks again, and by at least so much.
const GROWTH_FACTOR: u64 = 4;
const HEADROOM_MIN: u64 = 64 << 10;
/// Headroom is given only if this many times as much is free, so that it crowds nobody out.
const HEADROOM_SHARE: u64 = 16;

impl Command {
    /// Returns whether [`WriteCommand::InPlace`] can run the command. The list is part of level 6.
    pub(crate) fn carries_closes(&self) -> bool {
        self.takes_origin() && !self.bypasses_own_kernel() && !matches!(self, Command::Writer(_))
    }
}

impl Txn<'_> {
    pub fn execute_writer(&mut self, command: WriteCommand) -> Result<Reply, Refusal> {
        match command {
            WriteCommand::InPlace { closed, .. } | WriteCommand::Close(closed)
                if closed.len() > WORK_IN_ONE_ENTRY_MAX =>
            {
                Err(Refusal::Invalid)
            }
            WriteCommand::InPlace { closed, stays_open, command } => {
                self.write_in_place(&closed, stays_open, &command)
            }
            WriteCommand::Close(closed) => {
                closed.into_iter().for_each(|close| self.close_hold(self.session, close));
                Ok(Reply::Done)
            }
            WriteCommand::Create(new) => self.create_unnamed(&new),
            WriteCommand::Reserve(reserve) => self.reserve(&reserve),
            WriteCommand::Publish(publish) => self.publish(publish),
            WriteCommand::Unlink(ino) => {
                self.check_may_write(ino)?;
                self.tree.future_place(ino).ok_or(Refusal::NotFound)?;
                self.unlink_unnamed(ino);
                self.close_hold(self.session, Close::last(ino, Purpose::Scratch));
                Ok(Reply::Done)
            }
            WriteCommand::Stage { top, part } => self.stage(top, &part),
        }
    }

    fn write_in_place(
        &mut self,
        closed: &[Close],
        stays_open: bool,
        command: &Command,
    ) -> Result<Reply, Refusal> {
        if !command.carries_closes() {
            return Err(Refusal::Invalid);
        }
        let reply = self.execute(command)?;

        // The closes have happened before the command.
        let of_command = self.changes.len();
        closed.iter().for_each(|close| self.close_hold(self.session, *close));
        self.changes.rotate_left(of_command);

        match (command, &reply) {
            _ if !stays_open => {}
            (Command::Create(_), Reply::Created { ino, .. })
            | (Command::Write(Write { ino, .. }) | Command::Allocate { ino, .. }, _)
            | (Command::SetAttributes { ino, .. }, _)
            | (Command::AsOwner { deed: OwnerCommand::SetAttributes { ino, .. }, .. }, _) => {
                self.keep_open(*ino);
            }
            _ => {}
        }
        Ok(reply)
    }

    fn create_unnamed(&mut self, new: &NewFile) -> Result<Reply, Refusal> {
        let NewFile { ref create, purpose, if_taken } = *new;
        let Create { parent, ref name, .. } = *create;
        if create.node != NewNode::File || matches!(purpose, Purpose::InPlace | Purpose::Part) {
            return Err(Refusal::Invalid);
        }
        self.act_for(create.uid);

        let is_numbered = self.check_creation(create)? == Role::Sequential;
        let exists = !is_numbered && self.entry(parent, name).is_ok();
        match (if_taken, self.tree.reserved_for(parent, name).filter(|_| !is_numbered)) {
            (IfTaken::Replace, _) => {}
            (IfTaken::Share, Some(ino)) if !exists => {
                return self.set_reserved(ino, purpose, 0).map(|()| created(ino));
            }
            (_, None) if !exists => {}
            _ => return Err(Refusal::AlreadyExists),
        }
        self.check_space(parent, 1, name.len() as u64)?;
        if !exists {
            self.check_new_znode(parent, name)?;
        }

        let path = self.tree.entry_path(parent, name);
        let ino = self.add_held_orphan(self.new_inode(create)?, purpose, path.as_deref());
        self.tree.set_future_place(ino, Some(FuturePlace { parent, name: name.clone() }));
        self.tree.set_hold(ino, self.own_hold(purpose), Some(name.len() as u64));
        self.tree.charge(parent, ino);
        self.settle_quotas(ino);
        Ok(created(ino))
    }

    /// Returns the role of the directory, if it can get this file.
    fn check_creation(&self, create: &Create) -> Result<Role, Refusal> {
        self.admit(&Command::Create(create.clone()))?;
        check_new_name(create.parent, &create.name)?;

        let role = self.linked_directory(create.parent)?.state.role;
        if role.has_tickets() || self.tree.is_backup(create.parent) {
            return Err(Refusal::NotPermitted);
        }
        if role == Role::Sequential {
            self.next_in_sequence(create.parent, &create.name)?;
        }
        Ok(role)
    }

    /// Checks all but the space that a file needs to get `size` bytes, and its name at `place`.
    fn check_version(
        &mut self,
        ino: Ino,
        size: u64,
        place: Option<&FuturePlace>,
    ) -> Result<(), Refusal> {
        // Each edit of a backup strategy is validated.
        if self.admit(&Command::Write(empty_write(ino, WritePosition::End)))?.is_some() {
            return Err(Refusal::NotPermitted);
        }
        self.writable_content(ino)?;
        self.check_size(0, size)?;
        let Some(FuturePlace { parent, name }) = place.cloned() else {
            return self.check_znode_length(ino, size);
        };

        let file = self.inode(ino)?;
        let role = self.check_creation(&Create {
            parent,
            name: name.clone(),
            node: NewNode::File,
            mode: file.mode(),
            uid: file.uid,
            gid: file.gid,
            ticket: None,
            wait: false,
        })?;

        match self.entry(parent, &name).ok().filter(|_| role != Role::Sequential) {
            None => self.check_new_znode_of(parent, &name, size),
            Some((_, old)) if self.inode(old)?.is_directory() => Err(Refusal::IsADirectory),
            Some((_, old)) => {
                self.admit(&Command::Unlink { parent, name })?;
                self.check_successor(old, ino)?;
                self.check_znode_length(old, size)
            }
        }
    }

    /// Returns by how much the tree grows if a file gets `stored` bytes, and its name at `place`.
    fn growth(&self, ino: Ino, stored: u64, place: Option<&FuturePlace>) -> u64 {
        let name = place.map_or(0, |place| place.name.len() as u64);
        (stored + name).saturating_sub(self.tree.content(ino).map_or(0, Content::stored))
    }

    fn check_space_beyond_hold(
        &self,
        ino: Ino,
        purpose: Option<Purpose>,
        bytes: u64,
    ) -> Result<(), Refusal> {
        let reserved = purpose.and_then(|it| self.tree.writers.reserved_by(ino, self.own_hold(it)));
        self.check_space(ino, 0, bytes.saturating_sub(reserved.unwrap_or(0)))
    }

    fn set_reserved(&mut self, ino: Ino, purpose: Purpose, bytes: u64) -> Result<(), Refusal> {
        if !matches!(purpose, Purpose::Draft(_)) {
            return Err(Refusal::Invalid);
        }

        let hold = self.own_hold(purpose);
        let others = self.tree.writers.holds(ino).filter(|it| *it != hold);
        if others.filter(|it| it.session == hold.session).count() >= DRAFTS_PER_FILE_MAX {
            return Err(Refusal::NoSpace);
        }
        self.check_space_beyond_hold(ino, Some(purpose), bytes)?;

        self.tree.set_hold(ino, hold, Some(bytes));
        Ok(())
    }

    fn reserve(&mut self, reserve: &Reserve) -> Result<Reply, Refusal> {
        let Reserve { ino, purpose, size, stored } = *reserve;
        let place = self.tree.future_place(ino).cloned();
        self.check_version(ino, size, place.as_ref())?;

        let wanted = HEADROOM_MIN.max(size * (GROWTH_FACTOR - 1));
        let wanted = wanted.min(self.tree.limits.file_bytes - size);
        let is_ample = self.check_space(ino, 0, size + wanted * HEADROOM_SHARE).is_ok()
            && self.check_version(ino, size + wanted, place.as_ref()).is_ok();
        let headroom = if is_ample { wanted } else { 0 };

        let bytes = self.growth(ino, stored.min(size) + headroom, place.as_ref());
        self.set_reserved(ino, purpose, bytes)?;
        Ok(Reply::Written { offset: headroom, length: 0 })
    }

    fn publish(&mut self, publish: Publish) -> Result<Reply, Refusal> {
        let Publish { ino, hold, clear_set_id, .. } = publish;
        self.check_may_write(ino)?;
        if hold.is_some_and(|it| it == Purpose::Part || !self.tree.has_hold(self.session, ino, it))
        {
            return Err(Refusal::Stale);
        }

        let place = self.place_to_publish(ino, publish.new_name)?;
        let contents = self.resolve_contents(ino, publish.contents)?;
        let result = contents.clone().unwrap_or(self.writable_content(ino)?.clone());
        self.check_version(ino, result.size(), place.as_ref())?;
        self.check_space_beyond_hold(ino, hold, self.growth(ino, result.stored(), place.as_ref()))?;

        let set = SetAttributes { size: None, ..publish.set };
        let has_set = set != SetAttributes::default() && self.inode(ino)?.uid == publish.owner;
        if has_set {
            self.admit(&Command::SetAttributes { ino, set: set.clone() })?;
        }

        if let Some(contents) = contents {
            self.replace_contents(ino, contents, clear_set_id);
        }
        if has_set {
            self.set_attributes(ino, &set).expect("only a new size can be refused");
        }
        let name = place.and_then(|place| self.give_name(ino, &place));

        hold.into_iter().for_each(|it| self.tree.set_hold(ino, self.own_hold(it), None));
        self.emit(Notice::Published.about(ino));
        self.changes.extend(publish.is_unseen.then(|| Notice::Unseen.about(ino)));
        if publish.stays_open {
            self.keep_open(ino);
        }
        Ok(Reply::Created { ino, name })
    }

    fn place_to_publish(
        &self,
        ino: Ino,
        new: Option<NewName>,
    ) -> Result<Option<FuturePlace>, Refusal> {
        let own = self.tree.future_place(ino);
        let Some(NewName { name, replaces }) = new else { return Ok(own.cloned()) };

        let parent = own.ok_or(Refusal::NotFound)?.parent;
        if !replaces {
            self.check_name_is_free(parent, &name)?;
        }
        Ok(Some(FuturePlace { parent, name }))
    }

    /// Returns what the file is to hold, or `None` if that stays.
    fn resolve_contents(&self, ino: Ino, new: NewContents) -> Result<Option<Content>, Refusal> {
        match new {
            NewContents::Unchanged => Ok(None),
            NewContents::Whole(data) => data.to_content().map(Some).ok_or(Refusal::Invalid),
            NewContents::Truncated { version, size } => {
                let place = WritePosition::Truncated { version, size, offset: None };
                Ok(self.resolve_write(&empty_write(ino, place), self.writable_content(ino)?)?.1)
            }
        }
    }

    fn replace_contents(&mut self, ino: Ino, contents: Content, clear_set_id: bool) {
        let length = contents.size().max(self.inode_mut(ino).file_length());
        let zxid = self.zxid();
        let now = self.now();

        self.update_inode(ino, |inode| {
            inode.body = Body::File(contents);
            inode.touch_data(zxid, now);
            if clear_set_id {
                inode.clear_set_id();
            }
        });
        self.emit(match length {
            0 => Change::Attributes { ino },
            _ => Change::Data { ino, offset: 0, length },
        });
        self.track_write(ino);
    }

    /// Links an unnamed file. Returns its name if the directory has numbered it.
    fn give_name(&mut self, ino: Ino, place: &FuturePlace) -> Option<Name> {
        let parent = place.parent;
        let is_numbered = self.directory(parent).is_ok_and(|it| it.state.role == Role::Sequential);
        let numbered = is_numbered.then(|| {
            let next = self.next_in_sequence(parent, &place.name).expect("it was checked");
            self.advance_sequence(parent, next)
        });

        self.tree.set_future_place(ino, None);
        self.take_orphan(ino);
        self.forget_charges(ino);
        self.inode_mut(ino).czxid = self.zxid();
        self.inode_mut(ino).mzxid = self.zxid();

        // Subscribers learn of the name before the contents.
        self.changes.clear();
        let name = numbered.as_ref().unwrap_or(&place.name);
        match self.entry(parent, name) {
            Ok((cookie, old)) => {
                self.replace_entry(parent, cookie, ino);
                self.release_name(old);
            }
            Err(_) => self.add_entry(parent, name, ino),
        }
        self.touch_listing(parent, 0);
        self.settle_quotas(ino);

        if let length @ 1.. = self.inode_mut(ino).file_length() {
            self.emit(Change::Data { ino, offset: 0, length });
        }
        numbered
    }
}

fn created(ino: Ino) -> Reply {
    Reply::Created { ino, name: None }
}

fn empty_write(ino: Ino, place: WritePosition) -> Write {
    Write { ino, place, data: Box::default(), clear_set_id: false }
}
