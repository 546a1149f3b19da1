//! Converts the ACLs that an archive has as text to the attributes in which Linux keeps them.
//!
//! GNU tar writes users and groups by name alone, and only its own host knows their ids. Such an
//! entry is left out, and no entry that could apply in its place grants more than it did.

use super::Member;
use super::pax::Records;
use crate::backup::model::entry::{ACCESS_ACL, DEFAULT_ACL, without_shared_rights};
use std::collections::BTreeMap;

const VERSION: u32 = 2;
/// The id of an entry that names nobody.
const NO_ID: u32 = u32::MAX;
const ALL_RIGHTS: u16 = 0o7;

/// The kinds of entries, with the kernel's numbers and in its order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tag {
    Owner = 0x01,
    User = 0x02,
    OwningGroup = 0x04,
    Group = 0x08,
    Mask = 0x10,
    Other = 0x20,
}

/// The rights of each entry, by its tag and id.
struct Acl(BTreeMap<(Tag, u32), u16>);

/// Gives `member` the ACLs in its records, unless it has them as attributes. If the ACL that
/// governs access cannot be read, only the owner keeps any rights.
pub(super) fn apply(member: &mut Member, records: &Records) {
    let text = |key, attribute| {
        records.get(key).filter(|_| member.attributes.iter().all(|(name, _)| name != attribute))
    };
    let access = text("SCHILY.acl.access", ACCESS_ACL).map(Acl::parse);
    let default = text("SCHILY.acl.default", DEFAULT_ACL).and_then(Acl::parse);

    match access {
        Some(Some(acl)) => {
            member.mode = without_shared_rights(member.mode) | acl.shared_rights();
            if acl.get(Tag::Mask).is_some() {
                member.attributes.push((ACCESS_ACL.into(), acl.encode()));
            }
        }
        Some(None) => member.mode = without_shared_rights(member.mode),
        None => {}
    }
    member.attributes.extend(default.map(|acl| (DEFAULT_ACL.into(), acl.encode())));
}

impl Acl {
    /// Parses entries that commas or newlines separate. Returns `None` if they are no whole ACL.
    fn parse(text: &[u8]) -> Option<Acl> {
        let mut acl = Acl(BTreeMap::new());
        let mut left_out = BTreeMap::new();

        for entry in String::from_utf8_lossy(text).split_terminator([',', '\n']) {
            match parse_entry(entry)? {
                (tag, Some(id), rights) => drop(acl.0.insert((tag, id), rights)),
                (tag, None, rights) => *left_out.entry(tag).or_insert(ALL_RIGHTS) &= rights,
            }
        }

        left_out.into_iter().for_each(|(tag, rights)| acl.limit_fallbacks(tag, rights));
        let required = [Tag::Owner, Tag::OwningGroup, Tag::Other];
        required.iter().all(|tag| acl.get(*tag).is_some()).then_some(acl)
    }

    /// Limits the entries that would apply to a user or group whose own, with `rights`, is left
    /// out. A user may be in any group.
    fn limit_fallbacks(&mut self, left_out: Tag, rights: u16) {
        let mask = self.get(Tag::Mask).unwrap_or(ALL_RIGHTS);

        for ((tag, _), granted) in &mut self.0 {
            match (left_out, tag) {
                (_, Tag::Other) => *granted &= rights & mask,
                (Tag::User, Tag::OwningGroup | Tag::Group) => *granted &= rights,
                _ => {}
            }
        }
    }

    fn get(&self, tag: Tag) -> Option<u16> {
        self.0.get(&(tag, NO_ID)).copied()
    }

    /// Returns the bits of the mode for the group and for others. The group's are the mask, whereas
    /// bsdtar's header has the rights of the owning group there.
    fn shared_rights(&self) -> u32 {
        let group = self.get(Tag::Mask).or(self.get(Tag::OwningGroup)).unwrap_or(0);
        u32::from(group << 3 | self.get(Tag::Other).unwrap_or(0))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        for ((tag, id), rights) in &self.0 {
            bytes.extend((*tag as u16).to_le_bytes());
            bytes.extend(rights.to_le_bytes());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }
}

/// Parses `TAG:NAME:RIGHTS`, after which bsdtar adds `:ID`. The id is `None` if only a name is
/// given.
fn parse_entry(entry: &str) -> Option<(Tag, Option<u32>, u16)> {
    let mut fields = entry.split(':');
    let (tag, name) = (fields.next()?, fields.next()?);
    let tag = match (tag, name) {
        ("user", "") => Tag::Owner,
        ("user", _) => Tag::User,
        ("group", "") => Tag::OwningGroup,
        ("group", _) => Tag::Group,
        ("mask", "") => Tag::Mask,
        ("other", "") => Tag::Other,
        _ => return None,
    };

    let letters = fields.next()?.get(..3)?.bytes().zip(*b"rwx");
    let rights =
        letters.fold(0, |rights, (found, letter)| rights << 1 | u16::from(found == letter));
    let id = if name.is_empty() { Some(NO_ID) } else { fields.next().unwrap_or(name).parse().ok() };
    Some((tag, id, rights))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acl_grants_nobody_more_than_its_text() {
        let parse = |entries: &str| Acl::parse(format!("user::rw-,{entries}").as_bytes());

        for (situation, text, same_as, shared_rights) in [
            (
                "bsdtar adds the id",
                "group::---,other::---,user:ann:r--:7,mask::r--",
                "user:7:r--\ngroup::---\nmask::r--\nother::---\n",
                0o040,
            ),
            (
                "a user who is admitted by name",
                "user:ann:rw-,group::---,mask::rw-,other::---",
                "group::---,mask::rw-,other::---",
                0o060,
            ),
            (
                "a user who is kept out by name",
                "user:ann:---,user:8:r--,group::r--,group:9:r--,mask::r--,other::r--",
                "user:8:r--,group::---,group:9:---,mask::r--,other::---",
                0o040,
            ),
            (
                "a group that the mask limits",
                "group::rw-,group:staff:rw-,mask::r--,other::rw-",
                "group::rw-,mask::r--,other::r--",
                0o044,
            ),
            ("only a mode", "group::r-x,other::--x", "group::r-x,other::--x", 0o051),
        ] {
            let acl = parse(text).unwrap();

            assert_eq!(acl.encode(), parse(same_as).unwrap().encode(), "{situation}");
            assert_eq!(acl.shared_rights(), shared_rights, "{situation}");
        }

        for wrong in ["group::r--", "group::r,other::---", "group::r--,other::---,all::r--"] {
            assert!(parse(wrong).is_none(), "{wrong}");
        }
    }
}
