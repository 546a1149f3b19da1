//! What is mounted where: the kernel's table of mounts.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The filesystem type of keepfs mounts.
pub const TYPE: &str = "fuse.keepfs";

/// A line of `/proc/PID/mountinfo`.
#[derive(Debug, PartialEq)]
pub struct Mounted {
    /// The kernel's number for it; no other mount of the machine has it, in any namespace, until it
    /// is unmounted.
    pub id: u32,
    /// The mount that this one is mounted in.
    pub parent: u32,
    /// `MAJOR:MINOR`
    pub device: String,
    /// What of its filesystem is mounted: `/`, unless it is a bind mount of a part.
    pub root: PathBuf,
    pub point: PathBuf,
    pub kind: String,
    pub source: String,
    /// Its filesystem is, wherever that is mounted.
    pub read_only: bool,
}

/// Everything mounted in this mount namespace, in the order it was mounted.
pub fn all() -> Vec<Mounted> {
    parse_table(&super::own_mount_table())
}

/// Everything mounted in the mount namespace of a process, as far as its root directory lets it
/// see; nothing of a process that is gone.
pub fn seen_by(process: u32) -> Vec<Mounted> {
    parse_table(&super::mount_table(process))
}

fn parse_table(lines: &[u8]) -> Vec<Mounted> {
    lines.split(|byte| *byte == b'\n').filter_map(parse).collect()
}

/// The topmost mount at exactly this path.
pub fn at(path: &Path) -> Option<Mounted> {
    all().into_iter().rfind(|mounted| mounted.point == path)
}

/// The mount that an absolute path without links leads into: of several, the one that hides the
/// others.
pub fn around(path: &Path) -> Option<Mounted> {
    let mut table = all();
    table.retain(|mounted| path.starts_with(&mounted.point));
    let depth = |mounted: &&Mounted| mounted.point.components().count();
    let on_top = |below: &&Mounted| {
        table.iter().filter(|it| it.parent == below.id && it.id != below.id).min_by_key(depth)
    };
    let id = std::iter::successors(table.iter().min_by_key(depth), on_top).last()?.id;
    table.into_iter().find(|mounted| mounted.id == id)
}

/// Whether an automounter mounts something at this absolute path when it is used. Until it has done
/// so, all who look at the path wait, but for its own process group.
pub fn is_trigger(path: &Path) -> bool {
    around(path).is_some_and(|mounted| mounted.kind == "autofs")
}

/// Whether the filesystem `device` (`MAJOR:MINOR`) is so now: nobody tells it of a remount.
pub fn is_read_only(device: &str) -> bool {
    all().iter().any(|mounted| mounted.device == device && mounted.read_only)
}

/// What of the filesystem `device` (`MAJOR:MINOR`) has something else mounted on it, as paths from
/// its own root. The kernel takes such a mount away when it is to forget the name below it.
pub fn covered(device: &str) -> Vec<PathBuf> {
    covered_in(&all(), device)
}

fn covered_in(table: &[Mounted], device: &str) -> Vec<PathBuf> {
    let covered = table.iter().filter_map(|mounted| {
        let below = table.iter().find(|below| below.id == mounted.parent)?;
        let rest = mounted.point.strip_prefix(&below.point).ok()?;
        (below.device == device && rest != Path::new("")).then(|| below.root.join(rest))
    });
    covered.collect()
}

/// `36 35 98:0 /root /point options [optional fields] - type source options`
fn parse(line: &[u8]) -> Option<Mounted> {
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
    Some(Mounted { id, parent, device, root, point, kind, source, read_only })
}

/// Blanks, tabs, newlines and backslashes come as `\` and three octal digits.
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
    fn what_is_covered_is_told_by_its_path_in_the_filesystem() {
        let table = b"30 1 8:1 / / rw - ext4 disk rw\n\
            31 30 0:57 / /keep rw - fuse.keepfs keepfs rw\n\
            32 31 0:60 / /keep/a/tmp rw - tmpfs none rw\n\
            33 30 0:57 /a /srv rw - fuse.keepfs keepfs rw\n\
            34 33 0:61 / /srv/b rw - tmpfs none rw\n\
            35 30 0:62 / /mnt rw - tmpfs none rw\n";
        let covered = covered_in(&parse_table(table), "0:57");
        assert_eq!(covered, [Path::new("/a/tmp"), Path::new("/a/b")]);
    }

    #[test]
    fn the_root_is_mounted() {
        assert!(at(Path::new("/")).is_some());
        assert!(at(Path::new("/nowhere")).is_none());
    }
}
