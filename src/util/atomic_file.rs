//! The one way to write a whole file: under a temporary name, synced, renamed, and with its
//! directory synced. After a power cut, the name has the old or the new content.

use super::fsync::sync_directory;
use super::random;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The extension of the temporary files of [`replace`] and [`create`].
pub(crate) const EXTENSION: &str = "new";
/// The mode of a file that only its owner can access.
pub(crate) const PRIVATE: u32 = 0o600;

/// Creates or replaces a private file. Only one thread at a time may write `path`.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    stage(path.with_extension(EXTENSION), PRIVATE, |file| file.write_all(bytes))?.commit(path)
}

/// Creates a file. Fails with `AlreadyExists` if the name is taken.
pub(crate) fn create(path: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    // The directory of an existing file need not be writable.
    if path.symlink_metadata().is_ok() {
        return Err(Errno::EXIST.into());
    }

    let suffix = random::suffix().map_err(io::Error::other)?;
    let temporary = path.with_extension(format!("{suffix}.{EXTENSION}"));
    stage(temporary, mode, |file| file.write_all(bytes))?.commit_with(path, |temporary| {
        match renameat_with(CWD, temporary, CWD, path, RenameFlags::NOREPLACE) {
            // NFS lacks the flag, and FAT lacks hard links.
            Err(Errno::INVAL) => fs::hard_link(temporary, path).and(fs::remove_file(temporary)),
            renamed => Ok(renamed?),
        }
    })
}

/// Writes a new file at `temporary`, in place of any leftover, and syncs it.
pub(crate) fn stage(
    temporary: PathBuf,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<Staged> {
    let open =
        || File::options().read(true).write(true).create_new(true).mode(mode).open(&temporary);
    let file = match open() {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            fs::remove_file(&temporary)?;
            open()?
        }
        opened => opened?,
    };

    let mut staged = Staged { file, temporary, is_renamed: false };
    fill(&mut staged.file)?;
    staged.file.sync_all()?;
    Ok(staged)
}

/// A complete, synced file under its temporary name. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct Staged {
    pub file: File,
    temporary: PathBuf,
    is_renamed: bool,
}

impl Staged {
    pub fn path(&self) -> &Path {
        &self.temporary
    }

    /// Durably puts the file in the place of `path`.
    pub fn commit(self, path: &Path) -> io::Result<()> {
        self.commit_with(path, |temporary| fs::rename(temporary, path))
    }

    /// Like [`Staged::commit`], with a function that moves the temporary name to `path`.
    pub fn commit_with<T>(
        mut self,
        path: &Path,
        rename: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let result = rename(&self.temporary)?;
        self.is_renamed = true;

        sync_directory(std::path::absolute(path)?.parent().unwrap_or(Path::new("/")))?;
        Ok(result)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_leaves_only_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        create(&path, PRIVATE, b"old").unwrap();

        let again = create(&path, PRIVATE, b"new");
        assert_eq!(again.unwrap_err().kind(), ErrorKind::AlreadyExists);
        let full = stage(path.with_extension(EXTENSION), PRIVATE, |_| Err(Errno::NOSPC.into()));
        assert_eq!(full.unwrap_err().kind(), ErrorKind::StorageFull);

        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn a_leftover_is_replaced_and_not_written_through() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::os::unix::fs::symlink("elsewhere", path.with_extension(EXTENSION)).unwrap();

        replace(&path, b"new").unwrap();

        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
