//! Converts a member of a tar archive to a node of a restic tree.

use crate::backup::restic::read::browse::MODE_BITS;
use crate::backup::tar::{Member, MemberKind};
use rustic_core::repofile::{Metadata, Node, NodeType};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Returns the node for a tar member. `member` is `None` for a directory that the archive only
/// implies.
pub fn node(name: &[u8], member: Option<&Member>, inode: u64, links: u64) -> Node {
    let name = OsStr::from_bytes(name);
    let Some(member) = member else {
        return Node::new_node(name, NodeType::Dir, Metadata::default());
    };
    let device = |major: &u32, minor: &u32| libc::makedev(*major, *minor);
    let node_type = match &member.kind {
        MemberKind::File | MemberKind::Link(_) | MemberKind::Label | MemberKind::Continued => {
            NodeType::File
        }
        MemberKind::Directory => NodeType::Dir,
        MemberKind::Symlink(target) => NodeType::from_link(OsStr::from_bytes(target).as_ref()),
        MemberKind::Pipe => NodeType::Fifo,
        MemberKind::Block(major, minor) => NodeType::Dev { device: device(major, minor) },
        MemberKind::Character(major, minor) => NodeType::Chardev { device: device(major, minor) },
    };

    let (seconds, nanos) = member.modified;
    let mut meta = Metadata {
        mode: Some(go_mode(&node_type, member.mode)),
        mtime: jiff::Timestamp::new(seconds, nanos as i32).ok(),
        uid: Some(member.uid),
        gid: Some(member.gid),
        user: member.owner_names.user.clone(),
        group: member.owner_names.group.clone(),
        // In an incremental archive, a directory's data is a listing, not file content.
        size: if member.kind == MemberKind::Directory { 0 } else { member.size },
        inode,
        links,
        ..Metadata::default()
    };
    for (name, value) in &member.attributes {
        add_attribute(&mut meta, name.clone(), value.clone());
    }
    Node::new_node(name, node_type, meta)
}

/// Returns a type and permissions as Go's `FileMode`, which restic stores.
pub fn go_mode(node_type: &NodeType, mode: u32) -> u32 {
    let type_bits = match node_type {
        NodeType::File => 0,
        NodeType::Dir => 1 << 31,
        NodeType::Symlink { .. } => 1 << 27,
        NodeType::Dev { .. } => 1 << 26,
        NodeType::Chardev { .. } => 1 << 26 | 1 << 21,
        NodeType::Fifo => 1 << 25,
        NodeType::Socket => 1 << 24,
    };

    let special = MODE_BITS.iter().filter(|(_, ours)| mode & ours != 0);
    mode & 0o777 | special.map(|(go, _)| go).sum::<u32>() | type_bits
}

pub fn add_attribute(meta: &mut Metadata, name: String, value: Vec<u8>) {
    // `rustic_core` does not export the attribute type, so create a value by deserializing.
    let empty = serde_json::from_str(r#"{"name":"","value":null}"#);
    meta.extended_attributes.push(empty.expect("the template is a valid attribute"));

    let attribute = meta.extended_attributes.last_mut().expect("an attribute was just pushed");
    attribute.name = name;
    attribute.value = Some(value);
}
