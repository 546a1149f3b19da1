//! The main loop of a keeper process.

use super::protocol::{self, Contact, EXPIRE, Greeting, RETIRE, Shared};
use super::root::Root;
use super::stand_in::{REVIEW_INTERVAL, StandIn};
use crate::mount::adapter;
use crate::mount::kernel::root_note::RootReplies;
use crate::mount::kernel::{KernelNotifier, Pages};
use crate::mount::pending::request_timeout;
use crate::mount::saved::Closes;
use crate::procfs::processes;
use crate::tree::Ino;
use crate::util::threads;
use crossbeam_channel::{Receiver, bounded};
use fuser::Notifier;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::ControlFlow;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between checks of the daemon and of the socket's file.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a retiring keeper waits for its invalidation of the attributes.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(5);

enum Phase {
    /// The daemon serves the mount. Its main thread has exited if `dying_since` is set.
    Served {
        dying_since: Option<Instant>,
    },
    /// Requests wait. With `closes`, the stand-in holds them. They stay in the kernel's queue if it
    /// cannot resend, and while a crashed daemon may still be answering some.
    Waiting {
        until: Instant,
        closes: Option<Closes>,
    },
    Failing,
}

struct KeeperProcess {
    greeting: Greeting,
    shared: Shared,
    link: UnixStream,
    /// The daemon's pidfd, unless it was gone at the start.
    daemon: Option<OwnedFd>,
    /// The descriptor from which the daemon reads. Its last close fails the requests in progress.
    unanswered: Option<File>,
    root_note: Option<File>,
    /// Set once the daemon has left.
    stand_in: Option<StandIn>,
    socket: PathBuf,
    listener: UnixListener,
    clients: Vec<UnixStream>,
    kernel: Arc<KernelNotifier>,
    resender: Notifier,
    phase: Phase,
    /// Disconnects when the attributes are invalidated.
    invalidated: Option<Receiver<()>>,
}

/// Keeps a mount until it is unmounted or taken over. Standard input is the link to the daemon, and
/// standard output listens at `socket`.
pub(crate) fn run(socket: &Path) -> io::Result<()> {
    // Some may be files of this mount. Once the daemon has left, only the loop below can answer
    // their closes.
    let inherited = processes::detach_self_with_files(super::NAME)?;
    threads::detach("inherited files", move || drop(inherited))?;

    let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut files = protocol::receive_files(&link)?.files.into_iter();
    let unanswered = files.next();
    let root_note = files.next();
    let Contact { greeting, shared, stream: link } = Contact::receive(link)?;
    let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;

    let device = shared.device.try_clone()?.into();
    let mut keeper = KeeperProcess {
        kernel: Arc::new(KernelNotifier::resume(device, Ino(greeting.mount.root), false)),
        resender: adapter::notifier(&shared.device)?,
        daemon: processes::pidfd(greeting.daemon).ok(),
        unanswered,
        root_note,
        stand_in: None,
        greeting,
        shared,
        link,
        socket: socket.to_owned(),
        listener,
        clients: Vec::new(),
        phase: Phase::Served { dying_since: None },
        invalidated: None,
    };
    while keeper.kernel.is_connected() {
        keeper.advance()?;
        if keeper.serve_clients()?.is_break() {
            break;
        }
        keeper.wait();
    }
    Ok(())
}

impl KeeperProcess {
    fn wait(&self) {
        let mut timeout = CHECK_INTERVAL;
        let mut sources = vec![PollFd::new(&self.listener, PollFlags::IN)];
        sources.extend(self.clients.iter().map(|client| PollFd::new(client, PollFlags::IN)));

        // Polling the device of a served mount would wake this process for every request.
        match &self.phase {
            Phase::Served { .. } => sources.push(PollFd::new(&self.link, PollFlags::IN)),
            Phase::Waiting { closes, .. } => {
                timeout = REVIEW_INTERVAL;
                if closes.is_some() {
                    sources.push(PollFd::new(&self.shared.device, PollFlags::IN));
                }
            }
            Phase::Failing => sources.push(PollFd::new(&self.shared.device, PollFlags::IN)),
        }
        let _ = poll(&mut sources, Timespec::try_from(timeout).ok().as_ref());
    }

    fn advance(&mut self) -> io::Result<()> {
        match &mut self.phase {
            Phase::Served { .. } if is_readable(&self.link) => {
                let mut link = io::BufReader::new(&self.link);
                let closes = bincode::decode_from_std_read(&mut link, bincode::config::standard());
                self.start_waiting(closes.ok())?;
            }
            Phase::Served { dying_since: Some(since) } if since.elapsed() >= CHECK_INTERVAL => {
                // A thread of the dead daemon is in an invalidation, which waits for a request.
                // That request may already have taken effect, so no successor may get it.
                self.start_waiting(None)?;
                let _ = self.resender.resend();
                self.start_failing()?;
            }
            Phase::Served { dying_since } if processes::is_dying(self.greeting.daemon) => {
                dying_since.get_or_insert_with(Instant::now);
            }
            Phase::Waiting { until, .. } if Instant::now() >= *until => self.start_failing()?,
            Phase::Waiting { closes: closes @ None, .. } if self.daemon.iter().all(is_readable) => {
                if self.resender.resend().is_ok() {
                    let closes = closes.insert(Closes::after_crash(&self.shared.holdings));
                    // A saved state means that no daemon has read a request since.
                    if self.shared.notes.state()?.is_empty() {
                        self.stand_in.iter_mut().for_each(|it| it.sort_out_resent(closes));
                    }
                }
                self.unanswered = None;
            }
            Phase::Waiting { closes: Some(closes), .. } => {
                self.stand_in.iter_mut().for_each(|stand_in| stand_in.serve(Some(closes)));
            }
            Phase::Failing => self.stand_in.iter_mut().for_each(|stand_in| stand_in.serve(None)),
            Phase::Served { .. } | Phase::Waiting { .. } => {}
        }
        Ok(())
    }

    /// Invalidates all attributes, and the root's listing. The kernel needs those of a directory to
    /// use a name in it, so no path leads to cached data any more.
    fn start_waiting(&mut self, closes: Option<Closes>) -> io::Result<()> {
        let mount = &self.greeting.mount;
        let _ = self.kernel.invalidate_inode(Ino(mount.root), Pages::Keep);

        let mut closes = closes.filter(|_| can_resend(&self.resender));
        let waits = closes.as_mut().map(|closes| std::mem::take(&mut closes.time_left));
        let max_wait = mount.request_timeout.map(request_timeout::max_wait);
        let (done, invalidated) = bounded(0);
        let replies = self.root_note.as_ref().and_then(RootReplies::read);
        let root = replies.map(|replies| Root::new(replies, invalidated.clone()));
        let waits = waits.unwrap_or_default();
        self.stand_in = Some(StandIn::new(&self.shared, root, max_wait, waits)?);

        let patience = mount.patience.min(max_wait.unwrap_or(Duration::MAX));
        self.phase = Phase::Waiting { until: Instant::now() + patience, closes };

        let invalidate = self.invalidation();
        let mut link = self.link.try_clone()?;
        let socket = self.socket.clone();
        let kernel = Arc::clone(&self.kernel);
        let root = Ino(mount.root);
        self.invalidated = Some(invalidated);

        Ok(threads::detach("attributes", move || {
            invalidate();
            let _ = link.write_all(&[0]);
            let _ = kernel.invalidate_inode(root, Pages::Invalidate);
            drop(done);
            exit_when_removed(&socket);
        })?)
    }

    /// Voids the saved locks and waits. Other calls fail only if they cannot be resent.
    fn expire(&mut self) -> io::Result<()> {
        match &mut self.phase {
            Phase::Waiting { closes: Some(closes), .. } => {
                *closes = Closes::after_crash(&self.shared.holdings);
                self.shared.notes.set_expired()?;
                self.stand_in.iter_mut().for_each(StandIn::fail_waits);
                self.stand_in.iter_mut().for_each(|stand_in| stand_in.review(Some(closes)));
                self.advance()
            }
            Phase::Waiting { .. } => self.start_failing(),
            Phase::Served { .. } | Phase::Failing => Ok(()),
        }
    }

    /// Starts to fail requests. Cached pages stay, so that programs in the mount run on.
    fn start_failing(&mut self) -> io::Result<()> {
        self.shared.notes.set_expired()?;

        let holds_reads = matches!(self.phase, Phase::Waiting { closes: Some(_), .. });
        self.stand_in.iter_mut().for_each(|stand_in| stand_in.holds_reads = holds_reads);
        self.phase = Phase::Failing;
        self.unanswered = None;
        self.advance()
    }

    /// Returns a function that invalidates the attributes of every inode that the kernel holds now.
    fn invalidation(&self) -> impl FnOnce() + Send + use<> {
        let held = self.stand_in.as_ref().map_or_else(Vec::new, StandIn::inodes);
        let held = held.into_iter().chain([self.greeting.mount.root]);
        let kernel = Arc::clone(&self.kernel);
        move || held.for_each(|ino| drop(kernel.invalidate_inode(Ino(ino), Pages::Keep)))
    }

    /// Greets new clients and executes their requests. Breaks if the keeper is retired.
    fn serve_clients(&mut self) -> io::Result<ControlFlow<()>> {
        while let Ok((client, _)) = self.listener.accept() {
            if self.greet(&client).is_ok() {
                self.clients.push(client);
            }
        }

        for mut client in std::mem::take(&mut self.clients) {
            match (receive(&client), &self.phase) {
                (Ok(None), _) => {}
                (_, Phase::Served { .. }) => continue,
                (Ok(Some(EXPIRE)), _) => {
                    self.expire()?;
                    let _ = client.write_all(&[EXPIRE]);
                }
                (Ok(Some(RETIRE)), _) => {
                    self.retire(client)?;
                    return Ok(ControlFlow::Break(()));
                }
                _ => continue,
            }
            self.clients.push(client);
        }
        Ok(ControlFlow::Continue(()))
    }

    fn retire(&mut self, mut successor: UnixStream) -> io::Result<()> {
        if let Some(invalidated) = &self.invalidated {
            let _ = invalidated.recv_timeout(INVALIDATION_TIMEOUT);
        }

        let stand_in = self.stand_in.as_mut().expect("the daemon has left");
        let time_left = stand_in.hand_over(&self.resender)?;
        let time_left = bincode::encode_to_vec(time_left, bincode::config::standard());

        successor.set_nonblocking(false)?;
        successor.write_all(&[&[RETIRE], &time_left.unwrap_or_default()[..]].concat())
    }

    fn greet(&self, client: &UnixStream) -> io::Result<()> {
        protocol::check_user(client)?;
        client.set_nonblocking(true)?;

        let patience_left = match &self.phase {
            Phase::Served { .. } => None,
            Phase::Waiting { until, .. } => Some(until.saturating_duration_since(Instant::now())),
            Phase::Failing => Some(Duration::ZERO),
        };
        Greeting { patience_left, ..self.greeting.clone() }.send(client, &self.shared)
    }
}

/// Asks the kernel by trying. No process may hold a request, so that none is moved.
fn can_resend(resender: &Notifier) -> bool {
    resender.resend().is_ok()
}

fn is_readable(source: impl AsFd) -> bool {
    poll(&mut [PollFd::new(&source, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
}

/// Returns the next byte, or `None` if none has arrived. Fails at the end of the stream.
fn receive(mut stream: &UnixStream) -> io::Result<Option<u8>> {
    let mut byte = [0];
    match stream.read_exact(&mut byte) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(|()| Some(byte[0])),
    }
}

/// Ends the process once its socket is gone, because no daemon could find it. May block on a disk.
fn exit_when_removed(socket: &Path) {
    while socket.try_exists().unwrap_or(true) {
        std::thread::sleep(CHECK_INTERVAL);
    }
    std::process::exit(0);
}
