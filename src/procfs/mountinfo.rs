//! Parses and queries the kernel's mount table.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The filesystem type of keepfs mounts.
pub const TYPE: &str = "fuse.keepfs";

/// A line of `/proc/PID/mountinfo`.
#[derive(Debug, PartialEq)]
pub struct MountInfo {
    /// The kernel's mount id. It is unique across all namespaces until the mount is unmounted.
    pub id: u32,
    /// The id of the parent mount.
    pub parent: u32,
    /// The device number, as `MAJOR:MINOR`.
    pub device: String,
    /// The mounted directory within the filesystem: `/`, except for a bind mount of a subtree.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The filesystem type.
    pub kind: String,
    pub source: String,
    /// Whether the superblock is read-only, as opposed to just this mount.
    pub read_only: bool,
}

/// Returns all mounts in this mount namespace, in mount order.
pub fn all() -> Vec<MountInfo> {
    parse_table(&super::own_mount_table())
}

/// Returns the mounts visible from the root directory of a process. Empty if it has exited.
pub fn seen_by(process: u32) -> Vec<MountInfo> {
    parse_table(&super::mount_table(process))
}

fn parse_table(lines: &[u8]) -> Vec<MountInfo> {
    lines.split(|byte| *byte == b'\n').filter_map(parse).collect()
}

/// Returns the topmost mount at exactly this path.
pub fn at(path: &Path) -> Option<MountInfo> {
    all().into_iter().rfind(|mounted| mounted.point == path)
}

/// Returns the mount that contains `path`, which must be absolute and free of symlinks. Ignores
/// mounts that others hide.
pub fn containing(path: &Path) -> Option<MountInfo> {
    let mut table = all();
    table.retain(|mounted| path.starts_with(&mounted.point));
    let depth = |mounted: &&MountInfo| mounted.point.components().count();
    let on_top = |below: &&MountInfo| {
        table.iter().filter(|it| it.parent == below.id && it.id != below.id).min_by_key(depth)
    };
    let id = std::iter::successors(table.iter().min_by_key(depth), on_top).last()?.id;
    table.into_iter().find(|mounted| mounted.id == id)
}

/// Returns whether accessing this absolute path triggers an automount. Until that completes, all
/// accesses block, except those from the automounter's process group.
pub fn is_automount_trigger(path: &Path) -> bool {
    containing(path).is_some_and(|mounted| mounted.kind == "autofs")
}

/// Returns whether the filesystem `device` (`MAJOR:MINOR`) is currently read-only. FUSE does not
/// notify the daemon of a remount.
pub fn is_read_only(device: &str) -> bool {
    all().iter().any(|mounted| mounted.device == device && mounted.read_only)
}

/// Returns the mount points of `table` inside the filesystem `device` (`MAJOR:MINOR`), as paths
/// from its root.
pub(super) fn submount_paths(table: &[MountInfo], device: &str) -> Vec<PathBuf> {
    let covered = table.iter().filter_map(|mounted| {
        let parent = table.iter().find(|below| below.id == mounted.parent)?;
        let rest = mounted.point.strip_prefix(&parent.point).ok()?;
        (parent.device == device && rest != Path::new("")).then(|| parent.root.join(rest))
    });
    covered.collect()
}

/// Parses a line of the form `36 35 98:0 /root /point options [optional fields] - type source
/// options`.
fn parse(line: &[u8]) -> Option<MountInfo> {
    let mut fields = line.split(|byte| *byte == b' ');
    let id = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let parent = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let device = String::from_utf8_lossy(fields.next()?).into_owned();
    let root = PathBuf::from(unescape(fields.next()?));
    let point = PathBuf::from(unescape(fields.next()?));
    let mut fields = fields.skip_while(|field| *field != b"-").skip(1);
    let kind = String::from_utf8_lossy(fields.next()?).into_owned();
    let source = unescape(fields.next()?).to_string_lossy().into_owned();
    let read_only = fields.next().is_some_and(|options| options.starts_with(b"ro"));
    Some(MountInfo { id, parent, device, root, point, kind, source, read_only })
}

/// Decodes the octal escapes (`\040`) that the kernel uses for spaces, tabs, newlines and
/// backslashes.
fn unescape(field: &[u8]) -> OsString {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        let octal = after
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| std::str::from_utf8(digits).ok())
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match octal {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    OsString::from_vec(bytes)
}

/// Returns the directory of this process's cgroup, or `None` if cgroup v2 is not mounted.
pub(crate) fn own_cgroup_directory() -> Option<PathBuf> {
    CgroupMounts::find().directory(&super::own_cgroup()?)
}

/// The mounts of cgroup v2.
pub(super) struct CgroupMounts(pub Vec<MountInfo>);

impl CgroupMounts {
    pub fn find() -> CgroupMounts {
        CgroupMounts(all().into_iter().filter(|mounted| mounted.kind == "cgroup2").collect())
    }

    /// Returns the directory of a cgroup, or `None` if it is outside these mounts.
    pub fn directory(&self, cgroup: &Path) -> Option<PathBuf> {
        self.0.iter().find_map(|mount| {
            let below = cgroup.strip_prefix(&mount.root).ok()?;
            (!below.starts_with("..")).then(|| mount.point.join(below))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mountinfo_line_is_read_with_its_escapes_and_optional_fields() {
        let line = br"64 30 0:57 /a /mnt/my\040disk rw,nosuid shared:5 - fuse.keepfs keepfs rw";
        let mounted = parse(line).unwrap();
        assert_eq!((mounted.id, mounted.device.as_str()), (64, "0:57"));
        assert_eq!(mounted.root, Path::new("/a"));
        assert_eq!(mounted.point, Path::new("/mnt/my disk"));
        assert_eq!((mounted.kind.as_str(), mounted.source.as_str()), (TYPE, "keepfs"));
        assert_eq!(parse(b"garbage"), None);
    }

    #[test]
    fn submount_paths_are_relative_to_the_filesystem_root() {
        let table = b"30 1 8:1 / / rw - ext4 disk rw\n\
            31 30 0:57 / /keep rw - fuse.keepfs keepfs rw\n\
            32 31 0:60 / /keep/a/tmp rw - tmpfs none rw\n\
            33 30 0:57 /a /srv rw - fuse.keepfs keepfs rw\n\
            34 33 0:61 / /srv/b rw - tmpfs none rw\n\
            35 30 0:62 / /mnt rw - tmpfs none rw\n";
        let covered = submount_paths(&parse_table(table), "0:57");
        assert_eq!(covered, [Path::new("/a/tmp"), Path::new("/a/b")]);
    }

    #[test]
    fn the_root_is_mounted() {
        assert!(at(Path::new("/")).is_some());
        assert!(at(Path::new("/nowhere")).is_none());
    }
}
