//! Writes of registers through drafts, as a mount makes them in an atomic directory.

use super::context::ClientContext;
use super::{ClientOp, Workload};
use crate::replica::{Answer, Failure};
use crate::tree::{
    Close, Ino, NewContents, Publish, Purpose, Refusal, Reply, Reserve, WriteCommand,
};

#[derive(Clone, Debug)]
pub(super) struct Draft {
    register: usize,
    value: Vec<u8>,
    hold: Close,
    began: u64,
    /// How often it has been proposed for publication.
    attempts: u32,
}

impl Workload {
    pub(super) fn begin_draft(
        &mut self,
        client: usize,
        register: usize,
        ino: Ino,
        value: Vec<u8>,
        context: &mut ClientContext<'_>,
    ) {
        let purpose = Purpose::Draft(self.serial);
        let size = value.len() as u64;
        let command = WriteCommand::Reserve(Reserve { ino, purpose, size, stored: size });

        let hold = Close::last(ino, purpose);
        let draft = Draft { register, value, hold, began: context.now, attempts: 0 };
        self.submit(client, ClientOp::Draft(draft), command.to_command(), context);
    }

    /// Publishes a draft until its outcome is known, or abandons it as a killed writer would.
    pub(super) fn on_draft_reply(
        &mut self,
        client: usize,
        mut draft: Draft,
        answer: Answer,
        context: &mut ClientContext<'_>,
    ) {
        let Close { ino, purpose, .. } = draft.hold;
        let is_repeated = |failure: Failure| failure.may_take_effect() && !self.stopped;

        let result = match (draft.attempts, answer) {
            (0, Ok(_)) if context.rng.below(4) == 0 => {
                let command = WriteCommand::Close(vec![draft.hold]).to_command();
                return self.submit(client, ClientOp::Other, command, context);
            }
            (0, Ok(_)) => None,
            (1.., Err(failure)) if is_repeated(failure) => None,
            // The checker verifies that an earlier attempt has taken effect.
            (2.., Err(Failure::Refused(Refusal::Stale))) => Some(Ok(Reply::Done)),
            (_, answer) => Some(answer),
        };

        if let Some(result) = result {
            self.drafts += u64::from(result.is_ok());
            let write = ClientOp::WriteRegister { register: draft.register, value: draft.value };
            self.on_file_reply(write, draft.began, result, client, context);
            return self.go_idle(client, context);
        }

        let contents = NewContents::Whole(draft.value[..].into());
        let publish = Publish { hold: Some(purpose), contents, ..Publish::name_of(ino) };
        draft.attempts += 1;
        self.submit(
            client,
            ClientOp::Draft(draft),
            WriteCommand::Publish(publish).to_command(),
            context,
        );
    }
}
