//! A job on an observer that appends lines and takes whole-file locks.
//!
//! As with `lost_lock = "stop"`, it runs only under its session's lease, and keeps its lock over
//! outages and crashes. It must never run once that lock has passed on.

use super::{Daemon, Turn};
use crate::cluster::{Answer, Failure};
use crate::observer::shared::Job;
use crate::sim::check::mutual_exclusion::HeldLock;
use crate::sim::layout;
use crate::tree::locks::Span;
use crate::tree::{Command, Ino, Lock, LockMode, Reply, SessionId, Write, WritePosition, Zxid};
use crossbeam_channel::{Receiver, TryRecvError};

const WHOLE: Span = Span { start: 0, end: i64::MAX as u64 };
/// The turns per thousand in which it makes a call.
const CALL_PERMILLE: u64 = 100;

#[derive(Default)]
pub(super) struct LockJob {
    session: Option<SessionId>,
    /// The file that it has locked, or may have.
    locked: Option<Ino>,
    held: Option<HeldLock>,
    call: Option<Call>,
}

struct Call {
    command: Command,
    answer: Receiver<Answer>,
}

impl LockJob {
    pub fn is_waiting(&self) -> bool {
        self.call.is_some()
    }

    pub fn act(&mut self, daemon: &Daemon, local: u64, turn: &mut Turn<'_>) {
        let Some(session) = daemon.shared.lease.session_at(local) else { return };
        if self.session != Some(session) {
            *self = LockJob { session: Some(session), ..LockJob::default() };
        }

        if let Some(held) = &self.held
            && let Some(next) = turn.checker.locks.superseded_by(held, Zxid::MAX)
        {
            turn.violation(&format!("runs under {held:?} after {next:?}"));
        }

        if self.call.is_none()
            && turn.rng.chance(CALL_PERMILLE)
            && let Some(command) = self.next_command(daemon, turn)
        {
            let answer = daemon.ask(|done| Job::Submit { session, command: command.clone(), done });
            self.call = Some(Call { command, answer });
        }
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
        if let Some(violation) = turn.checker.locks.acquire(held) {
            turn.violation(&violation);
        }

        // The checker does not know when a lease ends, so each turn looks for a successor instead.
        turn.checker.locks.release(host);
        turn.counts.held += 1;
        self.held = Some(held);
    }
}
