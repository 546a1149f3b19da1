//! Starts the requests of a connection that has a session.
//!
//! Writes and `sync` join the pipeline at once, and so does a read behind them if there is room.
//! Every other request is answered after the pipeline has drained. It stays in the input until
//! then, and so holds back later writes.

use super::connection::Phase;
use super::effects::Caller;
use super::limits::CONNECTION_QUEUED_READ_BYTES_MAX;
use super::pipeline::{Continuation, Pending};
use super::queued_reads::QueuedRead;
use super::reads::{Reads, estimate_bytes, watch_kinds};
use super::turn::{Stop, Turn};
use super::watches::Target;
use super::writes::{ResultFormat, Translator};
use crate::tree::SessionId;
use crate::tree::znodes::{
    self, Attachment, Namespace, RequestPosition, Stat, ZnodeChange, ZnodeCommand,
};
use crate::zookeeper::backup::Route;
use crate::zookeeper::protocol::codes::{ErrorCode, opcode};
use crate::zookeeper::protocol::jute::Reader;
use crate::zookeeper::protocol::request::{
    Header, Query, Read, Request, SetWatches, WatchKinds, Write,
};
use crate::zookeeper::protocol::response::{Body, Response, StepResult, WatchEvent};

impl<'a> Turn<'a> {
    /// Starts the request in `frame`. If it has to wait, nothing is changed.
    pub fn start_request(&mut self, from: Attachment, frame: &[u8]) -> Result<(), Stop> {
        let mut reader = Reader::new(frame);
        let header = Header::decode(&mut reader)?;
        let needs_login = !matches!(header.opcode, opcode::AUTH | opcode::SASL | opcode::PING);
        if needs_login && !self.connection.login.is_admitted() {
            return Err(self.reject(header, ErrorCode::AuthRequired));
        }
        if self.refuse_if_read_only(header)? {
            return Ok(());
        }
        match Request::decode(header.opcode, &mut reader) {
            Ok(request) if self.is_for_view(&request) => {
                self.start_view_request(header, &request, frame.len())
            }
            Ok(Request::Auth { scheme, secret }) => self.add_auth(header, scheme, secret),
            Ok(Request::Sasl { token }) => self.continue_sasl(header, token),
            Ok(Request::Write(write)) => {
                self.update(from, header, ResultFormat::Single(write.opcode), &[write], frame.len())
            }
            Ok(Request::Multi(steps)) => {
                let format = ResultFormat::Multi(steps.iter().map(|step| step.opcode).collect());
                self.update(from, header, format, &steps, frame.len())
            }
            Ok(Request::Sync { path }) => {
                let caller = self.enqueue(header, Continuation::Sync { path: path.into() })?;
                self.shared.outbox.barrier(caller, path.len());
                Ok(())
            }
            Ok(Request::CloseSession) => {
                let caller = self.enqueue(header, Continuation::CloseSession(from.session))?;
                self.connection.phase = Phase::Leaving;
                self.submit_in_order(caller, from, znodes::Request::Close)
            }
            Ok(Request::Read(read)) if !self.connection.pipeline.is_empty() => {
                self.queue_read(from, header, read)
            }
            decoded => {
                self.require_idle()?;
                // Clients do not report a failed `setWatches`, and would wait for events forever.
                let closes_on_error =
                    matches!(decoded, Ok(Request::SetWatches(_) | Request::Unknown));
                let request = decoded.map_err(ErrorCode::from);
                match request.and_then(|request| self.answer_locally(from.session, request)) {
                    Err(error) if closes_on_error => return Err(self.reject(header, error)),
                    response => self.respond(header, &response),
                }
                Ok(())
            }
        }
    }

    /// Returns the place in the tree that this connection's `path` names.
    fn target<'p>(&self, path: &'p str) -> Target<'p> {
        match self.route(path) {
            Route::Lock(path) => Target { namespace: Namespace::BackupLock, path },
            Route::Main | Route::View => Target { namespace: Namespace::Main, path },
        }
    }

    fn update(
        &mut self,
        from: Attachment,
        header: Header,
        format: ResultFormat,
        writes: &[Write<'_>],
        bytes: usize,
    ) -> Result<(), Stop> {
        let namespace = self.target(writes.first().map_or("", |write| write.path)).namespace;
        let caller = self.enqueue(header, Continuation::Update(format, namespace, bytes))?;
        let pipeline = &mut self.connection.pipeline;
        pipeline.largest_write = pipeline.largest_write.max(bytes);

        let login = &self.connection.login;
        let mut translator = Translator::new(&self.shared.settings, login);
        let operations = writes
            .iter()
            .map(|write| translator.operation(write, self.target(write.path).path.into()));
        let operations = operations.collect();
        let credentials = login.credentials().clone();

        let enforces_quotas = self.shared.settings.enforce_quota && namespace == Namespace::Main;
        let request = if enforces_quotas {
            znodes::Request::UpdateWithinQuotas { credentials, operations }
        } else {
            znodes::Request::Update { namespace, credentials, operations }
        };
        self.submit_in_order(caller, from, request)
    }

    fn submit_in_order(
        &mut self,
        caller: Caller,
        from: Attachment,
        request: znodes::Request,
    ) -> Result<(), Stop> {
        let sequence = self.connection.next_sequence;
        self.connection.next_sequence += 1;
        self.submit(caller, &ZnodeCommand::Request { from, sequence, request })
    }

    fn answer_locally(&mut self, session: SessionId, request: Request<'_>) -> Response<'a> {
        match request {
            Request::Ping => Ok(Body::Empty),
            Request::Read(Read { query, path, watch }) => {
                self.read(session, query, self.target(path), watch)
            }
            Request::MultiRead(steps) => Ok(self.multi_read(session, &steps)),
            Request::GetEphemerals { prefix } => self.reads(session).ephemerals(prefix),
            Request::WhoAmI => Ok(self.reads(session).identities()),
            Request::AddWatch { path, kinds } => self.watch(path, kinds).map(|()| Body::Number(0)),
            Request::CheckWatches { path, kinds } => {
                self.shared.watches.check(self.id, self.target(path), kinds).map(|()| Body::Empty)
            }
            Request::RemoveWatches { path, kinds } => {
                self.shared.watches.check(self.id, self.target(path), kinds)?;
                self.shared.watches.remove(self.id, self.target(path), kinds);
                Ok(Body::Empty)
            }
            Request::SetWatches(watches) => self.restore_watches(&watches).map(|()| Body::Empty),
            Request::Reconfig => Err(ErrorCode::ReconfigDisabled),
            _ => Err(ErrorCode::Unimplemented),
        }
    }

    fn reads(&self, session: SessionId) -> Reads<'a, '_> {
        let caller = self.connection.login.credentials();
        Reads::new(self.context.tree.znodes(), session, caller, &self.read_bytes)
            .with_open_exists(self.shared.settings.open_exists)
    }

    /// Evaluates a read on the current tree.
    pub fn read(
        &mut self,
        session: SessionId,
        query: Query,
        target: Target<'_>,
        watch: bool,
    ) -> Response<'a> {
        let response = self.reads(session).query(query, target);
        if watch && let Some(kinds) = watch_kinds(query, &response) {
            self.shared.watches.add(self.id, self.connection.address.ip(), target, kinds)?;
        }
        response
    }

    /// Adds a read to the pipeline, if there is room for the response that it is likely to get.
    fn queue_read(&mut self, from: Attachment, header: Header, read: Read<'_>) -> Result<(), Stop> {
        let target = self.target(read.path);
        let connection = &mut *self.connection;
        if !connection.pipeline.has_room() {
            return Err(Stop::Blocked);
        }

        let growth = connection.pipeline.largest_write;
        let bytes = estimate_bytes(self.context.tree.znodes(), read.query, target, growth);
        let queued = QueuedRead {
            bytes: bytes.ok_or(Stop::Blocked)?,
            id: self.id,
            before: RequestPosition { from, sequence: connection.next_sequence },
            xid: header.xid,
            query: read.query,
            namespace: target.namespace,
            path: target.path.into(),
            watch: read.watch,
        };

        let room = CONNECTION_QUEUED_READ_BYTES_MAX.saturating_sub(connection.held.bytes());
        if !self.shared.queued_reads.lock().try_push(queued, connection.login.credentials(), room) {
            return Err(Stop::Blocked);
        }

        let continuation = Continuation::Read(from);
        connection.pipeline.push(Pending { header, started: self.context.now, continuation });
        Ok(())
    }

    fn multi_read(&self, session: SessionId, steps: &[Read<'_>]) -> Body<'a> {
        let mut reads = self.reads(session);
        let results = steps.iter().map(|step| StepResult {
            opcode: if step.query == Query::Data { opcode::GET_DATA } else { opcode::GET_CHILDREN },
            response: reads.query(step.query, self.target(step.path)),
        });
        Body::Steps(results.collect())
    }

    fn watch(&mut self, path: &str, kinds: WatchKinds) -> Result<(), ErrorCode> {
        self.shared.watches.add(self.id, self.connection.address.ip(), self.target(path), kinds)
    }

    fn restore_watches(&mut self, watches: &SetWatches<'_>) -> Result<(), ErrorCode> {
        let seen = watches.last_zxid_seen;
        self.restore(&watches.data, WatchKinds::DATA, |stat| match stat {
            Some(stat) => (stat.mzxid > seen).then_some(ZnodeChange::DataChanged),
            None => Some(ZnodeChange::Deleted),
        })?;
        self.restore(&watches.missing, WatchKinds::DATA, |stat| {
            stat.map(|_| ZnodeChange::Created)
        })?;
        self.restore(&watches.children, WatchKinds::CHILDREN, |stat| match stat {
            Some(stat) => (stat.pzxid > seen).then_some(ZnodeChange::ChildrenChanged),
            None => Some(ZnodeChange::Deleted),
        })?;
        self.restore(&watches.persistent, WatchKinds::PERSISTENT, |_| None)?;
        self.restore(&watches.recursive, WatchKinds::RECURSIVE, |_| None)
    }

    /// Watches each path again, or fires at once if `missed` infers a change from its Stat.
    fn restore(
        &mut self,
        paths: &[&str],
        kinds: WatchKinds,
        missed: impl Fn(Option<Stat>) -> Option<ZnodeChange>,
    ) -> Result<(), ErrorCode> {
        for path in paths {
            let target = self.target(path);
            let znode = self.context.tree.znodes().get(target.namespace, target.path);
            match missed(znode.map(|znode| znode.stat())) {
                Some(change) => {
                    let event = WatchEvent { change, path, zxid: None };
                    self.connection.notify(event, &mut self.shared.traffic);
                }
                None => self.watch(path, kinds)?,
            }
        }
        Ok(())
    }
}
