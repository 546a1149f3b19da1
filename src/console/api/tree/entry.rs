//! One row of a listing or a search.

use super::view::View;
use crate::console::name::Name;
use crate::console::reply::kind_name;
use crate::tree::{Attributes, Role, Time};
use jiff::Timestamp;
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Entry {
    pub path: Name,
    kind: &'static str,
    /// In octal.
    mode: String,
    uid: u32,
    gid: u32,
    size: u64,
    mtime: Option<String>,
    role: Option<&'static str>,
    atomic: bool,
    ephemeral: bool,
    ticket: bool,
    readable: bool,
    target: Option<Name>,
}

impl Entry {
    pub fn new(view: &View<'_>, path: Name, inode: &Attributes) -> Entry {
        let (tree, Attributes { ino, uid, gid, role, .. }) = (&view.tree, *inode);
        let directory = tree.directory_of(ino).and_then(|directory| tree.attributes(directory));
        let ephemeral = tree.ends_with_session(ino);
        Entry {
            path,
            kind: kind_name(inode.kind),
            mode: format!("{:04o}", inode.mode),
            uid,
            gid,
            size: inode.size - u64::from(tree.znodes().unlisted_data_file(ino).is_some()),
            mtime: file_time(inode.mtime),
            role: (role != Role::Plain).then(|| role.name()),
            atomic: inode.is_directory() && tree.is_atomic(ino),
            ephemeral,
            ticket: ephemeral && directory.is_some_and(|it| it.role.has_tickets()),
            readable: view.may_read(ino),
            target: tree.symlink_target(ino).ok().map(|target| Name::from(&*target)),
        }
    }
}

/// Formats a time, unless a user has set it to one that RFC 3339 cannot express.
pub(super) fn file_time(time: Time) -> Option<String> {
    let time = Timestamp::new(time.seconds(), time.nanoseconds() as i32).ok()?;
    Some(format!("{time:.3}")).filter(|text| !text.starts_with('-'))
}
