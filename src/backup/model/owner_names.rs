//! The names of an entry's user and group.
//!
//! On the wire they follow the entry's attributes, under names that contain a NUL, which no real
//! attribute's does.

const USER: &str = "\0user";
const GROUP: &str = "\0group";

/// The names that an entry's ids had on its host at the time of the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnerNames {
    pub user: Option<String>,
    pub group: Option<String>,
}

impl OwnerNames {
    /// Returns the attributes in which the names are sent.
    pub(super) fn as_attributes(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let names = [(USER, &self.user), (GROUP, &self.group)].into_iter();
        names.filter_map(|(attribute, name)| Some((attribute, name.as_ref()?.as_bytes())))
    }

    /// Takes the names out of the attributes that were received.
    pub(super) fn take_from(attributes: &mut Vec<(String, Vec<u8>)>) -> OwnerNames {
        let mut take = |attribute: &str| {
            let position = attributes.iter().position(|(name, _)| name == attribute)?;
            String::from_utf8(attributes.remove(position).1).ok()
        };
        OwnerNames { user: take(USER), group: take(GROUP) }
    }
}
