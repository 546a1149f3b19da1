//! Looks up the names of the owners that one walk meets.

use nix::unistd::{Group, User};
use rustic_core::repofile::Metadata;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct NameCache {
    users: BTreeMap<u32, Option<String>>,
    groups: BTreeMap<u32, Option<String>>,
}

impl NameCache {
    pub fn fill_in(&mut self, meta: &mut Metadata) {
        let user = |uid: &u32| Some(User::from_uid((*uid).into()).ok()??.name);
        let group = |gid: &u32| Some(Group::from_gid((*gid).into()).ok()??.name);

        meta.user = meta.uid.and_then(|uid| self.users.entry(uid).or_insert_with_key(user).clone());
        meta.group =
            meta.gid.and_then(|gid| self.groups.entry(gid).or_insert_with_key(group).clone());
    }
}
