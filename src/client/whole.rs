//! Creates a file, or fills or removes a directory, in one change.

use super::{Files, Owner, failed, refused};
use crate::edits::graft::Caller;
use crate::edits::graft::publish::{PublishRequest, Published, Publisher};
use crate::edits::graft::removal::Removal;
use crate::limits::FILE_BYTES_MAX;
use crate::tree::{
    Close, Command, Data, IfTaken, Ino, NOBODY, Name, NewContents, NewFile, NewNode, Publish,
    Purpose, Refusal, Reply, WriteCommand,
};
use std::io;

/// Each new file is another inode, so one number serves all.
const HOLD: Purpose = Purpose::Draft(u64::MAX);

impl Files {
    pub(super) fn creates_whole(&self, parent: Ino) -> bool {
        self.cluster.tree().is_atomic(parent)
    }

    /// Creates a file that appears with its data. Returns its name if the directory numbers it.
    pub(super) fn create_whole(
        &self,
        parent: Ino,
        name: Name,
        data: &[u8],
        if_taken: IfTaken,
    ) -> io::Result<Option<Name>> {
        if data.len() as u64 > FILE_BYTES_MAX {
            return Err(refused(Refusal::FileTooBig));
        }

        let create = self.create_command(parent, name, NewNode::File, 0o666 & !self.owner.umask);
        let Command::Create(create) = self.apply_root_squash(Command::Create(create))? else {
            unreachable!("squashing changes only the owner")
        };
        let create = WriteCommand::Create(NewFile { create, purpose: HOLD, if_taken });
        let Reply::Created { ino, .. } = self.execute(create.to_command())? else {
            return Err(refused(Refusal::Invalid));
        };

        let contents = NewContents::Whole(Data::from(data));
        let publish = Publish { hold: Some(HOLD), contents, ..Publish::name_of(ino) };
        match self.execute(WriteCommand::Publish(publish).to_command()) {
            Ok(Reply::Created { name, .. }) => Ok(name),
            other => {
                let _ =
                    self.execute(WriteCommand::Close(vec![Close::last(ino, HOLD)]).to_command());
                other.map(|_| None)
            }
        }
    }

    pub(crate) fn publish(&self, request: &PublishRequest) -> io::Result<Published> {
        request.run(&*self.cluster, self.publisher(), Ino::ROOT, None, &|| Ok(()))
    }

    /// Removes a directory with all that is below it. Returns `false` like [`Removal::run`].
    pub(super) fn remove_whole(&self, directory: Ino) -> io::Result<bool> {
        let cluster = &*self.cluster;
        cluster.wait_for_session().map_err(failed)?;

        let origin = self.origin(cluster.tree().zxid());
        let removal =
            Removal { cluster, publisher: self.publisher(), origin, progress: &|| Ok(()) };
        removal.run(directory).map_err(failed)
    }

    /// As elsewhere in a client, modes restrict only a squashed root.
    fn publisher(&self) -> Publisher {
        let Owner { uid, gid, .. } = self.owner;
        match self.cluster.squashes(uid) {
            true => {
                let caller = Caller { uid: NOBODY, gid: NOBODY, groups: Vec::new() };
                Publisher { caller, uid: NOBODY, gid: NOBODY }
            }
            false => Publisher { caller: Caller::ROOT, uid, gid },
        }
    }
}
