//! What a cluster that replaces a lost one must know: where its zxids start, where its backups came
//! from, and whether the lost tree is still to be restored.

use super::inode::Body;
use super::inode::content::Content;
use super::txn::Txn;
use super::{Ino, SessionId, Stamp, Tree, Zxid};
use bincode::{Decode, Encode};

/// The directory in the root that has the records of watchers.
pub(super) const WATCHERS_NAME: &str = ".watchers";

/// The backup node of the tree. It is hidden from `ls` and from patterns such as `/backup/node/*`.
pub(crate) const TREE_NODE: &str = ".keepfs-tree";
/// The file in `/backup` that exists from a rebuild of the catalog until the lost tree is restored
/// as a whole. It names that tree's snapshot.
pub(crate) const LOST_TREE: &str = ".lost-tree";
/// The lost cluster's `.history` of a node, until the node's scheduler adopts it. That scheduler
/// would overwrite `.history` itself.
pub(crate) const LOST_HISTORY: &str = ".lost-history";
/// The file in `/backup` of an imported cluster that has ZooKeeper's last zxid and keepfs's first.
const IMPORT_GAP: &str = ".imported-zxids";
/// How far zxids go on after those of an old cluster if the clock is of no use.
const ZXID_GAP: Zxid = 1 << 32;

/// Asks the replicas to continue the log at index `to`, unless it is there already. They carry that
/// out before the entry reaches the tree, to which it does nothing.
#[derive(Encode, Decode)]
pub(crate) struct SkipZxids {
    pub to: Zxid,
}

/// Where a cluster's backups came from. That decides whether it may write to their bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupOrigin {
    /// The cluster made them.
    Own,
    /// Some are copies of another cluster's, which may still run.
    Copied,
    /// They are copies for a rehearsal. Nothing is written to the bucket, or starts by itself.
    Rehearsal,
    /// An operator made this cluster the successor of their writer, at this time.
    TakenOver(Stamp),
}

impl BackupOrigin {
    /// The file in `/backup` that has the origin, unless that is [`BackupOrigin::Own`].
    pub const FILE: &str = ".origin";

    pub fn to_text(self) -> String {
        match self {
            BackupOrigin::Own => "own\n".into(),
            BackupOrigin::Copied => "copied\n".into(),
            BackupOrigin::Rehearsal => "rehearsal\n".into(),
            BackupOrigin::TakenOver(at) => format!("taken over {at}\n"),
        }
    }

    /// Reads what [`BackupOrigin::to_text`] wrote. Any other text grants nothing.
    fn parse(text: &str) -> BackupOrigin {
        let taken_over = text.strip_prefix("taken over ").and_then(|at| at.parse().ok());
        match text {
            "own" => BackupOrigin::Own,
            "rehearsal" => BackupOrigin::Rehearsal,
            _ => taken_over.map_or(BackupOrigin::Copied, BackupOrigin::TakenOver),
        }
    }
}

/// Returns a zxid above all that a cluster can have used by the time `now`.
///
/// It is the time in microseconds. No cluster commits a million entries per second, so none ever
/// catches up with it, however old the backup and however often it was recovered.
pub(crate) fn zxid_at(now: Stamp) -> Zxid {
    now / 1000
}

impl Tree {
    /// Returns the zxid from which a successor of this tree's cluster continues at the time `now`.
    /// The cluster may have gone on, and fencing tokens must exceed those that it handed out.
    pub(crate) fn successor_zxid(&self, now: Stamp) -> Zxid {
        if now >= self.stamp && zxid_at(now) > self.zxid {
            return zxid_at(now);
        }
        self.zxid.max(zxid_at(self.stamp)).saturating_add(ZXID_GAP)
    }

    pub(crate) fn backup_origin(&self) -> BackupOrigin {
        let text = self.backup_text(BackupOrigin::FILE);
        text.map_or(BackupOrigin::Own, |text| BackupOrigin::parse(&text))
    }

    pub(crate) fn is_rehearsal(&self) -> bool {
        self.backup_origin() == BackupOrigin::Rehearsal
    }

    /// Returns the content of [`LOST_TREE`], or `None` if no lost tree awaits its restore.
    pub(crate) fn lost_tree(&self) -> Option<String> {
        self.backup_text(LOST_TREE)
    }

    /// Records that this tree, from which a new cluster will start, has ZooKeeper's changes up to
    /// the zxid `last`.
    pub(crate) fn set_import_gap(&mut self, last: Zxid) {
        self.seed_txn().set_import_gap(last);
    }

    /// Returns whether `seen` is a change that ZooKeeper made after those that were imported.
    pub(crate) fn is_lost_by_import(&self, seen: Zxid) -> bool {
        let gap = self.backup_text(IMPORT_GAP).and_then(|text| {
            let (last, first) = text.split_once(' ')?;
            Some((last.parse::<Zxid>().ok()?, first.parse::<Zxid>().ok()?))
        });

        // After an election, ZooKeeper reports a zxid with the counter 0, which is no change.
        seen as u32 != 0 && gap.is_some_and(|(last, first)| last < seen && seen < first)
    }

    pub(super) fn backup_text(&self, name: &str) -> Option<String> {
        let file = self.attributes(self.lookup(Ino::BACKUP, name.as_bytes()).ok()?)?;
        let text = self.read(file.ino, 0, file.size as usize).ok()?;
        Some(String::from_utf8_lossy(&text).trim().to_owned())
    }

    /// Records the origin without a log entry, in a tree from which a new cluster will start.
    pub(crate) fn set_backup_origin(&mut self, origin: BackupOrigin) {
        self.seed_txn().set_backup_text(BackupOrigin::FILE, &origin.to_text());
    }

    pub(super) fn seed_txn(&mut self) -> Txn<'_> {
        Txn::new(self, SessionId::NONE)
    }

    /// Returns whether the tree has anything besides what a new cluster has, the catalog, and the
    /// records of watchers.
    pub(crate) fn has_user_entries(&self) -> bool {
        let records = self.lookup(Ino::ROOT, WATCHERS_NAME.as_bytes()).ok();
        let mut directories = vec![Ino::ROOT];
        while let Some(directory) = directories.pop() {
            for (name, entry) in self.saved_entries(directory) {
                let is_tree_node =
                    directory == Ino::BACKUP_NODE && name.starts_with(TREE_NODE.as_bytes());
                let is_record = Some(directory) == records && self.ends_with_session(entry.ino);
                if is_tree_node
                    || is_record
                    || self.is_znode_root(directory) && name == b"zookeeper"
                {
                    continue;
                }

                let is_built_in = entry.ino < Ino::FIRST_FREE
                    || self.is_znode_root(entry.ino)
                    || Some(entry.ino) == records && entry.is_directory();
                if !is_built_in && directory != Ino::BACKUP_NODE {
                    return true;
                }
                directories.push(entry.ino);
            }
        }
        false
    }

    /// Returns whether the tree is that of a new cluster, without any entry or node of its users.
    pub(crate) fn is_unused(&self) -> bool {
        let nodes = self.saved_entries(Ino::BACKUP_NODE);
        nodes.iter().all(|(name, _)| name.starts_with(TREE_NODE.as_bytes()))
            && !self.has_user_entries()
    }
}

impl Txn<'_> {
    /// Records that the tree has ZooKeeper's changes up to the zxid `last`, and goes on without it.
    pub fn set_import_gap(&mut self, last: Zxid) {
        self.set_backup_text(IMPORT_GAP, &format!("{last} {}\n", self.zxid()));
    }

    pub(super) fn set_backup_text(&mut self, name: &str, text: &str) {
        let name = name.as_bytes();
        let mut content = Content::empty();
        content.write(0, text.as_bytes());

        if let Ok((cookie, _)) = self.entry(Ino::BACKUP, name) {
            self.force_remove(Ino::BACKUP, cookie);
        }
        self.add_system_inode(Ino::BACKUP, name, Body::File(content), 0o644);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Stamp = 1_000_000_000;
    const TODAY: Stamp = 1_800_000_000 * SECOND;

    fn at(zxid: Zxid, stamp: Stamp) -> Tree {
        Tree { zxid, stamp, ..Tree::new() }
    }

    #[test]
    fn each_recovery_starts_above_all_earlier_ones() {
        let saved = at(5000, TODAY);
        let first = saved.successor_zxid(TODAY + SECOND);
        let saved_again = at(first + 50_000, TODAY + 2 * SECOND);
        let second = saved_again.successor_zxid(TODAY + 3 * SECOND);
        let from_first_backup = saved.successor_zxid(TODAY + 4 * SECOND);

        assert!(first > 5000 + ZXID_GAP && second > first + 100_000);
        assert!(from_first_backup > second + 100_000);
        assert!(from_first_backup < 1 << 53, "readers of JSON represent it exactly");
    }

    #[test]
    fn a_clock_that_is_behind_does_not_lower_the_zxid() {
        assert_eq!(at(5000, TODAY).successor_zxid(SECOND), zxid_at(TODAY) + ZXID_GAP);
        assert_eq!(at(1 << 55, TODAY).successor_zxid(TODAY + SECOND), (1 << 55) + ZXID_GAP);
    }

    #[test]
    fn a_skip_keeps_its_encoding_and_needs_level_4() {
        let command = SkipZxids { to: 1 << 50 }.to_command();
        let bytes = bincode::encode_to_vec(&command, bincode::config::standard()).unwrap();
        assert_eq!(hex::encode(&bytes[..17]), "0d0004736b697009fd0000000000000400");
        assert_eq!(command.level(), 4);
    }

    #[test]
    fn the_origin_is_stored_and_is_no_entry_of_a_user() {
        use BackupOrigin::*;
        let mut tree = Tree::new();
        assert_eq!(tree.backup_origin(), Own);

        for origin in [Rehearsal, TakenOver(TODAY), Copied, Own] {
            tree.set_backup_origin(origin);
            assert_eq!((tree.backup_origin(), tree.check()), (origin, Ok(())));
            assert!(tree.is_unused());
        }
        assert_eq!(BackupOrigin::parse("taken over yesterday"), Copied);
    }
}
