//! Names an inode in the log, and in the status, which every user may read.

use crate::tree::{FuturePlace, Ino, Tree};

/// Returns the path of an inode, or its number if it has none.
pub(crate) fn full_path(tree: &Tree, ino: Ino) -> String {
    tree.path(ino).map_or_else(|| number(ino), |path| String::from_utf8_lossy(&path).into_owned())
}

/// Like [`full_path`], but returns the number unless every user may list the directories above.
pub(crate) fn public_path(tree: &Tree, ino: Ino) -> String {
    if tree.above(ino).all(|it| is_open(tree, it)) { full_path(tree, ino) } else { number(ino) }
}

/// Returns the name of a file if every user may list the directories above it.
pub(crate) fn public_name(tree: &Tree, ino: Ino) -> Option<String> {
    let (_, name) = tree.place(ino).filter(|_| tree.above(ino).all(|it| is_open(tree, it)))?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// The path of a file for the log, and for the status.
pub(crate) struct Paths {
    pub full: String,
    pub public: String,
}

impl Paths {
    /// `place` is where a file without a name was to appear.
    pub fn of(tree: &Tree, ino: Ino, place: Option<&FuturePlace>) -> Paths {
        let Some(FuturePlace { parent, name }) = place else {
            return Paths { full: full_path(tree, ino), public: public_path(tree, ino) };
        };

        let directory = full_path(tree, *parent);
        let full = format!("{}/{}", directory.trim_end_matches('/'), String::from_utf8_lossy(name));
        let is_public = tree.above(*parent).chain([*parent]).all(|it| is_open(tree, it));
        Paths { public: if is_public { full.clone() } else { number(ino) }, full }
    }
}

fn is_open(tree: &Tree, directory: Ino) -> bool {
    tree.attributes(directory).is_some_and(|it| it.mode & 0o055 == 0o055)
}

fn number(ino: Ino) -> String {
    format!("inode {}", ino.0)
}
