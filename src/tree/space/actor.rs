//! Tells root's commands from those of users.

use crate::tree::Command;
use crate::tree::access::OBSERVER_PREFIX;
use crate::tree::txn::{Actor, Txn};

impl Txn<'_> {
    /// Notes the user that a command names. Other commands are root's, unless they are wrapped
    /// with an author or an origin.
    pub fn note_actor(&mut self, command: &Command) {
        match command {
            Command::Create(create) => self.act_for(create.uid),
            Command::JoinQueue { create, .. } => self.act_for(create.uid),
            Command::Lock(lock) => self.act_for(lock.who.uid),
            // Neither a write-back nor a ZooKeeper client has a user id.
            Command::Store(_) | Command::Znodes(_) => self.actor = Actor::User,
            _ => {}
        }
    }

    /// Notes a user for whom the entry acts. It is root's only if all of them are root.
    pub fn act_for(&mut self, uid: u32) {
        if uid != 0 {
            self.actor = Actor::User;
        }
    }

    /// Like [`Txn::act_for`], for the caller of a graft.
    pub fn graft_for(&mut self, uid: u32) {
        self.act_for(uid);
        if self.actor == Actor::Root {
            self.actor = Actor::RootGraft;
        }
    }

    /// Returns whether the entry is root's, on a host that has no scope and does not squash root.
    pub fn has_root_rights(&self) -> bool {
        let client = self.tree.client_of(self.session);
        let is_observer = client.is_some_and(|(_, name)| name.starts_with(OBSERVER_PREFIX));
        let is_squashed = is_observer && self.tree.squashes_root();

        self.actor != Actor::User && !is_squashed && self.tree.session_scope(self.session).is_none()
    }

    /// Returns whether quotas do not apply: root restores a subtree even if it exceeded them.
    pub fn is_exempt_from_quotas(&self) -> bool {
        self.actor == Actor::RootGraft && self.has_root_rights()
    }
}
