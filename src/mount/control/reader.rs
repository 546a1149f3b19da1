//! What the user who opens a control file may learn from it.

use crate::cluster::{BackupAdvice, Status};
use crate::edits::graft::Caller;
use crate::edits::history::Viewer;
use crate::mount::view::View;
use crate::tree::{Attributes, Ino, Tree};

const PRIVATE_PROBLEM: &str = "a node that you may not see: it has a problem";
const PRIVATE_REMEDY: &str = "run `keepfs backup status` as root";

/// The user for whom a control file is rendered.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::mount) struct Reader {
    /// Selects the locks whose command lines are shown.
    pub uid: u32,
    /// Whose permissions decide which names are shown.
    pub rights: Caller,
}

impl Reader {
    /// Returns whether the user may list the directory and search it.
    pub(super) fn may_list(&self, directory: Ino, tree: &Tree, view: &View) -> bool {
        let may = |it| self.rights.may(Viewer::READ | Viewer::SEARCH, &view.effective(it));
        tree.attributes(directory).is_some_and(may)
    }

    /// Returns whether the user can find the inode's name by listing the directories from `top` on.
    pub(super) fn may_find(&self, ino: Ino, top: Ino, tree: &Tree, view: &View) -> bool {
        let below_top = std::iter::once(ino).chain(tree.above(ino)).take_while(|it| *it != top);
        let mut parents = below_top.filter_map(|it| tree.directory_of(it));

        self.rights.uid == 0 || parents.all(|directory| self.may_list(directory, tree, view))
    }

    /// Leaves only the severity of the backups' problems, unless the user may read their list.
    pub(super) fn hide_backups(&self, status: &mut Status, tree: &Tree) {
        let may =
            |access, inode: Option<Attributes>| inode.is_none_or(|it| self.rights.may(access, &it));
        let alarms = tree.lookup(Ino::BACKUP, b"alarms").ok().and_then(|it| tree.attributes(it));
        let mut way = [Ino::ROOT, Ino::BACKUP, Ino::BACKUP_NODE].into_iter();
        if way.all(|it| may(Viewer::SEARCH, tree.attributes(it))) && may(Viewer::READ, alarms) {
            return;
        }

        let mut problems = BackupAdvice::current(&status.tree.backup_advice, &status.alarms);
        for problem in &mut problems {
            problem.message = PRIVATE_PROBLEM.into();
            problem.remedy = PRIVATE_REMEDY.into();
        }
        status.alarms.fill(PRIVATE_PROBLEM.into());
        status.tree.backup_advice = problems;
    }
}
