//! Finds the changes of a path while a past tree is reverted.

use super::access::Viewer;
use super::{Rewinder, store};
use crate::cluster::Cluster;
use crate::tree::history::{Effect, Operation, Past, Record, depth_below};
use crate::tree::{Ino, Tree, watchers};
use std::io;
use std::time::Duration;

/// The largest file whose versions are compared.
const DIFF_BYTES_MAX: usize = 1 << 20;
/// After this time, the search for the shortest diff settles for a longer one.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The paths to look at, and for whom.
pub(crate) struct Scope<'a> {
    pub viewer: &'a Viewer<'a>,
    pub now: &'a Tree,
    pub path: &'a [u8],
    /// How many levels below `path` are included.
    pub depth: usize,
    pub wants_diff: bool,
}

/// One entry's change of one path.
pub(crate) struct Change {
    pub path: Vec<u8>,
    pub operation: Operation,
    /// See [`Effect::continues`].
    pub continues: bool,
    /// See [`Effect::starts_save`].
    pub starts_save: bool,
    /// The file after the change, or else the one before it.
    pub ino: Ino,
    pub is_directory: bool,
    /// Where a file that moved in or replaced another came from, if the viewer may know.
    pub origin: Option<Vec<u8>>,
    /// Whether the viewer may read the file both before and after.
    pub is_visible: bool,
    /// Whether undo ignores the file, because it ends with a session or keepfs maintains it.
    pub is_transient: bool,
    pub is_erased: bool,
    pub diff: Option<String>,
}

impl Change {
    /// Returns the origin that a listing shows. That of a replacement is mostly a temporary file.
    pub fn moved_from(&self) -> Option<&[u8]> {
        self.origin.as_deref().filter(|_| self.operation == Operation::MoveIn)
    }

    /// Returns whether a listing includes the change.
    pub(super) fn is_shown(&self) -> bool {
        self.is_visible && !self.is_erased
    }
}

/// A file before or after a change.
struct Side {
    ino: Ino,
    path: Vec<u8>,
    is_directory: bool,
    is_visible: bool,
    is_transient: bool,
    text: Option<String>,
}

impl Scope<'_> {
    /// Returns a reader of the records that concern this scope.
    pub fn rewinder<'c>(&self, cluster: &'c dyn Cluster) -> io::Result<Rewinder<'c>> {
        let rewinder = Rewinder::new(store(cluster)?, self.now.clone());
        Ok(rewinder.focus(self.viewer.root, self.path, self.depth))
    }

    /// Reverts a record and returns its changes in this scope, sorted by path.
    pub fn revert(&self, past: &mut Past, record: &Record) -> Vec<Change> {
        let effects = record.effects(&past.tree);
        let after = Vec::from_iter(effects.iter().map(|it| self.side(past, it, it.new?)));
        past.revert(record);
        let changes = effects.iter().zip(after).filter_map(|(effect, after)| {
            let before = effect.old.and_then(|old| self.side(past, effect, old));
            let sides = || before.iter().chain(&after);
            let has_moved = matches!(effect.operation, Operation::MoveIn | Operation::Replace);
            let moved = after.as_ref().filter(|after| has_moved && effect.new == Some(after.ino));
            Some(Change {
                path: sides().next()?.path.clone(),
                operation: match (effect.operation, &before, &after) {
                    // A directory above was replaced, and only one of the two has the path.
                    (Operation::Replace, None, _) => Operation::Create,
                    (Operation::Replace, _, None) => Operation::Remove,
                    (operation, ..) => operation,
                },
                continues: effect.continues,
                starts_save: effect.starts_save,
                ino: sides().last()?.ino,
                is_directory: sides().any(|side| side.is_directory),
                origin: moved.and_then(|_| self.origin(past, &effects, effect.new?)),
                is_visible: sides().all(|side| side.is_visible),
                is_transient: sides().all(|side| side.is_transient),
                is_erased: sides().any(|side| past.erased.contains(&side.ino)),
                diff: diff(before.as_ref(), after.as_ref(), record),
            })
        });
        let mut changes = Vec::from_iter(changes);
        changes.sort_by(|one, other| one.path.cmp(&other.path));
        changes.dedup_by(|one, other| one.path == other.path);
        changes
    }

    fn side(&self, past: &Past, effect: &Effect, mut ino: Ino) -> Option<Side> {
        let tree = &past.tree;
        let mut path = self.viewer.path(tree, effect.parent, &effect.name)?;
        if depth_below(&path, self.path).is_none_or(|depth| depth > self.depth) {
            // When a directory above comes or goes, so does the path.
            depth_below(self.path, &path).filter(|_| effect.old != effect.new)?;
            ino = tree.at_path(&self.viewer.tree_path(tree, self.path)?)?;
            path = self.path.to_vec();
        }
        let may_read = |ino| self.viewer.may(Viewer::READ, ino, past, self.now);
        // Names below the path are revealed only to those who may list them.
        let listed = std::iter::once(effect.parent).chain(tree.above(effect.parent));
        let is_visible = may_read(ino) && listed.take(depth_below(&path, self.path)?).all(may_read);
        // The first watcher makes that directory, and not a user.
        let has_records =
            watchers::directory(self.now) == Some(ino) && self.now.terms(ino).is_some();
        let is_transient = has_records
            || (std::iter::once(ino).chain(tree.above(ino)))
                .any(|ino| tree.ends_with_session(ino) || tree.is_generated(ino));
        let text = self.wants_diff.then(|| file_text(tree, ino)).flatten();
        let is_directory = tree.parent(ino).is_some();
        Some(Side { ino, path, is_directory, is_visible, is_transient, text })
    }

    fn origin(&self, before: &Past, effects: &[Effect], ino: Ino) -> Option<Vec<u8>> {
        let left = effects.iter().find(|effect| effect.old == Some(ino))?;
        let path = self.viewer.path(&before.tree, left.parent, &left.name);
        path.filter(|_| self.viewer.may(Viewer::READ, left.parent, before, self.now))
    }
}

/// Returns the content of a text file of at most [`DIFF_BYTES_MAX`].
pub(crate) fn file_text(tree: &Tree, ino: Ino) -> Option<String> {
    let bytes = tree.read(ino, 0, DIFF_BYTES_MAX + 1).ok()?;
    String::from_utf8(bytes)
        .ok()
        .filter(|text| text.len() <= DIFF_BYTES_MAX && !text.contains('\0'))
}

/// Returns a unified diff, unless the sides are equal or one is not text. A missing side is empty.
fn diff(before: Option<&Side>, after: Option<&Side>, record: &Record) -> Option<String> {
    let [old, new] = [before, after].map(|side| side.map_or(Some(""), |it| it.text.as_deref()));
    let (old, new) = old.zip(new).filter(|(old, new)| old != new)?;
    let [from, to] = [record.zxid - 1, record.zxid].map(|zxid| format!("zxid {zxid}"));
    Some(format!("--- {from}\n+++ {to}\n{}", unified_diff(old, new)))
}

/// Returns the hunks of a unified diff, without its header.
pub(crate) fn unified_diff(old: &str, new: &str) -> String {
    let lines = similar::TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    lines.unified_diff().to_string()
}
