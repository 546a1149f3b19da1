//! A job on an observer that appends lines, takes whole-file locks, and makes releases current.
//!
//! As with `lost_lock = "stop"`, it runs only under its session's lease, and keeps its lock over
//! outages and crashes. It must never run once that lock has passed on.

use super::{Daemon, Turn};
use crate::cluster::{Answer, Failure};
use crate::observer::shared::Job;
use crate::sim::check::mutual_exclusion::HeldLock;
use crate::sim::layout::{self, CURRENT, NEXT, Staged};
use crate::tree::locks::Span;
use crate::tree::{
    Command, Ino, Lock, LockMode, RenameMode, Reply, SessionId, Write, WritePosition, Zxid,
};
use crossbeam_channel::{Receiver, TryRecvError};

const WHOLE: Span = Span { start: 0, end: i64::MAX as u64 };
/// The turns per thousand in which it makes a call.
const CALL_PERMILLE: u64 = 100;
/// The same for a rename, while a release is ready.
const RENAME_PERMILLE: u64 = 300;

#[derive(Default)]
pub(super) struct LockJob {
    session: Option<SessionId>,
    /// The file that it has locked, or may have.
    locked: Option<Ino>,
    held: Option<HeldLock>,
    call: Option<Call>,
    /// Whether its last call has failed, and may still take effect.
    is_in_doubt: bool,
    /// The release that its unanswered rename makes current, if no earlier one can.
    pub switching_to: Option<Ino>,
}

struct Call {
    command: Command,
    answer: Receiver<Answer>,
}

impl LockJob {
    pub fn is_waiting(&self) -> bool {
        self.call.is_some()
    }

    pub fn act(&mut self, daemon: &Daemon, local: u64, renames: bool, turn: &mut Turn<'_>) {
        let Some(session) = daemon.shared.lease.session_at(local) else { return };
        if self.session != Some(session) {
            *self = LockJob { session: Some(session), ..LockJob::default() };
        }

        if let Some(held) = &self.held
            && let Some(next) = turn.checker.locks.superseded_by(held, Zxid::MAX)
        {
            turn.violation(&format!("runs under {held:?} after {next:?}"));
        }

        if self.call.is_some() {
            return;
        }

        let command = match turn.rng.chance(CALL_PERMILLE) {
            true => self.next_command(daemon, turn),
            false if renames && turn.rng.chance(RENAME_PERMILLE) => self.switch_release(daemon),
            false => None,
        };
        if let Some(command) = command {
            let answer = daemon.ask(|done| Job::Submit { session, command: command.clone(), done });
            self.call = Some(Call { command, answer });
        }
    }

    fn switch_release(&mut self, daemon: &Daemon) -> Option<Command> {
        let tree = daemon.shared.tree.read();
        let releases = layout::find(&tree, layout::RELEASES)?;
        if layout::staged(&tree) != Staged::Ready {
            return None;
        }

        self.switching_to = tree.lookup(releases, NEXT).ok().filter(|_| !self.is_in_doubt);
        let is_first = tree.lookup(releases, CURRENT).is_err();
        Some(Command::Rename {
            from: releases,
            name: NEXT.into(),
            to: releases,
            new_name: CURRENT.into(),
            how: if is_first { RenameMode::NoReplace } else { RenameMode::Exchange },
        })
    }

    fn next_command(&mut self, daemon: &Daemon, turn: &mut Turn<'_>) -> Option<Command> {
        let tree = daemon.shared.tree.read();
        if turn.rng.chance(500) {
            let ino = layout::find(&tree, layout::LOG)?;
            let data = format!("h{} {}\n", turn.host, turn.now).into_bytes();
            if let Some(held) = self.held {
                turn.checker.record_fenced_write(held, data.clone());
            }

            let place = WritePosition::End;
            return Some(Command::Write(Write {
                ino,
                place,
                data: data.into(),
                clear_set_id: false,
            }));
        }

        let Span { start, end } = WHOLE;
        if let Some(ino) = self.locked {
            self.held = None;
            turn.checker.locks.release(turn.host);
            return Some(Command::Unlock { ino, owner: 1, start, end });
        }

        let ino = layout::find(&tree, &layout::lock_file(turn.rng.below(2)))?;
        let who = layout::ticket_info(turn.host);
        self.locked = Some(ino);
        Some(Command::Lock(Lock {
            ino,
            owner: 1,
            start,
            end,
            mode: LockMode::Exclusive,
            wait: false,
            who,
        }))
    }

    /// Completes a call that is answered. Returns the file that it has written, if any.
    pub fn take_answer(&mut self, daemon: &Daemon, local: u64, turn: &mut Turn<'_>) -> Option<Ino> {
        let answer = match self.call.as_ref()?.answer.try_recv() {
            Ok(answer) => answer,
            Err(TryRecvError::Empty) => return None,
            // The daemon has crashed.
            Err(TryRecvError::Disconnected) => Err(Failure::Unknown),
        };
        self.switching_to = None;
        self.is_in_doubt = answer.is_err();
        let is_running = daemon.shared.lease.session_at(local) == self.session;

        match (self.call.take()?.command, answer) {
            (Command::Write(write), Ok(_)) => {
                turn.checker.acknowledged(turn.now, &write.data, daemon.shared.tree.read().zxid());
                turn.checker.appended(write.data.into());
                return Some(write.ino);
            }
            (_, Ok(Reply::Granted { ino, token })) if is_running => self.hold(ino, token, turn),
            (Command::Unlock { .. }, Ok(_)) | (Command::Lock(_), Err(Failure::Refused(_))) => {
                self.locked = None
            }
            (Command::Rename { .. }, Err(Failure::Refused(_))) => {}
            (command, Err(failure)) => {
                turn.checker.failed(turn.now, format!("h{} {command:?}: {failure:?}", turn.host));
            }
            (_, Ok(_)) => {}
        }
        None
    }

    fn hold(&mut self, ino: Ino, token: Zxid, turn: &mut Turn<'_>) {
        let host = turn.host;
        let held =
            HeldLock { host, client: host, ino, span: WHOLE, mode: LockMode::Exclusive, token };
        if let Some(violation) = turn.checker.locks.acquire(turn.now, held) {
            turn.violation(&violation);
        }

        turn.counts.held += 1;
        self.held = Some(held);
    }
}
