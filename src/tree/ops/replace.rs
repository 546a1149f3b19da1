//! Compare-and-set for the content of a file.

use crate::tree::txn::Txn;
use crate::tree::{Command, Ino, Refusal, Reply, Tree, Write, WritePosition, Zxid};
use bincode::{Decode, Encode};

/// Identifies one content of one file. Inode numbers are never reused, so neither is a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Revision {
    pub ino: Ino,
    pub mzxid: Zxid,
}

/// Replaces a file's content, if `path` still leads to `seen`. The order of the fields is part of
/// the disk format.
#[derive(Encode, Decode)]
pub(crate) struct Replace {
    pub path: Vec<u8>,
    pub seen: Revision,
    pub data: Box<[u8]>,
}

impl Tree {
    pub(crate) fn revision(&self, ino: Ino) -> Option<Revision> {
        Some(Revision { ino, mzxid: self.inodes.get(ino)?.mzxid })
    }
}

impl Txn<'_> {
    /// Runs a [`Replace`] as a write, with all of a write's checks.
    ///
    /// # Errors
    /// `Stale` if the comparison fails. `Fenced` under any fence: if the session holds its lock, it
    /// does so for another process.
    pub fn execute_replace(&mut self, replace: Replace) -> Result<Reply, Refusal> {
        let Replace { path, seen, data } = replace;
        self.check_may_read_path(&path)?;
        if self.tree.at_path(&path).and_then(|ino| self.tree.revision(ino)) != Some(seen) {
            return Err(Refusal::Stale);
        }
        if self.tree.is_fenced(seen.ino) {
            return Err(Refusal::Fenced);
        }
        let place = WritePosition::Replace(0);
        self.execute(&Command::Write(Write { ino: seen.ino, place, data, clear_set_id: false }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::NewNode;
    use crate::tree::znodes::tests::fixture::Fixture;

    #[test]
    fn any_change_between_reading_and_applying_is_a_conflict() {
        type Change = fn(&mut Fixture) -> Result<Reply, Refusal>;
        let cases: [(Change, Result<(), Refusal>); 6] = [
            (|it| it.write("/d/other", "x"), Ok(())),
            (|it| it.chmod("/d/file", 0o600), Ok(())),
            (|it| it.write("/d/file", "x"), Err(Refusal::Stale)),
            (|it| it.rename("/d/other", "/d/file"), Err(Refusal::Stale)),
            (|it| it.rename("/d", "/moved"), Err(Refusal::Stale)),
            (
                |it| it.remove("/d/file").and(it.make("/d/file", NewNode::File, 0)),
                Err(Refusal::Stale),
            ),
        ];
        for (index, (change, expected)) in cases.into_iter().enumerate() {
            let mut it = Fixture::new();
            it.make("/d", NewNode::Directory, 0o755).unwrap();
            it.make("/d/file", NewNode::File, 0o644).unwrap();
            it.make("/d/other", NewNode::File, 0o644).unwrap();
            let seen = it.tree.revision(it.ino("/d/file").unwrap()).unwrap();
            let replace = Replace { path: b"/d/file".into(), seen, data: b"new"[..].into() };
            change(&mut it).unwrap();
            assert_eq!(it.apply(it.mount, replace.to_command()).map(drop), expected, "{index}");
            assert_eq!(it.tree.read(seen.ino, 0, 9) == Ok(b"new".into()), expected.is_ok());
        }
    }
}
