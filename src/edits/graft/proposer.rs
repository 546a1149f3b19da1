//! Sends a publication through the log: first its parts, then the entry that applies them.

use super::explain;
use crate::cluster::{Cluster, Failure};
use crate::tree::graft::{Publication, PublishedEdit, Publisher, RefusedEdit};
use crate::tree::history::Origin;
use crate::tree::{Close, Command, Ino, Purpose, Reply, SessionId, WriteCommand};
use std::io;

/// The size at which a log entry takes no further edit.
const PART_BYTES: usize = 512 << 10;

/// One publication on its way into the log.
pub(super) struct Proposer<'a> {
    pub cluster: &'a dyn Cluster,
    pub session: SessionId,
    pub origin: Origin,
    /// Fails if the user has gone.
    pub progress: &'a dyn Fn() -> io::Result<()>,
    /// The parts that are staged so far.
    pub parts: Vec<Ino>,
}

impl Proposer<'_> {
    /// Returns the edit for which the cluster has refused all of them. An error has changed
    /// nothing, unless it is `TimedOut`.
    pub fn commit(
        mut self,
        publisher: &Publisher,
        top: Ino,
        mut edits: &[PublishedEdit],
    ) -> io::Result<Option<RefusedEdit>> {
        loop {
            (self.progress)()?;
            let mut bytes = 0;
            let last = edits.iter().position(|edit| {
                bytes += edit.size();
                bytes >= PART_BYTES
            });
            let Some(part) = last.and_then(|last| edits.split_off(..=last)) else { break };

            let stage = WriteCommand::Stage { top, part: PublishedEdit::encode_part(part) };
            match self.submit(stage.to_command()).map_err(unchanged)? {
                Reply::Created { ino, .. } => self.parts.push(ino),
                reply => unreachable!("a part is created, not {reply:?}"),
            }
        }

        let parts = self.parts.clone();
        let publication =
            Publication { publisher: publisher.clone(), parts, edits: edits.to_vec() };
        match self.submit(publication.to_command()) {
            Ok(reply) => {
                self.parts.clear();
                Ok(RefusedEdit::from_reply(&reply))
            }
            Err(failure @ Failure::Refused(_)) => Err(unchanged(failure)),
            Err(failure) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!(
                    "{}; either all or nothing was changed, so run the command again",
                    explain(failure)
                ),
            )),
        }
    }

    fn submit(&self, command: Command) -> Result<Reply, Failure> {
        let command = self.cluster.tree().with_origin(command, self.origin.clone());
        self.cluster.submit_and_wait(self.session, command)
    }
}

impl Drop for Proposer<'_> {
    fn drop(&mut self) {
        let closes = Vec::from_iter(self.parts.iter().map(|it| Close::last(*it, Purpose::Part)));
        if !closes.is_empty() {
            self.cluster.submit(
                self.session,
                WriteCommand::Close(closes).to_command(),
                Box::new(drop),
            );
        }
    }
}

pub(super) fn unchanged(failure: Failure) -> io::Error {
    io::Error::other(format!("{}; nothing was changed", explain(failure)))
}
