//! Compares the saved names of owners with this host's users and groups, and maps ids by name.

use crate::backup::model::entry::Entry;
use crate::backup::model::owner_names::OwnerNames;
use crate::error::Error;
use crate::util::escape;
use nix::unistd::{Gid, Group, Uid, User, geteuid};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// The most owners that a refusal names.
const NAMED_MAX: usize = 5;

/// Which ids the entries get.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Mapping {
    /// The saved ones, provided that none has another name here.
    #[default]
    Unchosen,
    /// Those that the saved names have here.
    ByName,
    /// The saved ones, whoever has them here.
    ByNumber,
}

/// The owners that one restore has met.
#[derive(Default)]
pub(crate) struct Owners {
    mapping: Mapping,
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
    /// The other name that the saved id has here.
    saved_id_is: Option<String>,
    /// Whether its entries get `id` in place of the saved one.
    mapped: bool,
    entries: u64,
}

impl Owners {
    pub fn new(mapping: Mapping) -> Owners {
        Owners { mapping, ..Owners::default() }
    }

    /// Takes the names out of `entry`, and leaves the ids that it is restored with. Returns `false`
    /// if that would give it to another user or group.
    pub fn resolve(&mut self, entry: &mut Entry) -> bool {
        let has_acl = entry.attributes.iter().any(|(name, _)| name.starts_with("system.posix_acl"));
        self.entries_with_acls += u64::from(has_acl);

        let OwnerNames { user, group } = std::mem::take(&mut entry.owner_names);
        let Some((saved_uid, saved_gid)) = entry.owner else { return true };
        let uid = self.id(Kind::User, user, saved_uid);
        let gid = self.id(Kind::Group, group, saved_gid);

        entry.owner = Some((uid.unwrap_or(saved_uid), gid.unwrap_or(saved_gid)));
        uid.is_some() && gid.is_some()
    }

    /// Returns `None` if the id is refused.
    fn id(&mut self, kind: Kind, name: Option<String>, saved_id: u32) -> Option<u32> {
        let Some(name) = name else { return Some(saved_id) };
        let by_name = self.mapping == Mapping::ByName;
        let seen = self.seen.entry(SavedOwner { kind, name, saved_id });
        let changed = seen.or_insert_with_key(|saved| ChangedOwner::look_up(saved, by_name));
        let Some(changed) = changed else { return Some(saved_id) };

        changed.entries += 1;
        let id = changed.id.filter(|_| changed.mapped).unwrap_or(saved_id);
        (!changed.is_refused(self.mapping)).then_some(id)
    }

    /// Fails if one of the entries so far would go to another user or group.
    pub fn check(&self) -> Result<(), Error> {
        let refused = self.changed().filter(|changed| changed.is_refused(self.mapping));
        let named = Vec::from_iter(refused.take(NAMED_MAX).map(ChangedOwner::conflict));
        if named.is_empty() {
            return Ok(());
        }

        let remedy = match self.mapping {
            Mapping::ByName => "create the saved names here, or use",
            _ => "use `keepfs backup restore` with --owners-by-name for this host's ids, or with",
        };
        Err(Error::Other(format!(
            "files would go to other owners ({}): {remedy} --owners-by-number for the saved ids",
            named.join("; ")
        )))
    }

    pub fn changed(&self) -> impl Iterator<Item = &ChangedOwner> {
        self.seen.values().flatten()
    }

    /// Returns `false` if owners were to be mapped by name, and this host lacks one of the names.
    pub fn is_complete(&self) -> bool {
        self.mapping != Mapping::ByName || self.changed().all(|changed| changed.mapped)
    }

    /// Returns a warning if ids seem to differ here, and ACLs were restored. A snapshot has no
    /// names for the ids in those.
    pub fn acl_warning(&self) -> Option<String> {
        let count = self.entries_with_acls;
        let ids_differ = self.mapping == Mapping::ByName || self.changed().next().is_some();

        (count > 0 && ids_differ).then(|| {
            format!(
                "the ACLs of {count} entries keep their saved ids: check them with `getfacl -Rs`"
            )
        })
    }

    /// Returns whether mapping by name would have changed an owner, and the user has not chosen.
    pub fn could_map(&self) -> bool {
        self.mapping == Mapping::Unchosen && self.changed().any(|changed| changed.id.is_some())
    }
}

impl ChangedOwner {
    /// Only root gives files away. Other users get them themselves.
    fn is_refused(&self, mapping: Mapping) -> bool {
        let goes_to_another = self.saved_id_is.is_some() && !self.mapped;
        goes_to_another && mapping != Mapping::ByNumber && geteuid().is_root()
    }

    fn conflict(&self) -> String {
        let SavedOwner { kind, name, saved_id } = &self.saved;
        let other = self.saved_id_is.as_deref().unwrap_or_default();
        format!("the {kind} {} had the id {saved_id}, which is {other} here", escape::line(name))
    }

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
            saved_id_is: saved_id_is.ok().flatten().filter(|other| *other != saved.name),
            mapped: by_name && id.is_some(),
            entries: 0,
        })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Kind::User { "user" } else { "group" })
    }
}

impl fmt::Display for ChangedOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangedOwner { saved: SavedOwner { kind, name, saved_id }, entries, .. } = self;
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
