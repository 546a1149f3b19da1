//! The rule for a replica's key file: its key changes only by a rotation.
//!
//! A file that was overwritten may have been the only copy of the key that opens the backups. The
//! daemon therefore saves the key in use in its data directory, and starts with that copy until
//! the file is right again.

use crate::error::Error;
use crate::peers::identity::Keyring;
use std::path::Path;

/// The name of that copy in the data directory.
pub(crate) const SAVED_KEY_FILE: &str = "key-in-use";

/// Returns the keyring of the replica with the key file `path` and the data directory `data`.
pub(crate) fn read(path: &Path, data: &Path) -> Result<Keyring, Error> {
    let given = Keyring::read(path);
    let saved = data.join(SAVED_KEY_FILE);
    if !saved.exists() {
        return given;
    }

    match (given, Keyring::read(&saved)) {
        (Ok(given), Ok(saved)) if given.continues(&saved) => Ok(given),
        (_, Ok(saved)) => Ok(saved),
        (given, Err(error)) => {
            log::warn!("ignoring the saved key: {error}");
            given
        }
    }
}
