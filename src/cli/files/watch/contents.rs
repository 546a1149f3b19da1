//! `keepfs watch --if-changed`: remembers the contents that were last reported.

use super::snapshot::ChangeKind;
use crate::cli::access::watch::WatchSource;
use crate::node::CLAIMED;
use crate::util::temporary_names::{is_of_editor, is_probe_of_vim, may_be_random};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// Within this time, a tool that saves has renamed its temporary file, or replaced a removed one.
pub(super) const SAVE_TIME: Duration = Duration::from_secs(1);

/// By path below the watched one.
#[derive(Default)]
pub(super) struct Reported(BTreeMap<PathBuf, Contents>);

#[derive(Clone, Copy, PartialEq)]
enum Contents {
    Directory,
    Hashed(u128),
}

impl Reported {
    /// Notes the entry `part`, which is `at` this path. Returns whether it differs from before.
    pub fn update(&mut self, part: &Path, at: &Path, source: &dyn WatchSource) -> bool {
        if is_ignored(part) {
            return false;
        }

        match read(at, source) {
            Some(contents) => self.0.insert(part.to_owned(), contents) != Some(contents),
            None => {
                self.0.remove(part);
                true
            }
        }
    }
}

pub(super) fn is_ignored(part: &Path) -> bool {
    is_of_editor(name_of(part))
}

/// Returns whether a change may be a step of a save, which the next step takes back.
pub(super) fn may_be_transient(part: &Path, change: ChangeKind) -> bool {
    let name = name_of(part);
    match change {
        ChangeKind::Removed => true,
        ChangeKind::Created => may_be_random(name) || is_probe_of_vim(name),
        ChangeKind::Changed | ChangeKind::Present => false,
    }
}

fn name_of(part: &Path) -> &[u8] {
    part.file_name().unwrap_or_default().as_encoded_bytes()
}

/// Returns `None` if the contents are unknown. Reading a job in a queue would claim it.
fn read(at: &Path, source: &dyn WatchSource) -> Option<Contents> {
    if source.stat(at).ok().filter(|_| at.is_absolute())?.is_directory {
        return Some(Contents::Directory);
    }

    source.stat(&at.with_file_name(CLAIMED)).err()?;
    Some(Contents::Hashed(xxh3_128(&source.read(at).ok()?)))
}
