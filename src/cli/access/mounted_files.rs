//! [`FileAccess`] through a mount.

use super::file_access::{FileAccess, Stat, write_error};
use super::{Mounts, mounted_put, mounted_removal, offline};
use crate::admin::find_mount;
use crate::admin::find_mount::{is_atomic, resolve_in_mount};
use crate::error::Error;
use crate::limits::FILE_BYTES_MAX;
use crate::node::CLAIMED;
use crate::util::atomic_file::PRIVATE;
use crate::util::input;
use rustix::fs::{CWD, RenameFlags, fgetxattr, renameat_with};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

impl FileAccess for Mounts {
    /// A file of the tree fits in one chunk. A backup stream can take several.
    fn print(&self, path: &Path) -> Result<(), Error> {
        let path = &resolve_in_mount(path)?;
        let file = Arc::new(File::open(path).map_err(Error::file("read", path))?);
        let size = file.metadata().map_or(0, |metadata| metadata.len()).min(FILE_BYTES_MAX);

        loop {
            let mut rest = Arc::clone(&file).take(FILE_BYTES_MAX + 1);
            let mut chunk = Vec::with_capacity(size as usize + 1);
            let read = move || rest.read_to_end(&mut chunk).map(|_| chunk);
            let chunk = offline::unless_offline(path, read).map_err(Error::file("read", path))?;

            if chunk.len() as u64 <= FILE_BYTES_MAX {
                return crate::cli::print(&chunk);
            }
            match io::stdout().write_all(&chunk) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                written => written.map_err(Error::file("write", "standard output"))?,
            }
        }
    }

    fn list(&self, path: &Path) -> Result<Vec<Stat>, Error> {
        let stat = |entry: io::Result<DirEntry>| {
            let entry = entry?;
            Ok(Stat { name: entry.file_name().into_vec(), ..entry.metadata()?.into() })
        };

        let listed = fs::read_dir(resolve_in_mount(path)?).and_then(|all| all.map(stat).collect());
        let mut entries: Vec<Stat> = listed.map_err(Error::file("list", path))?;
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(entries)
    }

    fn is_directory(&self, path: &Path) -> bool {
        path.is_dir()
    }

    /// Reading a job in a queue would claim it.
    fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let path = resolve_in_mount(path).ok().filter(|it| !it.with_file_name(CLAIMED).exists())?;
        let opened = path.clone();
        let read = move || input::read(input::open_regular(&opened)?, FILE_BYTES_MAX);
        offline::unless_offline(&path, read).ok()
    }

    fn put(&self, path: &Path, content: &[u8], new: bool) -> Result<(), Error> {
        mounted_put::put(&resolve_in_mount(path)?, content, new).map_err(write_error("write", path))
    }

    fn create(&self, path: &Path, content: &[u8]) -> Result<PathBuf, Error> {
        // Resolve only the parent: a symbolic link at `path` counts as an existing file.
        let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
        let directory = resolve_in_mount(directory.unwrap_or(Path::new(".")))?;
        let resolved = directory.join(path.file_name().unwrap_or_default());

        let is_stream = resolved.ends_with("backup")
            && directory.parent().is_some_and(|nodes| nodes.ends_with("backup/node"));
        let mode = if is_stream { PRIVATE } else { 0o666 };

        let file = File::options().write(true).create_new(true).mode(mode).open(resolved);
        let mut file = file.map_err(write_error("create", path))?;
        file.write_all(content).map_err(Error::file("write", path))?;
        if is_atomic(&directory) {
            file.sync_all().map_err(Error::file("write", path))?;
        }

        let mut name = [0; 256];
        Ok(match fgetxattr(&file, c"user.keepfs.created", &mut name) {
            Ok(length) => path.with_file_name(OsStr::from_bytes(&name[..length])),
            // Without the attribute, the file has the requested name.
            Err(_) => path.to_owned(),
        })
    }

    fn create_directory(&self, path: &Path, parents: bool) -> io::Result<()> {
        DirBuilder::new().recursive(parents).create(path)
    }

    fn rename(&self, old: &Path, new: &Path, replaces: bool) -> io::Result<()> {
        let flags = if replaces { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        Ok(renameat_with(CWD, old, CWD, new, flags)?)
    }

    fn check_in_sight(&self, missing: &Path) -> Result<(), Error> {
        find_mount::check_in_sight(missing).map_err(Error::file("find", missing))
    }

    fn remove(&self, path: &Path, recursive: bool, _: &dyn Fn()) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        match found.is_dir() {
            true if recursive => mounted_removal::remove_all(path, &found),
            true => fs::remove_dir(path),
            false => fs::remove_file(path),
        }
    }
}
