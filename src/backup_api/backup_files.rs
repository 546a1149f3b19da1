//! Recognizes the files under `/backup` to which a front end cannot simply write.

use super::streams::ORDERS;
use crate::tree::{Ino, Tree};

pub(crate) enum BackupFileKind {
    /// `/backup/node/NODE/FILE`, where FILE is one of [`ORDERS`].
    Control { node: String, file: &'static str },
    /// `/backup/strategy/NAME` or `/backup/node/NODE/strategy`.
    Strategy { path: String },
}

impl BackupFileKind {
    /// Returns the kind of the entry `name` in `directory`, or `None` for an ordinary file.
    pub fn at(tree: &Tree, directory: Ino, name: &[u8]) -> Option<BackupFileKind> {
        let is_shared = directory == Ino::BACKUP_STRATEGY;
        if !is_shared && tree.parent(directory) != Some(Ino::BACKUP_NODE) {
            return None;
        }
        let parent = String::from_utf8(tree.path(directory)?).ok()?;
        match str::from_utf8(name).ok()? {
            // Temporary and backup files of editors.
            name if name.starts_with('.') || name.ends_with('~') => None,
            name if is_shared || name == "strategy" => {
                Some(BackupFileKind::Strategy { path: format!("{parent}/{name}") })
            }
            name => {
                let file = ORDERS.into_iter().find(|file| *file == name)?;
                Some(BackupFileKind::Control { node: parent.rsplit_once('/')?.1.to_owned(), file })
            }
        }
    }
}
