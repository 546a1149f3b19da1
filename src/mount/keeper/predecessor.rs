//! Finds the mounts that an earlier daemon has left with its keepers.

use super::DIRECTORY;
use super::process::CHECK_INTERVAL;
use super::protocol::{Contact, Description, MountRequest};
use crate::cluster::kept_session::KeptSession;
use crate::error::Error;
use crate::mount::saved::{SavedMount, TooOld};
use crate::mount::{JobRegistry, guard};
use crate::procfs::{mountinfo, processes};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long a start waits for the previous daemon to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a takeover reserves for itself before the keeper begins to fail requests.
const MARGIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How many daemons may try to resume a session whose lease has ended.
const LATE_STARTS_MAX: u8 = 3;

/// A mount that waits for a daemon.
pub(crate) struct Predecessor {
    pub(in crate::mount) contact: Contact,
    /// `None` after a crash.
    pub(in crate::mount) saved: Option<SavedMount>,
    /// The session that the mount's client must resume.
    pub session: Option<KeptSession>,
    /// When the keeper begins to fail requests.
    expires: Instant,
}

/// The mounts that a starting daemon will take over.
#[derive(Default)]
pub(crate) struct Predecessors {
    /// The mount in the daemon's settings.
    pub primary: Option<Predecessor>,
    /// The mounts that mount(8) requested, outermost first.
    pub extra: Vec<Predecessor>,
}

impl Predecessors {
    /// Finds the kept mounts of the daemon with the directory `state`, and ends those that it will
    /// not serve. `primary` is the canonical mount point in its settings.
    ///
    /// A new session ends the old one. Unless all sessions are resumed, this therefore waits for
    /// the jobs of the previous daemon to stop.
    ///
    /// Fails with [`Error::Refused`] if that daemon is too old. Its mounts stay with their keepers.
    pub fn find(
        state: &Path,
        is_persistent: bool,
        primary: Option<&Path>,
    ) -> Result<Predecessors, Error> {
        let jobs = JobRegistry::within(state);
        let sockets = fs::read_dir(state.join(DIRECTORY)).into_iter().flatten().flatten();
        let sockets = Vec::from_iter(sockets.map(|entry| entry.path()));

        // A refusal must come before any mount is ended, or has its locks voided.
        let contact = |socket| Predecessor::at(socket).map_err(|error| failure(socket, error));
        let contacted = sockets.iter().map(PathBuf::as_path).map(contact);
        let contacted = contacted.collect::<Result<Vec<_>, _>>()?;

        let mut found = Predecessors::default();
        let mut resumed = 0;
        for (socket, kept) in sockets.iter().zip(contacted) {
            let failed = |error| failure(socket, error);
            let Some(kept) = kept else {
                let _ = fs::remove_file(socket);
                continue;
            };

            let is_wanted = kept.request().is_some() || Some(&*kept.mount().point) == primary;
            if !(is_persistent && is_wanted && kept.is_mounted()) {
                log::info!("{}: ending the previous daemon's mount", kept.mount().point.display());
                kept.contact.unmount().map_err(failed)?;
                let _ = fs::remove_file(socket);
                continue;
            }

            match kept.session {
                Some(_) => resumed += 1,
                None if jobs.has_jobs() => kept.contact.expire().map_err(failed)?,
                None => {}
            }
            match kept.request() {
                Some(_) => found.extra.push(kept),
                None => found.primary = Some(kept),
            }
        }

        if resumed == 0 || resumed < sockets.len() {
            jobs.wait_for_all();
        }
        guard::log_earlier_kills(state);
        found.extra.sort_by_key(|kept| kept.mount().point.clone());
        Ok(found)
    }

    /// Returns the session that the daemon's own client must resume.
    pub fn session(&self) -> Option<KeptSession> {
        self.primary.as_ref()?.session
    }
}

/// Returns the error for the user if the mount of the keeper at `socket` cannot be taken over.
fn failure(socket: &Path, error: io::Error) -> Error {
    if !TooOld::is_cause_of(&error) {
        return Error::file("take over the mount of the keeper at", socket)(error);
    }

    Error::Refused(format!(
        "the keeper at {} holds the mount of a keepfs older than 0.1.9: start 0.1.9 as the step \
         between, or end the mount with `keepfs stop`",
        socket.display()
    ))
}

/// Counts a start after a crash, and returns whether too many have gone by without a lease. Each
/// attempt to resume renews the session, so its locks would neither be used nor pass on.
fn is_restart_loop(contact: &Contact) -> bool {
    let holdings = &contact.shared.holdings;
    holdings.update_header(|header| {
        let is_late = crate::cluster::clock::now() > header.deadline;
        header.late_starts = header.late_starts.saturating_add(is_late.into());
    });

    let late_starts = holdings.header().late_starts;
    if late_starts == LATE_STARTS_MAX + 1 {
        let point = contact.greeting.mount.point.display();
        log::warn!("{point}: its daemon keeps failing, so its locks are given up");
    }
    late_starts > LATE_STARTS_MAX
}

impl Predecessor {
    /// Contacts a keeper once its daemon has exited. Returns `None` if the keeper is gone.
    fn at(socket: &Path) -> io::Result<Option<Predecessor>> {
        const GONE: [ErrorKind; 3] =
            [ErrorKind::ConnectionRefused, ErrorKind::ConnectionReset, ErrorKind::NotFound];
        let deadline = Instant::now() + EXIT_TIMEOUT;

        loop {
            let contact = match Contact::open(socket) {
                Err(error) if GONE.contains(&error.kind()) => return Ok(None),
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    log::warn!("{}: {error}; its mount is replaced", socket.display());
                    // A keeper of any version exits without its socket.
                    fs::remove_file(socket)?;
                    std::thread::sleep(CHECK_INTERVAL);
                    return Ok(None);
                }
                opened => opened?,
            };

            let daemon = contact.greeting.daemon;
            let is_late = Instant::now() >= deadline;
            match contact.greeting.patience_left {
                Some(left) if is_late || !processes::is_alive(daemon) => {
                    return Predecessor::new(contact, Instant::now() + left).map(Some);
                }
                None if is_late => {
                    return Err(io::Error::other(format!("process {daemon} still serves it")));
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn new(contact: Contact, expires: Instant) -> io::Result<Predecessor> {
        contact.shared.holdings.update_header(|header| header.successor = std::process::id());

        let notes = &contact.shared.notes;
        let saved = match notes.state().and_then(|state| SavedMount::decode(&state)) {
            Ok(saved) => Some(saved),
            Err(error) if TooOld::is_cause_of(&error) => return Err(error),
            Err(error) => {
                let point = contact.greeting.mount.point.display();
                log::warn!("{point}: {error}; continuing as after a crash");
                None
            }
        };

        let session = saved.as_ref().filter(|_| !notes.is_expired()).and_then(|it| it.session);
        let session = session.or(contact.shared.holdings.header().session);
        let session = session.filter(|_| saved.is_some() || !is_restart_loop(&contact));
        Ok(Predecessor { contact, saved, session, expires })
    }

    pub(in crate::mount) fn mount(&self) -> &Description {
        &self.contact.greeting.mount
    }

    /// Returns how much longer the daemon may wait for the cluster, if no call is to fail. Returns
    /// `None` if calls already do.
    pub fn time_left(&self) -> Option<Duration> {
        Some(self.expires.checked_duration_since(Instant::now())?.saturating_sub(MARGIN))
    }

    /// Returns the request for an additional mount, or `None` for the primary one.
    pub fn request(&self) -> Option<&MountRequest> {
        self.mount().request.as_ref()
    }

    pub(in crate::mount) fn is_mounted(&self) -> bool {
        mountinfo::at(&self.mount().point).is_some_and(|it| it.device == self.mount().device)
    }
}
