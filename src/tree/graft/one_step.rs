//! Turns a graft into a publication, which takes effect in one log entry however large it is.
//!
//! A publication has only names, contents and permissions. Owners, attributes, times and counters
//! follow it as ordinary edits.

use super::caller::Action;
use super::command::{Edit, Operation};
use super::guard::Guard;
use super::plan::PlannedEdit;
use super::publication::{EditKind, PERMISSIONS, PublishedEdit};
use super::state::State;
use crate::tree::{NewNode, Tree};

/// A graft in two parts.
#[derive(Default)]
pub(crate) struct OneStep {
    pub published: Vec<PublishedEdit>,
    pub rest: Vec<Edit>,
}

impl OneStep {
    /// Divides a plan for `target`. Returns `None` if a publication cannot stand for it.
    pub fn of<'a>(plan: impl Iterator<Item = &'a PlannedEdit>, target: &Tree) -> Option<OneStep> {
        let mut step = OneStep::default();
        for planned in plan {
            step.add(planned, target)?;
        }
        Some(step)
    }

    fn add(&mut self, planned: &PlannedEdit, target: &Tree) -> Option<()> {
        let PlannedEdit { edit, action, guard, .. } = planned;
        let path = &edit.path;

        let kind = match &edit.operation {
            Operation::Remove => EditKind::Remove,
            // Until its ACL has followed, a znode would be open to other clients.
            Operation::Put(put) if *action == Some(Action::Create) && put.state.znode.is_none() => {
                let finish = Operation::Finish { mtime: Some(put.mtime), lifetime: None };
                self.rest.extend([edit.clone(), Edit { path: path.clone(), operation: finish }]);

                let State { node, access, .. } = &put.state;
                EditKind::Create { node: node.clone(), mode: access.mode, data: bytes(&put.state)? }
            }
            Operation::Put(put) => {
                let wanted = &put.state;
                let mut current = State::of(target, put.seen?).ok()?;
                let changed_bits = (wanted.access.mode ^ current.access.mode) & PERMISSIONS;
                let mode = (changed_bits != 0).then_some(wanted.access.mode);
                let has_data = wanted.node == NewNode::File && wanted.data != current.data;

                current.access.mode ^= changed_bits;
                current.data = wanted.data.clone();
                if current != *wanted || wanted.access.mode > PERMISSIONS {
                    self.rest.push(edit.clone());
                }
                EditKind::Update { mode, data: if has_data { Some(bytes(wanted)?) } else { None } }
            }
            Operation::Finish { .. } => {
                self.rest.push(edit.clone());
                return Some(());
            }
            _ => return None,
        };

        let expect = guard.map(|guard| EditKind::Expect { guard, cversion: None });
        for kind in expect.into_iter().chain([kind]) {
            self.published.push(PublishedEdit { path: path.clone(), kind });
        }
        Some(())
    }
}

impl PlannedEdit {
    /// Returns an edit of [`OneStep::rest`], which applies only to what the publication has left
    /// in `published`.
    pub fn following(edit: Edit, published: &Tree) -> PlannedEdit {
        let is_put = matches!(edit.operation, Operation::Put(_));
        let guard = is_put.then(|| Guard::of(published, &edit.path));
        PlannedEdit { edit, action: None, guard, readers: None }
    }
}

fn bytes(state: &State) -> Option<Box<[u8]>> {
    let content = state.data.to_content()?;
    Some(content.read(0, content.size())[..].into())
}
