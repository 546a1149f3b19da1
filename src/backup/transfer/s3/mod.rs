//! The bucket: a passive store of objects for the off-site copy, on S3 or in a directory.
//!
//! Object names mirror the paths below `DATA/backup`: `repository/ID/` is a repository that stock
//! restic can open, and `node/NAME` contains the id of that node's repository.

mod clients;
mod credentials_file;
mod directory;
mod location;
mod mount_check;
mod object_lock;
mod requests;
mod settings;
mod transport;
mod xml;

pub(crate) use directory::is_directory_bucket;
pub(crate) use object_lock::{DefaultRetention, Retention};
pub(crate) use requests::S3Bucket;

use crate::backup::file_id::{FileId, FileKind};
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use bytes::Bytes;
use directory::DirectoryBucket;
use std::collections::BTreeMap;
use std::path::Path;

/// An upper bound on the size of any repository file.
const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// An object's size, and its ETag or mtime. It changes when the object does.
pub type Tag = String;

/// The result of reading an object.
pub(crate) enum Fetched {
    Content(Bytes, Tag),
    /// The object is in an archive storage class, and cannot be read until it is restored.
    Archived,
}

/// A blocking client for one bucket and prefix.
pub struct Bucket {
    place: Place,
}

enum Place {
    S3(Box<S3Bucket>),
    Directory(DirectoryBucket),
}

impl Bucket {
    /// Creates a client without sending a request.
    ///
    /// `url` is `https://HOST/BUCKET[/PREFIX]`, or the absolute path of a directory. `credentials`
    /// is a file with lines such as `AWS_ACCESS_KEY_ID=...`, which take precedence over the
    /// environment. The file is read again before each request.
    ///
    /// # Errors
    /// Fails if the URL or the file is invalid, or if other users can read the file.
    pub fn new(url: &str, credentials: Option<&Path>) -> Result<Bucket, Error> {
        let place = match directory_in(url) {
            Some(path) => Place::Directory(DirectoryBucket::new(path)?),
            None => Place::S3(Box::new(S3Bucket::new(url, credentials)?)),
        };
        Ok(Bucket { place })
    }

    /// Tells a directory where the replica keeps its own backups, which is `DATA/backup`.
    pub(crate) fn attach(&self, own: &Path) {
        if let Place::Directory(directory) = &self.place {
            directory.attach(own);
        }
    }

    pub(crate) fn s3(&self) -> Option<&S3Bucket> {
        if let Place::S3(bucket) = &self.place { Some(bucket) } else { None }
    }

    /// Returns the bucket's URL or path, which contains no secret.
    pub fn url(&self) -> &str {
        match &self.place {
            Place::S3(it) => it.url(),
            Place::Directory(it) => &it.path,
        }
    }

    /// Lists a repository's objects by their names in it, including those under legacy keys.
    pub fn list(&self, repository: FileId) -> Result<BTreeMap<String, Tag>, Error> {
        self.list_with_legacy(&object(repository, ""))
    }

    /// Lists the objects of all repositories, as `ID/PATH` with their sizes.
    pub(crate) fn list_all(&self) -> Result<Vec<(String, u64)>, Error> {
        let all = self.list_with_legacy("repository/")?.into_iter();
        Ok(all.map(|(name, tag)| (name, size_in(&tag))).collect())
    }

    fn list_with_legacy(&self, below: &str) -> Result<BTreeMap<String, Tag>, Error> {
        match &self.place {
            Place::S3(it) => it.list_with_legacy(below),
            Place::Directory(it) => it.list(below),
        }
    }

    /// Lists the objects that restic finds at the repository's URL.
    pub(crate) fn list_current(&self, repository: FileId) -> Result<BTreeMap<String, Tag>, Error> {
        let below = &object(repository, "");
        match &self.place {
            Place::S3(it) => it.list_current(below),
            Place::Directory(it) => it.list(below),
        }
    }

    /// Reads an object. The content is empty if it is larger than any file of a repository.
    pub fn get(&self, name: &str) -> Result<(Bytes, Tag), Error> {
        match &self.place {
            Place::S3(it) => it.get(name),
            Place::Directory(it) => it.get(name),
        }
    }

    /// Reads the object that restic finds at this name.
    pub(crate) fn get_current(&self, name: &str) -> Result<Fetched, Error> {
        match &self.place {
            Place::S3(it) => it.get_current(name),
            Place::Directory(it) => it.get(name).map(|(bytes, tag)| Fetched::Content(bytes, tag)),
        }
    }

    pub(crate) fn has(&self, name: &str) -> Result<bool, Error> {
        match &self.place {
            Place::S3(it) => it.has(name),
            Place::Directory(it) => it.has(name),
        }
    }

    /// Uploads an object. The timeout depends on its size.
    pub fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        match &self.place {
            Place::S3(it) => it.put(name, content),
            Place::Directory(it) => it.put(name, content),
        }
    }

    /// Returns how many more bytes it takes, if it has a known limit.
    pub(crate) fn room(&self) -> Option<u64> {
        if let Place::Directory(directory) = &self.place { directory.room().ok() } else { None }
    }

    /// Deletes an object.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        match &self.place {
            Place::S3(it) => it.remove(name),
            Place::Directory(it) => it.remove(name),
        }
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.url())
    }
}

/// Returns the object name for the file at path `name` in a repository.
pub fn object(repository: FileId, name: &str) -> String {
    format!("repository/{repository}/{name}")
}

/// Parses a path in a repository. Returns `None` unless it names a pack, index or snapshot file.
pub fn file_named(name: &str) -> Option<FileKey> {
    let id = name.rsplit('/').next()?.parse().ok()?;
    FileKind::ALL.into_iter().find(|kind| kind.path(id) == name).map(|kind| (kind, id))
}

/// Returns the path if `url` names a directory.
pub(crate) fn directory_in(url: &str) -> Option<&str> {
    Some(url.strip_prefix("file://").unwrap_or(url)).filter(|path| path.starts_with('/'))
}

/// Returns the size of the object with this tag.
pub(crate) fn size_in(tag: &str) -> u64 {
    tag.split(':').next().and_then(|size| size.parse().ok()).expect("a tag starts with the size")
}
