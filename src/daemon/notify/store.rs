//! Keeps what a desk has sent, for the next process or the next sender.

use super::rule::Entry;
use crate::backup::run::status::files::BackupDir;
use crate::error::Error;
use crate::tree::Ino;
use crate::util::atomic_file;
use std::path::PathBuf;

pub(super) enum Store {
    /// A file in `/backup`.
    Tree(BackupDir, &'static str),
    Disk(PathBuf),
}

impl Store {
    /// Fails only if the cluster does not answer. A missing or damaged file repeats messages.
    pub fn load(&self) -> Result<Vec<Entry>, Error> {
        let text = match self {
            Store::Tree(files, name) => {
                files.catch_up()?;
                files.read(Ino::BACKUP, name)
            }
            Store::Disk(path) => std::fs::read(path).ok(),
        };

        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default())
    }

    /// Writes a file that only root can read, because a key can quote a private node's command.
    pub fn save(&self, entries: &[&Entry]) -> Result<(), Error> {
        let text = serde_json::to_vec(entries).expect("entries are plain data");

        match self {
            Store::Tree(files, name) => {
                files.put_with_mode(Ino::BACKUP, name, &text, atomic_file::PRIVATE)
            }
            Store::Disk(path) => {
                atomic_file::replace(path, &text).map_err(Error::file("write", path))
            }
        }
    }
}
