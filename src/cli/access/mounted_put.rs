//! `keepfs put` through a mount.
//!
//! In an atomic directory, it is an ordinary write. Elsewhere, only a rename lets a reader that has
//! begun finish with the old contents. So a file is replaced by a copy with its owner, mode and
//! attributes. If it has something that a copy cannot have, one write replaces its contents.
//! If that is not possible either, a copy takes its place with as much as it can have, unless that
//! would lose a fence or a lock.

use crate::admin::find_mount::{is_atomic, options, xattr};
use crate::cli::print_error;
use crate::client::{
    ELF_MAGIC, FENCE_COUNT_XATTR, FENCE_XATTR, LOCKED_XATTR, ROLE_XATTR, Role, STORED_XATTR,
    WRITE_BYTES_MAX,
};
use crate::procfs::mountinfo;
use crate::util::{atomic_file, escape, random};
use rustix::fs::{
    CWD, RenameFlags, XattrFlags, fsetxattr, getxattr, lgetxattr, listxattr, renameat_with,
};
use rustix::io::Errno;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The kernel's limit for an attribute's value and for the list of names, in bytes.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// The `user.keepfs.owner` of a file that outlasts every session.
const NO_SESSION: &str = "0x0";

/// Why a copy cannot take the place of a file.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("it has several names")]
    Links,
    #[error("it is locked")]
    Lock,
    #[error("it has a fence")]
    Fence,
    #[error("it belongs to a session")]
    Session,
    #[error("its directory numbers new files")]
    Sequence,
    #[error("it is a mount point")]
    Mounted,
    #[error("this mount does not show its stored owner and mode")]
    Mapped,
    #[error("you may not create a file with its owner and attributes there")]
    Permission,
}

/// Creates or replaces `path`, which must be resolved. With `new`, fails if it exists.
pub(super) fn put(path: &Path, content: &[u8], new: bool) -> io::Result<()> {
    let role = path.parent().and_then(|directory| xattr(directory, ROLE_XATTR).ok());
    let role = role.and_then(|name| Role::named(name.as_bytes())).unwrap_or(Role::Plain);
    if role.has_tickets() {
        return Err(io::Error::other("it would be a ticket; use `keepfs lock` or a redirection"));
    }

    match fs::symlink_metadata(path) {
        Ok(_) if new => Err(Errno::EXIST.into()),
        Ok(old) if old.is_dir() => Err(Errno::ISDIR.into()),
        Ok(old) if !old.is_file() && role == Role::Sequential => {
            Err(io::Error::other(Obstacle::Sequence))
        }
        Ok(old) if !old.is_file() && would_lose_fence(path)? => {
            Err(io::Error::other(format!("{}, and it is not a regular file", Obstacle::Fence)))
        }
        Ok(old) if old.is_symlink() => rename_new(path, content, RenameFlags::empty()),
        Ok(old) if !old.is_file() => fs::rename(stage_likeness(path, &old, content)?.path(), path),
        Ok(old) => replace(path, &old, role, content),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Err(_) if role == Role::Sequential => {
            Err(io::Error::other(format!("{}; use `keepfs file create`", Obstacle::Sequence)))
        }
        Err(_) => create(path, content, new),
    }
}

fn create(path: &Path, content: &[u8], new: bool) -> io::Result<()> {
    if path.parent().is_some_and(is_atomic) {
        return write(File::options().create(true).create_new(new), path, content);
    }

    rename_new(path, content, if new { RenameFlags::NOREPLACE } else { RenameFlags::empty() })
}

fn rename_new(path: &Path, content: &[u8], flags: RenameFlags) -> io::Result<()> {
    let staged = atomic_file::stage(temporary_path(path)?, 0o666, |file| file.write_all(content))?;
    Ok(renameat_with(CWD, staged.path(), CWD, path, flags)?)
}

fn replace(path: &Path, old: &Metadata, role: Role, content: &[u8]) -> io::Result<()> {
    // A copy spares the programs that run a binary.
    if is_atomic(path) && !is_binary(path) && overwrite(path, content)? {
        return Ok(());
    }

    let obstacle = match find_obstacle(path, old, role) {
        Some(obstacle) => obstacle,
        None => match stage_copy(path, old, content) {
            Ok(_) if is_locked(path) => Obstacle::Lock,
            Ok(staged) => return fs::rename(staged.path(), path),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Obstacle::Permission,
            Err(error) => return Err(error),
        },
    };

    let fits = content.len() <= WRITE_BYTES_MAX || is_atomic(path);
    if fits && overwrite(path, content)? {
        return Ok(());
    }

    let why = match fits {
        true => "it cannot be written".to_owned(),
        false => format!("only --cluster writes over {} KiB in place", WRITE_BYTES_MAX >> 10),
    };
    if role == Role::Sequential || matches!(obstacle, Obstacle::Mounted) {
        return Err(io::Error::other(format!("{obstacle}, and {why}")));
    }
    if would_lose_fence(path)? {
        return Err(io::Error::other(format!("{}, and {why}", Obstacle::Fence)));
    }

    // A new file would be a second lock. One may have been taken while it was written.
    let staged = stage_likeness(path, old, content)?;
    if is_locked(path) {
        return Err(io::Error::other(format!("{}, and {why}", Obstacle::Lock)));
    }

    fs::rename(staged.path(), path)?;
    if !matches!(obstacle, Obstacle::Permission | Obstacle::Mapped) {
        print_error(format_args!(
            "warning: a new file has replaced {} although {obstacle}, because {why}",
            escape::line(path.display())
        ));
    }
    Ok(())
}

/// Replaces the contents in place. Returns `false` if the user may not, or the file is running.
fn overwrite(path: &Path, content: &[u8]) -> io::Result<bool> {
    match write(&mut File::options(), path, content) {
        Ok(()) => Ok(true),
        Err(it) if matches!(it.raw_os_error(), Some(libc::EACCES | libc::ETXTBSY)) => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_binary(path: &Path) -> bool {
    let opened = path.to_owned();
    let mut start = [0; ELF_MAGIC.len()];

    let read = move || File::open(opened)?.read_exact(&mut start).map(|()| start);
    super::offline::unless_offline(path, read).is_ok_and(|start| start == ELF_MAGIC)
}

fn write(options: &mut OpenOptions, path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = options.write(true).truncate(true).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

fn find_obstacle(path: &Path, old: &Metadata, role: Role) -> Option<Obstacle> {
    // In an ephemeral directory, every writer takes the entry over.
    let is_claimed = || {
        role != Role::Ephemeral && xattr(path, "user.keepfs.owner").is_ok_and(|it| it != NO_SESSION)
    };

    let is_mapping =
        |option: &str| matches!(option.split_once('='), Some(("uid" | "gid" | "umask", _)));

    if old.nlink() > 1 {
        Some(Obstacle::Links)
    } else if role == Role::Sequential {
        Some(Obstacle::Sequence)
    } else if mountinfo::at(path).is_some() {
        Some(Obstacle::Mounted)
    } else if options(path).is_ok_and(|all| all.split(',').any(is_mapping)) {
        Some(Obstacle::Mapped)
    } else if has_own_fence(path).unwrap_or(false) {
        Some(Obstacle::Fence)
    } else if is_claimed() {
        Some(Obstacle::Session)
    } else {
        is_locked(path).then_some(Obstacle::Lock)
    }
}

/// A daemon of 0.1.9 tells this only to a user who may read the file.
fn is_locked(path: &Path) -> bool {
    match xattr(path, LOCKED_XATTR) {
        Ok(value) => value == "1",
        Err(_) => xattr(path, "user.keepfs.holder").is_ok(),
    }
}

/// Returns whether a new file at `path` would lack a fence that protects the present one.
fn would_lose_fence(path: &Path) -> io::Result<bool> {
    let directory = path.parent().ok_or(Errno::ISDIR)?;
    Ok(fence_count(path)? > fence_count(directory)?)
}

/// Returns the number of fences that protect `path`. It needs no permission to read the file.
fn fence_count(path: &Path) -> io::Result<usize> {
    let mut digits = [0; 20];
    let length = lgetxattr(path, FENCE_COUNT_XATTR, &mut digits)?;

    String::from_utf8_lossy(&digits[..length]).parse().map_err(io::Error::other)
}

/// Fails if the user may not read the file.
fn has_own_fence(path: &Path) -> Result<bool, Errno> {
    match lgetxattr(path, FENCE_XATTR, &mut [0u8; 0]) {
        // A fence whose lock is outside a mounted subtree reads as this error.
        Ok(_) | Err(Errno::XDEV) => Ok(true),
        Err(Errno::NODATA) => Ok(false),
        Err(errno) => Err(errno),
    }
}

/// Writes a temporary file that differs from `path` only in its contents. It is private until then.
fn stage_copy(path: &Path, old: &Metadata, content: &[u8]) -> io::Result<atomic_file::Staged> {
    // Without the permission to read, a fence or a lock would have gone unnoticed.
    xattr(path, "user.keepfs.zxid")?;

    atomic_file::stage(temporary_path(path)?, atomic_file::PRIVATE, |file| {
        let created = file.metadata()?;
        file.write_all(content)?;
        copy_xattrs(path, file)?;

        // A change of owner clears the set-ID bits, so the mode comes last.
        if created.uid() != old.uid() || created.gid() != old.gid() {
            fchown(&*file, Some(old.uid()), Some(old.gid()))?;
        }
        file.set_permissions(old.permissions())
    })
}

/// Like [`stage_copy`], but does without the attributes, group and owner that the user cannot set.
fn stage_likeness(path: &Path, old: &Metadata, content: &[u8]) -> io::Result<atomic_file::Staged> {
    let stored = old.is_file().then(|| stored_access(path)).flatten();
    let [mode, uid, gid] = stored.unwrap_or([old.mode(), old.uid(), old.gid()]);

    atomic_file::stage(temporary_path(path)?, atomic_file::PRIVATE, |file| {
        file.write_all(content)?;
        let _ = copy_xattrs(path, file);

        let has_group = fchown(&*file, None, Some(gid)).is_ok();
        let has_owner = fchown(&*file, Some(uid), None).is_ok();
        file.set_permissions(Permissions::from_mode(safe_mode(mode, has_owner, has_group)))
    })
}

/// Returns the mode, uid and gid that other mounts show.
fn stored_access(path: &Path) -> Option<[u32; 3]> {
    let text = xattr(path, STORED_XATTR).ok()?;
    let numbers = text.split(' ').map(|it| it.parse().ok()).collect::<Option<Vec<u32>>>()?;
    numbers.try_into().ok()
}

/// Returns as much of a mode as may pass to a file that has lost its owner or its group.
fn safe_mode(mode: u32, has_owner: bool, has_group: bool) -> u32 {
    let set_id = if has_group && has_owner { 0 } else { libc::S_ISUID | libc::S_ISGID };

    // With another group, users change between the two classes.
    let common = mode & (mode >> 3) & 0o007;
    let unshared = if has_group { 0 } else { 0o077 & !(common << 3 | common) };
    mode & !set_id & !unshared
}

fn copy_xattrs(from: &Path, to: &File) -> io::Result<()> {
    let mut names = vec![0; XATTR_BYTES_MAX];
    let length = listxattr(from, &mut names[..])?;

    let mut value = vec![0; XATTR_BYTES_MAX];
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let length = getxattr(from, name, &mut value[..])?;
        fsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}

fn temporary_path(path: &Path) -> io::Result<PathBuf> {
    let suffix = random::suffix().map_err(io::Error::other)?;
    Ok(path.with_file_name(format!(".put-{suffix}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_right_passes_to_another_owner_or_group() {
        for (mode, has_owner, has_group, expected) in [
            (0o6750, true, true, 0o6750),
            (0o6750, false, true, 0o750),
            (0o640, true, false, 0o600),
            (0o604, false, false, 0o600),
            (0o664, false, false, 0o644),
        ] {
            assert_eq!(safe_mode(mode, has_owner, has_group), expected, "{mode:o}");
        }
    }
}
