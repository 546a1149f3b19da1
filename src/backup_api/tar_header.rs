//! The metadata of a member of a tar archive: its header, and PAX records for the rest.

use crate::tree::Kind;
use std::io;
use tar::{EntryType, Header};

/// The key and value of a PAX record.
pub(crate) type PaxRecord = (String, Vec<u8>);

/// Returns the header of an empty member, or `None` for a socket, which tar cannot represent.
pub(crate) fn header(
    kind: Kind,
    mode: u32,
    uid: u32,
    gid: u32,
    device: u32,
) -> io::Result<Option<Header>> {
    let mut header = Header::new_gnu();
    header.set_entry_type(match kind {
        Kind::File | Kind::Stream => EntryType::Regular,
        Kind::Directory => EntryType::Directory,
        Kind::Symlink => EntryType::Symlink,
        Kind::Fifo => EntryType::Fifo,
        Kind::CharDevice => EntryType::Char,
        Kind::BlockDevice => EntryType::Block,
        Kind::Socket => return Ok(None),
    });
    header.set_size(0);
    header.set_mode(mode);
    header.set_uid(uid.into());
    header.set_gid(gid.into());
    header.set_device_major(libc::major(device.into()))?;
    header.set_device_minor(libc::minor(device.into()))?;
    Ok(Some(header))
}

pub(crate) fn mtime(seconds: i64, nanos: u32) -> PaxRecord {
    let time = match (seconds, nanos) {
        (..0, 1..) => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanos),
        _ => format!("{seconds}.{nanos:09}"),
    };
    ("mtime".to_owned(), time.into_bytes())
}

pub(crate) fn link_target(target: &[u8]) -> PaxRecord {
    ("linkpath".to_owned(), target.to_vec())
}

pub(crate) fn xattr(name: &str, value: Vec<u8>) -> PaxRecord {
    (format!("SCHILY.xattr.{}", name.replace('%', "%25").replace('=', "%3D")), value)
}
