//! `config` and `keys/`: what no peer has to give, for the tree has it.

use super::{DIRECTORIES, Store};
use crate::backup::aside::make_directory;
use crate::backup::credentials::Credentials;
use crate::backup::files::FileId;
use crate::error::Error;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};

impl Store {
    /// Makes the directories that are not there, and the repository's `config` and key files, which
    /// are the same on every replica, unless they are here and right. Removes none.
    pub fn lay_out(&self, credentials: &Credentials) -> Result<(), Error> {
        DIRECTORIES.iter().try_for_each(|name| make_directory(&self.root.join(name)))?;
        let keys = credentials.key_files();
        let keys = keys.map(|(id, content)| (self.root.join("keys").join(id.to_string()), content));
        for (path, content) in keys.chain([(self.root.join("config"), &*credentials.config)]) {
            if !fs::read(&path).is_ok_and(|there| *there == *content) {
                self.aside.put(&path, None, &mut |file| file.write_all(content))?;
            }
        }
        Ok(())
    }

    /// The key files that are here.
    pub fn keys(&self) -> Result<BTreeSet<FileId>, Error> {
        self.ids_in("keys")
    }

    /// Nobody shall open the repository by this key file any more.
    pub fn remove_key(&self, id: FileId) -> Result<(), Error> {
        let path = self.root.join("keys").join(id.to_string());
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Error::file("remove", &path)(error))
            }
            _ => Ok(()),
        }
    }
}
