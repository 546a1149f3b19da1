//! The names that a mount's kernel has asked for, and of which it has not been told yet.
//!
//! A kernel learns of its own `mkdir`, link or rename from the reply. Until then it holds the
//! directory's lock, so the old entry cannot be invalidated, and paths lead where they did. Other
//! hosts may see the new name already, and change what lies behind it. The mount does not show such
//! a change before the reply.
//!
//! The same holds for a directory's permissions: until the reply, the kernel lets the old users in.
//!
//! Only earlier replies keep a reply's entry hidden, so such waits form no cycle.
//!
//! The kernel takes a reply a moment after it was sent. Until the caller has been woken, other
//! processes on its host still follow the old name.

use crate::tree::{Change, Ino, Tree, Zxid};
use crate::util::rules::Rule;

/// The applied entries that have given a name, and whose replies are still held.
#[derive(Default)]
pub(crate) struct UnansweredNames {
    names: Vec<NewName>,
}

struct NewName {
    index: Zxid,
    ino: Ino,
    /// The first entry that the mount does not show without this name.
    first_hidden: Option<Zxid>,
}

impl UnansweredNames {
    /// Follows the tree's last entry. `is_unanswered` tells whether the mount's kernel has asked
    /// for it, and waits for the reply.
    pub(crate) fn on_applied(&mut self, tree: &Tree, changes: &[Change], is_unanswered: bool) {
        let index = tree.zxid();
        for name in self.names.iter_mut().filter(|name| name.first_hidden.is_none()) {
            let is_touched = changes.iter().flat_map(Change::touched).any(|ino| ino == name.ino);
            name.first_hidden = is_touched.then_some(index);
        }

        if !is_unanswered || !Rule::UnansweredNamesHideChanges.holds() {
            return;
        }

        for change in changes {
            if let Change::Added { ino, .. } | Change::Replaced { new: ino, .. } = *change {
                let leads_on = tree.attributes(ino).is_some_and(|it| it.leads_to_others());
                self.names.push(NewName { index, ino, first_hidden: leads_on.then_some(index) });
            }
        }

        let guard = |&ino| NewName { index, ino, first_hidden: Some(index) };
        self.names.extend(tree.access_changes().iter().map(guard));
    }

    /// Forgets the names whose replies have left.
    pub(crate) fn retain(&mut self, is_held: impl Fn(Zxid) -> bool) {
        self.names.retain(|name| is_held(name.index));
    }

    /// Returns how far the mount shows the log, if its cache is invalidated up to `invalidated`.
    pub(crate) fn limit(&self, invalidated: Zxid) -> Zxid {
        let hidden = self.names.iter().filter_map(|name| name.first_hidden);
        hidden.map(|index| index - 1).fold(invalidated, Zxid::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::znodes::tests::fixture::Fixture;
    use crate::tree::{LEVEL, NewNode, Refusal, Reply, entry};

    type Step = fn(&mut Fixture) -> Result<Reply, Refusal>;

    /// Returns whether a mount hides another host's change until it has answered its own.
    fn hides(own: Step, other: Step) -> bool {
        let mut it = Fixture::new();
        it.make("/v2", NewNode::Directory, 0o755).unwrap();
        it.make("/v2/f", NewNode::File, 0o644).unwrap();
        let mut tree = it.tree.clone();
        let mut names = UnansweredNames::default();

        for (step, is_own) in [(own, true), (other, false)] {
            step(&mut it).unwrap();
            let (stamp, proposal) = entry::decode(it.log.last().unwrap(), LEVEL).unwrap();
            let outcome = tree.apply(tree.zxid() + 1, stamp, &proposal);
            names.on_applied(&tree, &outcome.changes, is_own);
        }

        let limit = names.limit(tree.zxid());
        assert!(limit >= tree.zxid() - 2, "earlier entries stay visible");

        names.retain(|_| false);
        assert_eq!(names.limit(tree.zxid()), tree.zxid());
        limit < tree.zxid()
    }

    const WRITE: Step = |it| it.write("/v2/f", "x");
    const MKDIR: Step = |it| it.make("/d", NewNode::Directory, 0o755);
    const CREATE: Step = |it| it.make("/g", NewNode::File, 0o644);

    /// C1
    #[test]
    fn a_change_behind_a_new_name_is_hidden_until_the_reply() {
        assert!(hides(|it| it.rename("/v2", "/current"), |it| it.write("/current/f", "x")));
        assert!(hides(|it| it.rename("/v2/f", "/g"), |it| it.write("/g", "x")));
        assert!(hides(MKDIR, |it| it.make("/d/f", NewNode::File, 0o644)));
        assert!(hides(CREATE, |it| it.write("/g", "x")));
    }

    /// C1, M1
    #[test]
    fn a_change_in_a_closed_directory_is_hidden_until_the_reply() {
        assert!(hides(|it| it.chmod("/v2", 0o700), WRITE));
        assert!(!hides(|it| it.chmod("/v2/f", 0o600), WRITE));
    }

    #[test]
    fn other_changes_pass() {
        assert!(!hides(MKDIR, WRITE) && !hides(CREATE, WRITE) && !hides(WRITE, WRITE));
        assert!(!hides(CREATE, MKDIR) && !hides(MKDIR, CREATE));
    }
}
