//! The file that `keepfs tree save` writes.
//!
//! ```text
//! "keepfs save\n"  version:u32le  length:u16le  path  tree snapshot  sha256(all earlier bytes)
//! ```

use super::graft::{current_tree, explain};
use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::tree::{Ino, LEVEL, Refusal, Tree};
use crate::util::escape;
use crate::util::panics::contained;
use sha2::{Digest, Sha256};
use std::io::{self, ErrorKind, Read, Write};

const MAGIC: [u8; 12] = *b"keepfs save\n";
const VERSION: u32 = 1;

/// A copy of the tree at one zxid, without sessions.
pub(crate) struct SavedTree {
    /// The saved subtree. `tree` has no user's data outside it, except for the directories above.
    pub path: Vec<u8>,
    pub tree: Tree,
}

impl SavedTree {
    /// Copies the subtree at `path`, with every change that was committed before this call.
    pub fn take(cluster: &dyn Cluster, path: &[u8]) -> Result<SavedTree, Error> {
        let failed = |path: &[u8], failure| {
            let path = escape::message(String::from_utf8_lossy(path));
            Error::Other(format!("cannot save {path}: {}", explain(failure)))
        };
        let refused = |path: &[u8], refusal| failed(path, Failure::Refused(refusal));
        if cluster.squashes(0) {
            return Err(refused(path, Refusal::Squashed));
        }
        let tree = current_tree(cluster).map_err(|failure| failed(path, failure))?;
        if !tree.has_all_of(path) {
            let path = escape::message(String::from_utf8_lossy(path));
            let problem = "the token of this host lets it read only parts of it";
            return Err(Error::Other(format!("cannot save {path}: {problem}")));
        }

        let tree = match tree.at_path(path) {
            Some(Ino::ROOT) => tree.without_sessions(),
            _ => tree.extract(path).map_err(|error| refused(&error.path, error.refusal))?,
        };
        let canonical = tree.at_path(path).and_then(|ino| tree.path(ino));
        Ok(SavedTree { path: canonical.ok_or_else(|| refused(path, Refusal::NotFound))?, tree })
    }

    /// Returns whether the tree has a catalog, which only its cluster's key opens.
    pub fn has_backups(&self) -> bool {
        self.tree.sealed(Ino::BACKUP).is_some()
    }

    pub fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        let length = u16::try_from(self.path.len()).or(Err(ErrorKind::InvalidFilename))?;
        let mut hashed = Hashed { stream: to, hash: Sha256::new() };
        hashed.write_all(&[&MAGIC[..], &VERSION.to_le_bytes(), &length.to_le_bytes()].concat())?;
        hashed.write_all(&self.path)?;
        self.tree.write_snapshot(&mut hashed)?;
        hashed.stream.write_all(&hashed.hash.finalize())?;
        hashed.stream.flush()
    }

    /// Reads `from` to its end, and checks the checksums and the tree's invariants.
    pub fn read(from: &mut dyn Read) -> io::Result<SavedTree> {
        let mut hashed = Hashed { stream: from, hash: Sha256::new() };
        let mut magic = Vec::new();
        hashed.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic != MAGIC {
            return Err(io::Error::other("it was not written by `keepfs tree save`"));
        }

        // The tree is decoded before its checksum is known.
        let body = contained(|| SavedTree::read_body(hashed))
            .unwrap_or_else(|panic| Err(io::Error::new(ErrorKind::InvalidData, panic)));
        body.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other("it is damaged: its end is missing"),
            ErrorKind::InvalidData => io::Error::other(format!("it is damaged: {error}")),
            _ => error,
        })
    }

    fn read_body(mut hashed: Hashed<&mut dyn Read>) -> io::Result<SavedTree> {
        let damaged = |why: &str| io::Error::new(ErrorKind::InvalidData, why);
        let version = u32::from_le_bytes(read_array(&mut hashed)?);
        if version != VERSION {
            return Err(io::Error::other(format!(
                "it has format {version}, but this version of keepfs reads format {VERSION}"
            )));
        }
        let mut path = vec![0; u16::from_le_bytes(read_array(&mut hashed)?).into()];
        hashed.read_exact(&mut path)?;
        let tree = Tree::read_snapshot(&mut hashed, LEVEL)?;
        if read_array::<32>(hashed.stream)? != hashed.hash.finalize()[..] {
            return Err(damaged("checksum mismatch"));
        }
        if hashed.stream.read(&mut [0])? != 0 {
            return Err(damaged("data follows its end"));
        }
        tree.check().map_err(|why| damaged(&why))?;
        Ok(SavedTree { path, tree })
    }
}

fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// A reader or writer that hashes what passes through it.
struct Hashed<S> {
    stream: S,
    hash: Sha256,
}

impl<S: Read> Read for Hashed<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).inspect(|length| self.hash.update(&buffer[..*length]))
    }
}

impl<S: Write> Write for Hashed<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes).inspect(|length| self.hash.update(&bytes[..*length]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_missing_or_added_byte_is_detected() {
        let mut file = Vec::new();
        SavedTree { path: b"/lock".to_vec(), tree: Tree::new() }.write(&mut file).unwrap();
        assert!(file.starts_with(b"keepfs save\n\x01\0\0\0\x05\0/lockkeepfs tree\n"));
        assert_eq!(SavedTree::read(&mut &file[..]).unwrap().path, b"/lock");
        for offset in 0..file.len() {
            assert!(SavedTree::read(&mut &file[..offset]).is_err(), "cut at {offset}");
            let mut changed = file.clone();
            changed[offset] ^= 2;
            assert!(SavedTree::read(&mut &changed[..]).is_err(), "changed at {offset}");
        }
        file.push(0);
        assert!(SavedTree::read(&mut &file[..]).is_err());
    }
}
