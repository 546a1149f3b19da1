//! Reads what is left of a cluster: its bucket, or a replica's disk. It never writes there.

use crate::backup::file_id::{FileId, FileKind};
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::s3::{self, Bucket};
use crate::error::Error;
use crate::util::input;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The directories of a repository with files that are not named by their hash. `config` and
/// `keys/` come from the credentials instead.
const RECORDS: [&str; 3] = ["manifests", "needs", "spared"];
/// The largest file that is read, four times what a repository accepts.
const FILE_BYTES_MAX: u64 = 1 << 30;

pub(crate) enum Source {
    Bucket(Box<Bucket>),
    /// The directory that has the repositories.
    Disk(PathBuf),
}

/// A file of a repository, as a source lists it.
pub(super) struct Listed {
    pub repository: FileId,
    /// The path in the repository.
    pub path: String,
    pub size: u64,
}

/// What a recovery does with a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// A pack, index or snapshot file, which is checked against its name.
    Hashed(FileKey),
    /// A file in one of [`RECORDS`], by its path in the repository.
    Record(String),
}

impl Item {
    /// Returns `None` for a file that is not needed, and for any path that leaves the repository.
    pub fn of(path: &str) -> Option<Item> {
        if let Some(file) = s3::file_named(path) {
            return Some(Item::Hashed(file));
        }

        let (directory, name) = path.split_once('/')?;
        if directory == "pending" {
            return Some(Item::Hashed((FileKind::Snapshot, name.parse().ok()?)));
        }
        let is_plain = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
        (RECORDS.contains(&directory) && is_plain).then(|| Item::Record(path.to_owned()))
    }
}

impl Source {
    /// Opens a bucket's URL, a data directory, its `backup`, or the `repository` in that.
    pub fn open(place: &Path, credentials: Option<&Path>) -> Result<Source, Error> {
        let place = place.to_str().and_then(s3::directory_in).map_or(place, Path::new);
        if let Some(url) = place.to_str().filter(|text| text.contains("://")) {
            return Ok(Source::Bucket(Box::new(Bucket::new(input::pasted(url), credentials)?)));
        }

        let nested = ["backup/repository", "repository"].map(|below| place.join(below));
        let found = nested.into_iter().find(|directory| directory.is_dir());
        Ok(Source::Disk(found.unwrap_or_else(|| place.to_owned())))
    }

    pub(super) fn name(&self) -> String {
        match self {
            Source::Bucket(bucket) => bucket.url().to_owned(),
            Source::Disk(directory) => directory.display().to_string(),
        }
    }

    pub(super) fn list(&self) -> Result<Vec<Listed>, Error> {
        let all = match self {
            Source::Bucket(bucket) => bucket.list_all()?,
            Source::Disk(directory) => {
                let mut all = Vec::new();
                for entry in entries(directory)? {
                    let name = entry.file_name().to_string_lossy().into_owned();
                    if name.parse::<FileId>().is_ok() {
                        walk(&entry.path(), &name, &mut all)?;
                    }
                }
                all
            }
        };

        let listed = |(name, size): (String, u64)| {
            let (repository, path) = name.split_once('/')?;
            Some(Listed { repository: repository.parse().ok()?, path: path.to_owned(), size })
        };
        Ok(all.into_iter().filter_map(listed).collect())
    }

    pub(super) fn read(&self, file: &Listed) -> Result<Vec<u8>, Error> {
        if file.size > FILE_BYTES_MAX {
            return Err(Error::file("read", &file.path)(ErrorKind::FileTooLarge.into()));
        }
        match self {
            Source::Bucket(bucket) => {
                Ok(bucket.get(&s3::object(file.repository, &file.path))?.0.into())
            }
            Source::Disk(directory) => {
                let path = directory.join(file.repository.to_string()).join(&file.path);
                fs::read(&path).map_err(Error::file("read", path))
            }
        }
    }

    /// Returns the file with the key of a repository with `key = host`, if this source has it.
    pub(super) fn host_key(&self, repository: FileId) -> Option<Vec<u8>> {
        let Source::Disk(directory) = self else { return None };
        fs::read(directory.join("../keys").join(repository.to_string())).ok()
    }
}

/// Adds the regular files below `directory` with their sizes. Their names start with `prefix`.
fn walk(directory: &Path, prefix: &str, all: &mut Vec<(String, u64)>) -> Result<(), Error> {
    for entry in entries(directory)? {
        let name = format!("{prefix}/{}", entry.file_name().to_string_lossy());
        match entry.metadata() {
            Ok(found) if found.is_dir() => walk(&entry.path(), &name, all)?,
            Ok(found) if found.is_file() => all.push((name, found.len())),
            // In a rehearsal, the replica of this disk may be running.
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::file("stat", entry.path())(error));
            }
            _ => {}
        }
    }
    Ok(())
}

fn entries(directory: &Path) -> Result<Vec<fs::DirEntry>, Error> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    entries.map_err(Error::file("list", directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_the_repository_are_copied() {
        let id = FileId::of(b"x");
        let snapshot = Some(Item::Hashed((FileKind::Snapshot, id)));
        assert_eq!(Item::of(&format!("snapshots/{id}")), snapshot);
        assert_eq!(Item::of(&format!("pending/{id}")), snapshot);
        assert_eq!(Item::of("manifests/a@1"), Some(Item::Record("manifests/a@1".into())));

        for path in ["manifests/../../x", "manifests/..", "needs/", "/etc/x", "proofs", "aside/1"] {
            assert_eq!(Item::of(path), None, "{path}");
        }
    }
}
