//! The listener for inbound connections. It authorizes each authenticated peer and serves it on its
//! own thread. An observer's connection passes to the handler after the handshake.

mod bootstrap;
pub(crate) mod preauth;
mod table;

pub(super) use table::Remote;

use super::handshake::{Hello, Permissions, Purpose, TurnedAway};
use super::identity::{Role, Subject};
use super::log_limit::LogLimiter;
use super::peer_connection::PeerConnection;
use super::rpc::bulk::Bulk;
use super::rpc::enroll;
use super::wire::framed::{Frames, invalid, kind};
use super::{PeerHandler, Shared, liveness_probe};
use crate::error::Error;
use crate::replica::PeerMessage;
use crate::tree::ReplicaId;
use crate::util::descriptors;
use crate::util::host_names::OwnPort;
use parking_lot::Mutex;
use preauth::{FirstFrame, InboundConnection, Preauth};
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use table::{ConnectionTable, MountUse, Slot};

/// The connections that the kernel queues, for the observers of a replica that has just failed.
const BACKLOG: i32 = 4096;
/// Delay after a failed `accept`, for example when file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A process that sent a message within this time counts as alive, and no other may connect under
/// its replica id.
const LIVENESS_WINDOW: Duration = Duration::from_secs(2);
/// How long a second process is remembered after its last attempt.
const DUPLICATE_LIFETIME: Duration = Duration::from_secs(5);

/// A replica's listening socket. It is bound before anything else is opened, so a second process
/// with the same configuration fails immediately.
pub struct Listener {
    port: OwnPort,
    address: SocketAddr,
    state: Mutex<State>,
    /// The most files that this process may open.
    descriptors: usize,
    connections: ConnectionTable,
    /// Limits the log lines that peers can cause.
    log: LogLimiter,
}

#[derive(Default)]
struct State {
    /// For each replica, the boot id of its connected process and the time of its last message.
    active_processes: BTreeMap<ReplicaId, (u64, Instant)>,
    duplicates: BTreeMap<ReplicaId, Duplicate>,
}

/// A process that was rejected because another is connected under its replica id.
struct Duplicate {
    address: IpAddr,
    first_attempt: Instant,
    last_attempt: Instant,
}

/// The shared state that a connection's thread needs.
#[derive(Clone)]
struct Context {
    shared: Arc<Shared>,
    bulk: Bulk,
    handler: Arc<dyn PeerHandler>,
}

impl Listener {
    /// Binds the socket.
    ///
    /// # Errors
    /// [`Error::Network`], with advice if the port is in use or the address is not local.
    pub fn bind(listen: &str) -> Result<Listener, Error> {
        let failed = |source: io::Error| Error::Network {
            attempt: "listen on",
            address: listen.to_string(),
            source: match source.kind() {
                ErrorKind::AddrInUse => io::Error::new(
                    ErrorKind::AddrInUse,
                    "the port is in use; stop the process that has it, or choose another port \
                     with --listen",
                ),
                ErrorKind::AddrNotAvailable => io::Error::new(
                    ErrorKind::AddrNotAvailable,
                    "this host has no such address; --listen takes one of its own",
                ),
                _ => source,
            },
        };
        let port = OwnPort::bind(listen).map_err(failed)?;
        let socket = port.socket();
        let address = socket.local_addr().map_err(failed)?;
        socket.set_nonblocking(true).map_err(failed)?;
        rustix::net::listen(socket, BACKLOG).map_err(|error| failed(error.into()))?;

        let descriptors = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |it| it as usize);
        Ok(Listener {
            port,
            address,
            state: Mutex::default(),
            descriptors,
            connections: ConnectionTable::new(descriptors),
            log: LogLimiter::default(),
        })
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn run(
        &self,
        shared: Arc<Shared>,
        bulk: Bulk,
        handler: Arc<dyn PeerHandler>,
    ) -> Result<(), Error> {
        let threads = shared.threads.spawner();
        let context = Context { shared, bulk, handler };
        Ok(threads.spawn("accept", move || accept(&context))?)
    }

    pub(super) fn stop(&self) {
        self.connections.close();

        // The shutdown wakes the accept thread's `poll`.
        let _ = rustix::net::shutdown(self.port.socket(), rustix::net::Shutdown::Both);
    }
}

impl Remote {
    fn of(subject: &Subject, hello: &Hello) -> Remote {
        match subject.role {
            Role::Mount if hello.purpose == Purpose::Observe => {
                Remote::Mount(subject.incarnation, MountUse::Following)
            }
            Role::Mount => Remote::Mount(subject.incarnation, MountUse::Call),
            Role::Replica if hello.from.0 == 0 => Remote::Joining,
            Role::Replica => Remote::Replica(hello.from),
        }
    }
}

fn accept(context: &Context) {
    let listener = &context.shared.listener;
    let mut preauth = Preauth::new(listener.descriptors);
    while !context.shared.stopping() {
        let socket = listener.port.socket();
        match preauth.wait(socket, || context.shared.credentials().server()) {
            Ok(connections) => {
                for connection in connections {
                    let from = connection.from;
                    if let Err(error) = serve(context, connection) {
                        listener.log.warn(format_args!("connection from {from}: {error}"));
                    }
                }
            }
            Err(_)
                if context.shared.stopping() || !std::ptr::eq(socket, listener.port.socket()) => {}
            Err(error) => {
                listener.log.warn(format_args!("cannot accept connections: {error}"));
                std::thread::sleep(ACCEPT_RETRY_DELAY);
            }
        }
    }
}

/// Starts the thread for a connection that has presented a certificate or a token.
fn serve(context: &Context, mut inbound: InboundConnection) -> io::Result<()> {
    let remote = match &inbound.first {
        FirstFrame::Hello(hello) => Remote::of(&inbound.wire.subject()?, hello),
        FirstFrame::Redeem(redeem) if enroll::is_authentic(&context.shared, redeem) => {
            Remote::Joining
        }
        FirstFrame::Redeem(_) => return Err(invalid("the token is not from this cluster")),
    };
    let share = match remote {
        Remote::Replica(_) => None,
        Remote::Mount(..) | Remote::Joining => {
            let share = descriptors::Kind::Observer.take();
            Some(
                share
                    .ok_or_else(|| io::Error::other(format!("refused: {}", descriptors::SPENT)))?,
            )
        }
    };

    let slot = context.shared.listener.connections.insert(remote, inbound.wire.stream().clone());
    let slot = match slot {
        Err(_) if context.shared.stopping() => return Ok(()),
        slot => Arc::new(slot?),
    };
    inbound.wire.set_reservation(Arc::new((slot.clone(), share)));

    let threads = &context.shared.threads;
    let context = context.clone();
    Ok(threads.spawn("from-peer", move || {
        let address = inbound.from;
        if let Err(error) = handle_connection(&context, &slot, inbound) {
            log_closed(&context.shared, address, &error);
        }
    })?)
}

/// Logs why a connection has ended, unless one side just closed it.
pub(super) fn log_closed(shared: &Shared, address: SocketAddr, cause: &io::Error) {
    if cause.kind() != ErrorKind::UnexpectedEof && !shared.stopping() {
        shared
            .listener
            .log
            .warn_once(format!("connection from {} is closed: {cause}", address.ip()));
    }
}

/// Completes the handshake and serves the connection until it closes.
fn handle_connection(context: &Context, slot: &Slot, inbound: InboundConnection) -> io::Result<()> {
    if !bootstrap::screen(&context.shared, &*context.handler, &inbound)? {
        return Ok(());
    }

    let InboundConnection { wire, first, from } = inbound;
    let hello = match first {
        FirstFrame::Hello(hello) => hello,
        FirstFrame::Redeem(redeem) => {
            let frames = Frames::new(wire);
            return enroll::serve(&context.shared, &*context.handler, frames, &redeem);
        }
    };
    let subject = wire.subject()?;
    let mut frames = Frames::new(wire);
    let applied = context.handler.applied();
    let verdict =
        context.shared.authorize(&subject, &hello, applied).and_then(|(welcome, permissions)| {
            context.shared.check_release(frames.wire(), &subject, &hello)?;
            if hello.purpose == Purpose::Messages {
                context.shared.listener.admit(&subject.name, &hello, from.ip())?;
            }
            slot.mark_admitted();
            Ok((welcome, permissions))
        });
    frames.send(kind::WELCOME, &verdict.as_ref().map(|(welcome, _)| welcome))?;
    let permissions = match verdict {
        Ok((_, permissions)) => permissions,
        Err(rejection) => {
            let name = &subject.name;
            let log = &context.shared.listener.log;
            log.warn_once(format!("rejected {name} at {}: {rejection}", from.ip()));
            return Ok(());
        }
    };
    match hello.purpose {
        Purpose::Messages => {
            read_messages(context, PeerConnection::new(frames, subject, hello, permissions)?)
        }
        Purpose::Bulk => {
            // Ignore any replica id that a mount claims.
            let from = if permissions == Permissions::Mount { ReplicaId(0) } else { hello.from };
            let reads_whole_tree = permissions != Permissions::Mount
                || context.handler.reads_whole_tree(subject.incarnation);
            context.bulk.serve_request(from, permissions, reads_whole_tree, frames)
        }
        Purpose::Join => answer_join(context, frames, &subject),
        Purpose::Observe => {
            let key = frames.wire().key()?;
            Arc::clone(&context.handler).observe(&subject, key, frames)
        }
    }
}

impl Listener {
    /// Registers the dialer as its replica's active process. Rejects a second process, as would run
    /// on a copy of the data directory.
    fn admit(&self, name: &str, hello: &Hello, address: IpAddr) -> Result<(), TurnedAway> {
        let mut state = self.state.lock();
        if let Some(&(boot_id, last_message)) = state.active_processes.get(&hello.from)
            && boot_id != hello.start
            && last_message.elapsed() < LIVENESS_WINDOW
        {
            let now = Instant::now();
            state.duplicates.retain(|_, it| now < it.last_attempt + DUPLICATE_LIFETIME);
            let new = Duplicate { address, first_attempt: now, last_attempt: now };
            state.duplicates.entry(hello.from).or_insert(new).last_attempt = now;

            return Err(TurnedAway {
                speaker: boot_id,
                ..format!(
                    "another process is connected as replica {} ({name}); if this one runs on a \
                     copy of its data directory, stop it",
                    hello.from
                )
                .into()
            });
        }
        state.active_processes.insert(hello.from, (hello.start, Instant::now()));
        Ok(())
    }

    /// A replica that restarts after a power cut is rejected too, but only within the window.
    pub(super) fn duplicates(&self) -> BTreeMap<ReplicaId, IpAddr> {
        let lasts = |it: &Duplicate| {
            it.last_attempt > it.first_attempt + LIVENESS_WINDOW
                && it.last_attempt.elapsed() < DUPLICATE_LIFETIME
        };

        let state = self.state.lock();
        state
            .duplicates
            .iter()
            .filter(|(_, it)| lasts(it))
            .map(|(id, it)| (*id, it.address))
            .collect()
    }

    /// Closes every connection for which `keep` returns `false`.
    pub(super) fn retain_connections(&self, keep: impl Fn(&Remote) -> bool) {
        self.connections.retain(keep);
    }

    /// Closes the admitted connections of mounts whose token `admits` rejects.
    pub(super) fn retain_mounts(&self, admits: impl Fn(u64) -> bool) {
        self.connections.retain_mounts(admits);
    }

    /// Records a message from this process. Fails if another process has taken over the replica id,
    /// which can happen while this one is paused.
    pub(super) fn record_activity(&self, hello: &Hello) -> io::Result<()> {
        let mut state = self.state.lock();
        let active =
            state.active_processes.entry(hello.from).or_insert((hello.start, Instant::now()));
        if active.0 != hello.start {
            let text = format!("another process is now connected as replica {}", hello.from);
            return Err(io::Error::other(text));
        }
        active.1 = Instant::now();
        Ok(())
    }

    /// Returns whether `peer` has sent a message within [`LIVENESS_WINDOW`].
    pub(super) fn is_active(&self, peer: ReplicaId) -> bool {
        self.state
            .lock()
            .active_processes
            .get(&peer)
            .is_some_and(|(_, last_message)| last_message.elapsed() < LIVENESS_WINDOW)
    }

    /// Returns whether a process of `peer` has a message connection open.
    pub(super) fn is_connected(&self, peer: ReplicaId) -> bool {
        self.state.lock().active_processes.contains_key(&peer)
    }

    /// Unregisters a disconnected process, so that another can connect under its replica id.
    fn unregister(&self, hello: &Hello) {
        let mut state = self.state.lock();
        if state.active_processes.get(&hello.from).is_some_and(|active| active.0 == hello.start) {
            state.active_processes.remove(&hello.from);
        }
    }
}

fn read_messages(context: &Context, connection: PeerConnection) -> io::Result<()> {
    let hello = connection.hello().clone();
    if let Some(link) = context.shared.links.lock().get(&hello.from) {
        link.end_backoff();
    }

    let result = receive_until_closed(context, connection);
    context.shared.listener.unregister(&hello);
    liveness_probe::probe_after_disconnect(&context.shared, &*context.handler, hello.from);
    result
}

/// Reads messages until the connection closes. After the first batch, the `PeerReader` takes over
/// if there is one.
fn receive_until_closed(context: &Context, mut connection: PeerConnection) -> io::Result<()> {
    let Context { shared, handler, .. } = context;
    loop {
        handler.received(connection.id(), connection.receive(shared, &**handler)?);
        connection = shared.receiver.lend(connection)?;
    }
}

/// Serves a join request. Its name and incarnation must match the certificate.
fn answer_join(context: &Context, mut frames: Frames, subject: &Subject) -> io::Result<()> {
    if let PeerMessage::Join { id, name, address, incarnation, level } =
        frames.expect(kind::MESSAGE)?
    {
        let result = if (&name, incarnation) == (&subject.name, subject.incarnation) {
            context.handler.join(&name, &address, incarnation, level)
        } else {
            Err(format!("the certificate of {} is not valid for {name:?}", subject.name))
        };
        frames.send(kind::MESSAGE, &PeerMessage::MemberAnswer { id, result })?;
    }
    Ok(())
}
