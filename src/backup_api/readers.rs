//! The users who may read a node's streams, besides root and the owner of its `backup`.
//!
//! A mode cannot name them: shells and copying programs set modes that nobody has chosen, and the
//! mode of `backup` would apply to all earlier streams.

use crate::tree::{Attributes, Ino, Kind, Tree};
use rustix::process::{getegid, geteuid};

/// The file in a node's directory that names the readers.
pub(crate) const READERS: &str = "readers";

/// One word of a node's [`READERS`]. A user or group is a name or a number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    Everyone,
    User(String),
    Group(String),
}

/// Returns the readers that are named for a node. A file that another user could have written
/// names nobody.
pub(crate) fn named_readers(tree: &Tree, node: Ino) -> Vec<Reader> {
    let file = tree.lookup(node, READERS.as_bytes()).ok().and_then(|it| tree.attributes(it));
    let file = file.filter(|it| it.kind == Kind::File && it.links == 1 && !admits_others(it, 0o2));
    let text = file.and_then(|it| tree.read(it.ino, 0, usize::MAX).ok());

    text.and_then(|it| parse(str::from_utf8(&it).ok()?)).unwrap_or_default()
}

/// Returns `None` if any word is invalid, because a user who may write the directory can give the
/// name to another of root's files.
fn parse(text: &str) -> Option<Vec<Reader>> {
    let reader = |word: &str| match word.split_once(':') {
        None if word == "*" => Some(Reader::Everyone),
        Some(("user", name)) => Some(Reader::User(name.into())),
        Some(("group", name)) => Some(Reader::Group(name.into())),
        _ => None,
    };
    text.split_ascii_whitespace().map(reader).collect()
}

/// Returns whether a user other than root and the daemon's has the permission `bit`, or can give it
/// to itself.
pub(crate) fn admits_others(entry: &Attributes, bit: u32) -> bool {
    let has_other_group = ![0, getegid().as_raw()].contains(&entry.gid);

    entry.mode & bit != 0
        || has_other_group && entry.mode & (bit << 3) != 0
        || !is_operator(entry.uid)
}

/// Returns whether a user is root or the daemon's.
pub(crate) fn is_operator(uid: u32) -> bool {
    [0, geteuid().as_raw()].contains(&uid)
}

#[cfg(test)]
mod tests {
    use super::Reader::*;
    use super::*;

    #[test]
    fn one_invalid_word_names_nobody() {
        let cases = [
            ("", Some(vec![])),
            ("*\n", Some(vec![Everyone])),
            ("user:ann\ngroup:500 ", Some(vec![User("ann".into()), Group("500".into())])),
            ("web1\n", None),
            ("period = * user:ann", None),
            ("host:web1", None),
        ];
        for (text, readers) in cases {
            assert_eq!(parse(text), readers, "{text:?}");
        }
    }
}
