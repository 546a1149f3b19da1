//! What indexes say of packs, as far as this replica has seen that it is so: it wrote the pack, or
//! read all that is said to be in it. A pack never changes, so that holds for good.
//!
//! `REPOSITORY/checked` has a line `PACK CLAIM` for each, CLAIM a hash of what is said. It is not
//! synced: a line that is lost costs one more reading.

use super::Store;
use crate::backup::files::{FileId, FileKind};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

const FILE: &str = "checked";

/// The claims, once somebody has asked for one.
pub type Checked = Mutex<Option<BTreeSet<FileId>>>;

impl Store {
    /// Whether this was found to be so.
    pub fn is_checked(&self, claim: FileId) -> bool {
        self.claims().contains(&claim)
    }

    /// This is so of a pack. What cannot be noted is known until the end of this process.
    pub fn has_checked(&self, pack: FileId, claim: FileId) {
        let mut claims = self.claims();
        if !claims.insert(claim) {
            return;
        }
        let (path, line) = (self.root.join(FILE), format!("{pack} {claim}\n"));
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            log::debug!("backup: cannot write {}: {error}", path.display());
        }
    }

    fn claims(&self) -> MappedMutexGuard<'_, BTreeSet<FileId>> {
        MutexGuard::map(self.checked.lock(), |it| it.get_or_insert_with(|| self.read_claims()))
    }

    /// Those of packs that have gone are dropped, from the file too if they are most of it.
    fn read_claims(&self) -> BTreeSet<FileId> {
        let path = self.root.join(FILE);
        let text = fs::read(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let parsed = |line: &str| -> Option<(FileId, FileId)> {
            let (pack, claim) = line.split_once(' ')?;
            Some((pack.parse().ok()?, claim.parse().ok()?))
        };
        let mut lines: Vec<_> = text.lines().filter_map(parsed).collect();
        lines.retain(|(pack, _)| self.ledger.knows(&(FileKind::Pack, *pack)));
        if text.lines().count() > 2 * lines.len() {
            let text =
                String::from_iter(lines.iter().map(|(pack, claim)| format!("{pack} {claim}\n")));
            if let Err(error) = self.aside.put(&path, None, &mut |it| it.write_all(text.as_bytes()))
            {
                log::debug!("backup: {error}");
            }
        }
        lines.into_iter().map(|(_, claim)| claim).collect()
    }
}
