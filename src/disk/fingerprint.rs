//! `DIR/place`: a fingerprint that reveals a copied data directory.
//!
//! The file contains its own inode number and birth time, which a copy cannot preserve. They change
//! when the directory is restored from a backup or moved to another filesystem, and it may then
//! lack votes and entries that its replica has acknowledged. A rename keeps them.
//!
//! A running replica recreates the file periodically. An older copy that is written over the
//! existing files in place therefore does not match either.

use crate::util::atomic_file::{self, EXTENSION, PRIVATE};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Returns whether the file's contents match its inode. Returns `false` if it is missing.
pub(super) fn is_valid(path: &Path) -> io::Result<bool> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(text == describe(&fs::metadata(path)?)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Durably replaces the fingerprint.
pub(super) fn write(path: &Path) -> io::Result<()> {
    // The old file still exists, so the new one gets a different inode.
    let fill = |file: &mut File| file.write_all(describe(&file.metadata()?).as_bytes());
    atomic_file::stage(path.with_extension(EXTENSION), PRIVATE, fill)?.commit(path)
}

/// Returns the fingerprint's text. If the filesystem records no birth time, only the inode number
/// is used.
fn describe(metadata: &Metadata) -> String {
    let birth_time = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let birth_time = birth_time.map_or_else(|| "-".to_owned(), |at| format!("{}", at.as_nanos()));
    format!("inode {}\nmade {birth_time}\n", metadata.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprint_survives_a_rename_but_not_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new, copy) =
            (dir.path().join("old"), dir.path().join("new"), dir.path().join("copy"));
        fs::create_dir(&old).unwrap();
        assert!(!is_valid(&old.join("place")).unwrap());
        write(&old.join("place")).unwrap();
        assert!(is_valid(&old.join("place")).unwrap());
        fs::rename(&old, &new).unwrap();
        assert!(is_valid(&new.join("place")).unwrap());
        fs::create_dir(&copy).unwrap();
        fs::copy(new.join("place"), copy.join("place")).unwrap();
        assert!(!is_valid(&copy.join("place")).unwrap());
        // A copy under the original name stays invalid until the fingerprint is rewritten.
        fs::remove_dir_all(&new).unwrap();
        fs::rename(&copy, &new).unwrap();
        assert!(!is_valid(&new.join("place")).unwrap());
        write(&new.join("place")).unwrap();
        assert!(is_valid(&new.join("place")).unwrap());
    }

    #[test]
    fn overwriting_with_an_older_copy_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("place"), dir.path().join("copy"));
        write(&path).unwrap();
        fs::copy(&path, &copy).unwrap();
        // Keep the old file open, so that its inode number is not reused.
        let old = fs::File::open(&path).unwrap();
        write(&path).unwrap();
        drop(old);
        assert!(is_valid(&path).unwrap());
        fs::write(&path, fs::read(&copy).unwrap()).unwrap();
        assert!(!is_valid(&path).unwrap());
    }

    #[test]
    fn a_malformed_fingerprint_is_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("place");
        for malformed in [&b""[..], b"inode 1\n", b"\xff\xfe"] {
            fs::write(&path, malformed).unwrap();
            assert!(!is_valid(&path).unwrap());
        }
    }
}
