//! The clients' side of a deployment: they prepare `next`, and write to whatever is `current`.
//!
//! Observers swap the two, and read `current`. Each release is new to them, so a write to it is
//! outside their interest sets until they have seen their own rename.

use super::context::ClientContext;
use super::{ClientOp, Workload, write};
use crate::sim::check::PathWrite;
use crate::sim::layout::{self, CONTENTS, NEXT, RELEASES, Staged};
use crate::tree::{Command, Ino, NewNode, RenameMode, WritePosition};

impl Workload {
    /// Takes the next step toward a new release, or writes `unique` to the current one.
    pub(super) fn work_on_release(
        &mut self,
        client: usize,
        unique: Vec<u8>,
        context: &mut ClientContext<'_>,
    ) -> Option<()> {
        let releases = layout::find(context.tree, RELEASES)?;
        let file = layout::current_release(context.tree).and_then(|path| path.last().copied());

        if let Some(file) = file.filter(|_| context.rng.chance(700)) {
            let command = write(file, WritePosition::Replace(0), &unique);
            self.submit(client, ClientOp::WriteRelease { file, value: unique }, command, context);
            return Some(());
        }

        let command = match layout::staged(context.tree) {
            Staged::Nothing if context.rng.chance(250) => {
                layout::make(releases, NEXT, NewNode::File)
            }
            Staged::Nothing => layout::make(releases, NEXT, NewNode::Directory),
            Staged::Empty(directory) => layout::make(directory, CONTENTS, NewNode::File),
            Staged::Ready => return None,
            Staged::Former => Command::Rename {
                from: releases,
                name: NEXT.into(),
                to: releases,
                new_name: unique.into(),
                how: RenameMode::NoReplace,
            },
        };
        self.submit(client, ClientOp::Other, command, context);
        Some(())
    }
}

/// Records a write that has returned. Readers of `current` must see it if the path led to `file`
/// when it was applied.
pub(super) fn record_write(file: Ino, value: &[u8], context: &mut ClientContext<'_>) -> Option<()> {
    let at = context.checker.acknowledged(context.now, value, context.tree.zxid())?;
    let path = layout::current_release(context.tree)?;
    let renamed_at = context.tree.attributes(path[0])?.pzxid;

    let is_newest = context.checker.last_path_write.is_none_or(|last| last.at < at);
    if is_newest && renamed_at < at && path.last() == Some(&file) {
        context.checker.last_path_write = Some(PathWrite { at, release: path[1], file });
    }
    Some(())
}
