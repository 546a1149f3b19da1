//! Commands that remove names: unlink and rmdir, and forced removal during cleanup.

use crate::tree::txn::Txn;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::{Ino, Refusal, Reply};

impl Txn<'_> {
    pub fn unlink(&mut self, parent: Ino, name: &[u8]) -> Result<Reply, Refusal> {
        let (cookie, ino) = self.entry(parent, name)?;
        if self.inode(ino)?.is_directory() {
            return Err(Refusal::IsADirectory);
        }
        self.check_may_remove_name(parent, ino)?;
        self.remove_file(parent, cookie, ino);
        Ok(Reply::Done)
    }

    pub fn remove_directory(&mut self, parent: Ino, name: &[u8]) -> Result<Reply, Refusal> {
        let (cookie, ino) = self.entry(parent, name)?;
        if ino.is_built_in() {
            return Err(Refusal::Busy);
        }
        let directory = self.directory(ino)?;
        let unlisted = usize::from(self.tree.znodes().unlisted_data_file(ino).is_some());
        if directory.entries.len() > unlisted && !self.is_empty_backup_node(ino) {
            return Err(Refusal::NotEmpty);
        }
        self.check_may_remove_name(parent, ino)?;
        self.remove_directory_entry(parent, cookie, ino);
        Ok(Reply::Done)
    }

    fn remove_file(&mut self, parent: Ino, cookie: Cookie, ino: Ino) {
        if self.tree.locks.ticket_place(ino).is_some() {
            return self.remove_ticket(ino);
        }
        self.remove_entry(parent, cookie);
        self.touch_listing(parent, 0);
        self.release_name(ino);
    }

    fn remove_directory_entry(&mut self, parent: Ino, cookie: Cookie, ino: Ino) {
        self.track_directory_removal(parent, ino);
        self.remove_entry(parent, cookie);
        self.touch_listing(parent, -1);
        self.release_name(ino);
    }

    /// Removes an entry of any kind, without checks. A directory's contents are deleted later as
    /// deferred work. Does nothing if the entry does not exist.
    pub fn force_remove(&mut self, parent: Ino, cookie: Cookie) {
        let Ok(directory) = self.directory(parent) else { return };
        let Some(ino) = directory.entries.get(cookie).map(|entry| entry.ino) else { return };
        match self.directory(ino) {
            Ok(_) => self.remove_directory_entry(parent, cookie, ino),
            Err(_) => self.remove_file(parent, cookie, ino),
        }
    }
}
