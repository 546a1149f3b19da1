//! Compares the saved names of owners with this host's users and groups, and maps ids by name.

use crate::backup::model::entry::Entry;
use crate::backup::model::owner_names::OwnerNames;
use nix::unistd::{Gid, Group, Uid, User};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// The owners that one restore has met.
#[derive(Default)]
pub(crate) struct Owners {
    by_name: bool,
    entries_with_acls: u64,
    /// `None` if the name has the saved id here.
    seen: BTreeMap<SavedOwner, Option<ChangedOwner>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    User,
    Group,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct SavedOwner {
    kind: Kind,
    name: String,
    saved_id: u32,
}

/// A user or group whose name has another id on this host, or none.
#[derive(Serialize)]
pub(crate) struct ChangedOwner {
    #[serde(flatten)]
    saved: SavedOwner,
    /// The id that the name has here.
    id: Option<u32>,
    /// The name that the saved id has here.
    saved_id_is: Option<String>,
    /// Whether its entries get `id` in place of the saved one.
    mapped: bool,
    entries: u64,
}

impl Owners {
    /// With `by_name`, entries get the ids that their owners' names have on this host.
    pub fn new(by_name: bool) -> Owners {
        Owners { by_name, ..Owners::default() }
    }

    /// Takes the names out of `entry`, and leaves the ids that it is restored with.
    pub(super) fn resolve(&mut self, entry: &mut Entry) {
        let has_acl = entry.attributes.iter().any(|(name, _)| name.starts_with("system.posix_acl"));
        self.entries_with_acls += u64::from(has_acl);

        let OwnerNames { user, group } = std::mem::take(&mut entry.owner_names);
        if let Some((uid, gid)) = entry.owner {
            entry.owner = Some((self.id(Kind::User, user, uid), self.id(Kind::Group, group, gid)));
        }
    }

    fn id(&mut self, kind: Kind, name: Option<String>, saved_id: u32) -> u32 {
        let Some(name) = name else { return saved_id };
        let seen = self.seen.entry(SavedOwner { kind, name, saved_id });
        let changed = seen.or_insert_with_key(|saved| ChangedOwner::look_up(saved, self.by_name));
        let Some(changed) = changed else { return saved_id };

        changed.entries += 1;
        changed.id.filter(|_| changed.mapped).unwrap_or(saved_id)
    }

    pub fn changed(&self) -> impl Iterator<Item = &ChangedOwner> {
        self.seen.values().flatten()
    }

    /// Returns `false` if owners were to be mapped by name, and this host lacks one of the names.
    pub fn is_complete(&self) -> bool {
        !self.by_name || self.changed().all(|changed| changed.mapped)
    }

    /// Returns a warning if ids seem to differ here, and ACLs were restored. A snapshot has no
    /// names for the ids in those.
    pub fn acl_warning(&self) -> Option<String> {
        let count = self.entries_with_acls;
        let ids_differ = self.by_name || self.changed().next().is_some();

        (count > 0 && ids_differ).then(|| {
            format!(
                "the ACLs of {count} entries keep their saved ids: check them with `getfacl -Rs`"
            )
        })
    }

    /// Returns whether mapping by name would have changed an owner.
    pub fn could_map(&self) -> bool {
        self.changed().any(|changed| changed.id.is_some() && !changed.mapped)
    }
}

impl ChangedOwner {
    fn look_up(saved: &SavedOwner, by_name: bool) -> Option<ChangedOwner> {
        let id = match saved.kind {
            Kind::User => User::from_name(&saved.name).ok().flatten().map(|it| it.uid.as_raw()),
            Kind::Group => Group::from_name(&saved.name).ok().flatten().map(|it| it.gid.as_raw()),
        };
        if id == Some(saved.saved_id) {
            return None;
        }

        let saved_id_is = match saved.kind {
            Kind::User => User::from_uid(Uid::from(saved.saved_id)).map(|it| Some(it?.name)),
            Kind::Group => Group::from_gid(Gid::from(saved.saved_id)).map(|it| Some(it?.name)),
        };
        Some(ChangedOwner {
            saved: saved.clone(),
            id,
            saved_id_is: saved_id_is.ok().flatten(),
            mapped: by_name && id.is_some(),
            entries: 0,
        })
    }
}

impl fmt::Display for ChangedOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangedOwner { saved: SavedOwner { kind, name, saved_id }, entries, .. } = self;
        let kind = if *kind == Kind::User { "user" } else { "group" };
        write!(f, "the {kind} {name} had the id {saved_id}, and ")?;

        match self.id {
            Some(id) if self.mapped => {
                return write!(f, "has {id} here: {entries} entries get {id}");
            }
            Some(id) => write!(f, "has {id} here")?,
            None => write!(f, "does not exist here")?,
        }
        write!(f, ": {entries} entries keep {saved_id}")?;
        self.saved_id_is.iter().try_for_each(|other| write!(f, ", which is {other}"))
    }
}
