//! The simulated clients, which write, append, create, rename and lock files.
//!
//! Each client runs one operation at a time and reports its result to the checker.

pub(crate) mod context;
mod drafts;
mod fenced_writes;
mod locking;
pub(crate) mod migrants;
mod releases;
pub(crate) mod zookeeper;

use super::check::linearizability::Operation;
use super::{MICROSECOND, MILLISECOND, layout};
use crate::replica::{Answer, Batch, Failure};
use crate::tree::{
    BASE_LEVEL, Change, Command, Ino, Level, NewNode, RenameMode, Reply, SessionId, Write,
    WritePosition, Zxid,
};
use context::{Action, ClientContext, Request};
use locking::LockRequest;
use std::collections::BTreeMap;

pub(super) struct Workload {
    clients: Vec<Client>,
    /// The unanswered requests, by id.
    pending: BTreeMap<u64, Pending>,
    /// A counter that makes request ids, names and values unique.
    serial: u64,
    prepared: bool,
    /// Whether fault injection has ended. Clients then hold locks only briefly.
    faults_ended: bool,
    stopped: bool,
    /// Whether there are observers, for which the clients prepare releases.
    has_releases: bool,
    /// The simulated time until which no client begins an operation.
    pub lull_until: u64,
    /// The number of locks and tickets acquired.
    pub held: u64,
    /// The number of successful writes under a lock.
    pub fenced_writes: u64,
    /// The number of drafts that were published.
    pub drafts: u64,
}

struct Client {
    host: usize,
    state: ClientState,
    /// The current turn. Scheduled turns with a lower number are ignored.
    turn: u64,
}

#[derive(Clone, Debug)]
enum ClientState {
    Idle,
    AwaitingReply,
    /// Queued for a lock.
    Waiting {
        lock: LockRequest,
        waiter: Zxid,
    },
    Holding {
        lock: LockRequest,
        token: Zxid,
    },
    /// The outcome of a request is unknown, so the client may hold or be queued for the lock.
    Uncertain {
        lock: LockRequest,
    },
}

struct Pending {
    client: usize,
    operation: ClientOp,
    invoked: u64,
    /// The session in which it was submitted.
    session: Option<SessionId>,
}

/// The purpose of a request, which determines how its reply is checked.
#[derive(Clone, Debug)]
enum ClientOp {
    Prepare,
    WriteRegister {
        register: usize,
        value: Vec<u8>,
    },
    Draft(drafts::Draft),
    ReadRegister {
        register: usize,
    },
    Append {
        line: Vec<u8>,
    },
    WriteRelease {
        file: Ino,
        value: Vec<u8>,
    },
    CreateSequential,
    Probe {
        level: Level,
    },
    /// An operation that only the final checks verify.
    Other,
    Lock(LockRequest),
    Release(LockRequest),
    /// A write under a lock.
    FencedWrite {
        lock: LockRequest,
        token: Zxid,
    },
}

impl Workload {
    pub fn new(hosts: usize, clients_per_host: usize, has_releases: bool) -> Workload {
        let client = |index| Client { host: index % hosts, state: ClientState::Idle, turn: 0 };
        Workload {
            clients: (0..hosts * clients_per_host).map(client).collect(),
            pending: BTreeMap::new(),
            serial: 0,
            prepared: false,
            faults_ended: false,
            stopped: false,
            has_releases,
            lull_until: 0,
            held: 0,
            fenced_writes: 0,
            drafts: 0,
        }
    }

    /// Adds clients on a new host. They start once it has a session.
    pub fn add_clients(&mut self, host: usize, count: usize) {
        let client = || Client { host, state: ClientState::Idle, turn: 0 };
        self.clients.extend(std::iter::repeat_with(client).take(count));
    }

    pub fn host_of(&self, client: usize) -> usize {
        self.clients[client].host
    }

    /// Returns whether the workload's files and directories exist.
    pub fn is_prepared(&self) -> bool {
        self.prepared
    }

    /// Stops long lock holds, so that all operations finish soon.
    pub fn end_faults(&mut self) {
        self.faults_ended = true;
    }

    /// Stops clients from starting new operations.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// Returns the id and description of each unanswered request submitted earlier than `before`.
    pub fn unanswered(&self, before: u64) -> Vec<(u64, String)> {
        let open = self.pending.iter().filter(|(_, pending)| pending.invoked < before);
        open.map(|(id, pending)| (*id, format!("{:?}", pending.operation))).collect()
    }

    /// Resets the host's clients after its session has opened or was lost. Locks and queue
    /// positions do not outlive a session.
    pub fn session_changed(&mut self, context: &mut ClientContext<'_>) {
        for client in self.clients_of(context.host) {
            if !matches!(self.clients[client].state, ClientState::AwaitingReply) {
                self.go_idle(client, context);
            }
        }
    }

    /// Resets the clients of a crashed host and drops their requests.
    pub fn crashed(&mut self, host: usize) {
        self.pending.retain(|_, pending| self.clients[pending.client].host != host);
        for client in self.clients_of(host) {
            self.clients[client].state = ClientState::Idle;
            self.clients[client].turn += 1;
        }
    }

    /// Halts the clients of a host whose next process resumes the session. The outcome of their
    /// requests is unknown.
    pub fn suspend(&mut self, host: usize) {
        let is_local = |pending: &Pending| self.clients[pending.client].host == host;
        let pending = std::mem::take(&mut self.pending).into_iter();
        let (local, others): (BTreeMap<_, _>, _) = pending.partition(|(_, it)| is_local(it));
        self.pending = others;

        for Pending { client, operation, .. } in local.into_values() {
            self.clients[client].state = match operation {
                ClientOp::Lock(lock) | ClientOp::Release(lock) => ClientState::Uncertain { lock },
                ClientOp::FencedWrite { lock, token } => ClientState::Holding { lock, token },
                _ => ClientState::Idle,
            };
        }
        self.clients_of(host).into_iter().for_each(|client| self.clients[client].turn += 1);
    }

    /// Lets the host's clients go on in the session that they had, with their locks.
    pub fn resume(&mut self, context: &mut ClientContext<'_>) {
        for client in self.clients_of(context.host) {
            let after = context.rng.between(MILLISECOND, 500 * MILLISECOND);
            self.wake(client, after, context);
        }
        self.recheck_waiters(context);
    }

    fn clients_of(&self, host: usize) -> Vec<usize> {
        (0..self.clients.len()).filter(|client| self.clients[*client].host == host).collect()
    }

    pub fn applied(&mut self, batch: &Batch, context: &mut ClientContext<'_>) {
        for applied in &batch.applied {
            for change in &applied.changes {
                if let Change::Granted { session, waiter, token, .. } = change
                    && Some(*session) == context.session
                {
                    self.granted(*waiter, *token, context);
                }
            }
        }
    }

    /// Handles a snapshot restore.
    pub fn restored(&mut self, context: &mut ClientContext<'_>) {
        self.recheck_waiters(context);
    }

    /// Runs a client's turn, unless a later one has superseded it.
    pub fn turn(&mut self, client: usize, turn: u64, context: &mut ClientContext<'_>) {
        if turn != self.clients[client].turn {
            return;
        }
        match self.clients[client].state.clone() {
            ClientState::AwaitingReply => {}
            ClientState::Idle => self.begin(client, context),
            ClientState::Waiting { lock, waiter } => self.cancel(client, lock, waiter, context),
            ClientState::Holding { lock, token } => {
                self.write_or_release(client, lock, token, context)
            }
            ClientState::Uncertain { lock } => self.release(client, lock, context),
        }
    }

    fn wake(&mut self, client: usize, after: u64, context: &mut ClientContext<'_>) {
        self.clients[client].turn += 1;
        context.actions.push(Action::Wake { client, turn: self.clients[client].turn, after });
    }

    /// Makes a client idle and schedules its next operation.
    fn go_idle(&mut self, client: usize, context: &mut ClientContext<'_>) {
        self.clients[client].state = ClientState::Idle;
        let think = context.rng.between(MICROSECOND, 40 * MILLISECOND);
        self.wake(client, think, context);
    }

    fn submit(
        &mut self,
        client: usize,
        ask: ClientOp,
        command: Command,
        context: &mut ClientContext<'_>,
    ) {
        self.submit_request(client, ask, Request::Change(context.session, command), context);
    }

    fn submit_request(
        &mut self,
        client: usize,
        operation: ClientOp,
        request: Request,
        context: &mut ClientContext<'_>,
    ) {
        self.serial += 1;
        self.clients[client].state = ClientState::AwaitingReply;
        let (invoked, session) = (context.now, context.session);
        self.pending.insert(self.serial, Pending { client, operation, invoked, session });
        context.actions.push(Action::Submit { id: self.serial, request });
    }

    /// Starts a client's next operation, or schedules a retry if it cannot start yet.
    fn begin(&mut self, client: usize, context: &mut ClientContext<'_>) {
        let waits_for_session = context.session.is_none() && !context.rng.chance(100);
        if self.stopped || waits_for_session || context.now < self.lull_until {
            return self.wake(client, 100 * MILLISECOND, context);
        }
        if !layout::is_ready(context.tree) {
            return match layout::next_step(context.tree).filter(|_| client == 0) {
                Some(step) => self.submit(client, ClientOp::Prepare, step, context),
                None => self.wake(client, 50 * MILLISECOND, context),
            };
        }
        self.prepared = true;
        if self.start_random_operation(client, context).is_none() {
            self.go_idle(client, context);
        }
    }

    /// Submits a random operation. Returns `None` if the chosen one is not possible now.
    fn start_random_operation(
        &mut self,
        client: usize,
        context: &mut ClientContext<'_>,
    ) -> Option<()> {
        let register = context.rng.below(layout::REGISTERS);
        self.serial += 1;
        let name = format!("client{client}.{}", self.serial).into_bytes();
        if self.has_releases && context.rng.chance(300) {
            return self.work_on_release(client, name, context);
        }

        match context.rng.below(21) {
            0..=2 => {
                let ino = layout::find(context.tree, &layout::register(register))?;
                self.begin_draft(client, register, ino, name, context);
            }
            3..=5 => {
                let ino = layout::find(context.tree, &layout::register(register))?;
                let command = write(ino, WritePosition::Replace(0), &name);
                let operation = ClientOp::WriteRegister { register, value: name };
                self.submit(client, operation, command, context);
            }
            6..=9 => {
                let operation = ClientOp::ReadRegister { register };
                self.submit_request(client, operation, Request::Barrier, context);
            }
            10 | 11 => {
                let line = [&name[..], b"\n"].concat();
                let command =
                    write(layout::find(context.tree, layout::LOG)?, WritePosition::End, &line);
                self.submit(client, ClientOp::Append { line }, command, context);
            }
            12 => {
                let parent = layout::find(context.tree, layout::SEQUENTIAL)?;
                let command = layout::make(parent, b"number-", NewNode::File);
                self.submit(client, ClientOp::CreateSequential, command, context);
            }
            13 => {
                let parent = layout::find(context.tree, layout::EPHEMERAL)?;
                let command = layout::make(parent, &name, NewNode::File);
                self.submit(client, ClientOp::Other, command, context);
            }
            14 => {
                let level = BASE_LEVEL + context.rng.below(5) as Level;
                self.submit(client, ClientOp::Probe { level }, Command::Probe { level }, context);
            }
            15 | 16 => {
                let command = random_rename(name, context)?;
                self.submit(client, ClientOp::Other, command, context);
            }
            _ => {
                let lock = self.random_lock(client, context)?;
                self.acquire(client, lock, context);
            }
        }
        Some(())
    }

    /// Handles the reply to request `id`.
    pub fn on_reply(&mut self, id: u64, answer: Answer, context: &mut ClientContext<'_>) {
        let Some(pending) = self.pending.remove(&id) else {
            return context.checker.violation(context.now, format!("{id} is answered twice"));
        };
        let Pending { client, operation, invoked, session } = pending;
        match operation {
            ClientOp::Lock(_)
            | ClientOp::Release(_)
            | ClientOp::Draft(_)
            | ClientOp::FencedWrite { .. }
                if session != context.session =>
            {
                return self.go_idle(client, context);
            }
            ClientOp::Draft(draft) => return self.on_draft_reply(client, draft, answer, context),
            ClientOp::Lock(lock) => return self.on_acquire_reply(client, lock, answer, context),
            ClientOp::Release(lock) => return self.on_release_reply(client, lock, answer, context),
            ClientOp::FencedWrite { lock, token } => {
                return self.on_fenced_write_reply(client, lock, token, answer, context);
            }
            operation => self.on_file_reply(operation, invoked, answer, client, context),
        }
        self.go_idle(client, context);
    }

    fn on_file_reply(
        &mut self,
        client_op: ClientOp,
        invoked: u64,
        answer: Answer,
        client: usize,
        context: &mut ClientContext<'_>,
    ) {
        let seen = context.tree.zxid();
        let reply = match answer {
            Ok(reply) => reply,
            Err(Failure::Refused(_)) => return,
            Err(failure) => {
                return context.failed(format!("client {client} {client_op:?}: {failure:?}"));
            }
        };
        match client_op {
            ClientOp::WriteRegister { register, value } => {
                if let Some(at) = context.checker.acknowledged(context.now, &value, seen) {
                    let answered = context.now;
                    let operation = Operation { invoked, answered, at, write: true };
                    context.checker.register(register, operation);
                }
            }
            ClientOp::ReadRegister { register } => read_register(register, invoked, context),
            ClientOp::Append { line } => {
                context.checker.acknowledged(context.now, &line, seen);
                context.checker.appended(line);
            }
            ClientOp::WriteRelease { file, value } => {
                releases::record_write(file, &value, context);
            }
            ClientOp::CreateSequential => match reply {
                Reply::Created { name: Some(name), .. } => {
                    context.checker.numbered(context.now, name.into_vec());
                }
                other => {
                    let message = format!("a sequential directory answers {other:?}");
                    context.checker.violation(context.now, message);
                }
            },
            ClientOp::Probe { level } if level > context.tree.level() => {
                let message = format!("a command of level {level} takes effect below it");
                context.checker.violation(context.now, message);
            }
            _ => {}
        }
    }
}

fn write(ino: Ino, place: WritePosition, data: &[u8]) -> Command {
    Command::Write(Write { ino, place, data: data.into(), clear_set_id: true })
}

/// Reads a register after its barrier has completed, and records the read.
fn read_register(register: usize, invoked: u64, context: &mut ClientContext<'_>) {
    let name = layout::register(register);
    let bytes = layout::file(context.tree, &name);
    let found = layout::find(context.tree, &name).and_then(|ino| context.tree.attributes(ino));
    let Some(at) = found.map(|found| found.mzxid).filter(|_| !bytes.is_empty()) else { return };
    if !context.checker.is_value_of(&bytes, at) {
        let value = String::from_utf8_lossy(&bytes).into_owned();
        context
            .checker
            .violation(context.now, format!("{name} holds {value}, which {at} did not write"));
    }
    let operation = Operation { invoked, answered: context.now, at, write: false };
    context.checker.register(register, operation);
}

/// Returns a command that moves a random file to the other directory, under a new name or by
/// exchange.
fn random_rename(new_name: Vec<u8>, context: &mut ClientContext<'_>) -> Option<Command> {
    let from = context.rng.below(2);
    let name = context.rng.pick(&layout::names(context.tree, layout::MOVE[from]))?.clone();
    let there = layout::names(context.tree, layout::MOVE[1 - from]);
    let other = context.rng.pick(&there).filter(|_| new_name.len().is_multiple_of(2));
    let how = if other.is_some() { RenameMode::Exchange } else { RenameMode::NoReplace };
    Some(Command::Rename {
        from: layout::find(context.tree, layout::MOVE[from])?,
        name: name.into(),
        to: layout::find(context.tree, layout::MOVE[1 - from])?,
        new_name: other.cloned().unwrap_or(new_name).into(),
        how,
    })
}
