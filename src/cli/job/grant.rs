//! A lock with the session it was granted in, and the watch over that session.
//!
//! flock(2) does not say in which session it was granted, and `.keepfs/status` only which one is
//! believed now. But sessions never come back: one that is believed before and after the call is
//! the one of the grant. If another is believed afterwards, the lock is asked for once more,
//! without waiting: that is granted if it is ours or free, and refused if somebody else has it.
//!
//! A session is believed for two thirds of its timeout after it was last confirmed, and the cluster
//! waits for all of it. So who loses it has a third for ending what it protected.

use super::lockable::{Lockable, Server, Teller};
use super::wanted::{Denied, Wanted};
use crate::error::Error;
use crate::mount::proc::processes;
use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::{ClockId, clock_gettime};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How often the session is looked at, at least.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// A lock that was held a moment ago.
pub struct Grant {
    /// Which of the files it is of.
    pub index: usize,
    pub token: Option<String>,
    server: Server,
    session: Session,
    /// Tells whether it has been broken, where that can be known.
    teller: Option<Teller>,
}

/// What the daemon said of its session.
#[derive(Clone, Debug)]
struct Session {
    id: String,
    /// When it may be believed no longer, unless it is confirmed; by [`now`].
    until: Duration,
    timeout: Duration,
    /// The daemon's process, in its own pid namespace.
    daemon: u32,
}

impl Grant {
    /// Takes the lock, and calls `queued` before it waits for it. `Ok(None)`: it was granted, and
    /// lost at once.
    pub fn take(
        wanted: &Wanted,
        of: &[Lockable],
        queued: &dyn Fn(),
    ) -> Result<Result<Option<Grant>, Denied>, Error> {
        let mut before: Vec<Option<Session>> = Vec::new();
        for lockable in of {
            before.push(believed(&lockable.server())?);
        }
        let index = match wanted.take(of, queued) {
            Ok(index) => index,
            Err(denied) => return Ok(Err(denied)),
        };
        let (lockable, mut before) = (&of[index], before.swap_remove(index));
        loop {
            let token = lockable.token();
            let after = believed(&lockable.server())?;
            match after {
                Some(session) if before.as_ref().is_some_and(|before| before.id == session.id) => {
                    let server = lockable.server();
                    let teller = lockable.teller(wanted.shared);
                    return Ok(Ok(Some(Grant { index, token, server, session, teller })));
                }
                _ => before = after,
            }
            if !wanted.take_again(lockable) {
                return Ok(Ok(None));
            }
        }
    }

    /// Looks at the session from now on, on a thread of its own: a mount may take long to answer.
    /// Fails if threads are used up.
    pub fn watch(&self) -> io::Result<Watch> {
        let (tell, told) = unbounded();
        let (server, session) = (self.server.clone(), self.session.clone());
        let Session { until, timeout, .. } = session;
        let (teller, token) = (self.teller.clone(), self.token.clone());
        let is_broken =
            move || teller.as_ref().and_then(|it| it.confirms(token.as_ref())) == Some(false);
        let look = move || look_after(&server, &session, &is_broken, &tell);
        std::thread::Builder::new().name("session".into()).spawn(look)?;
        Ok(Watch { told, until, timeout, lost: false })
    }
}

/// Tells until when the session may be believed, again and again; or `None`, and ends.
fn look_after(
    server: &Server,
    session: &Session,
    is_broken: &dyn Fn() -> bool,
    tell: &Sender<Option<Duration>>,
) {
    // Its end is noticed at once. In another pid namespace the number may mean somebody else, whose
    // end then only makes us look.
    let mut daemon = processes::pidfd(session.daemon).ok();
    loop {
        let asked = now();
        let still = match server.status_now() {
            // An operator has taken it.
            Ok(Some(_)) if is_broken() => Some(None),
            Ok(Some(status)) if status.session.as_ref() == Some(&session.id) => {
                Some(Some(asked + Duration::from_millis(status.session_left_ms)))
            }
            // A daemon that stands still says nothing; what it said last holds as long as it said.
            Ok(None) => None,
            Ok(Some(_)) | Err(_) => Some(None),
        };
        if let Some(still) = still
            && (tell.send(still).is_err() || still.is_none())
        {
            return;
        }
        if wait_for_end(daemon.as_ref(), LOOK_EVERY.min(session.timeout / 12)) {
            daemon = None;
        }
    }
}

/// Whether the process has ended within that time.
fn wait_for_end(process: Option<&OwnedFd>, within: Duration) -> bool {
    let Some(process) = process else {
        std::thread::sleep(within);
        return false;
    };
    let within = Timespec::try_from(within).ok();
    poll(&mut [PollFd::new(process, PollFlags::IN)], within.as_ref()).is_ok_and(|ready| ready > 0)
}

/// Hears whether the session of a grant is still believed.
pub struct Watch {
    /// Until when it may be; `None`: it is not any more.
    told: Receiver<Option<Duration>>,
    until: Duration,
    timeout: Duration,
    lost: bool,
}

impl Watch {
    /// Whether the lock is lost, or may be: a daemon that does not answer says nothing.
    pub fn is_lost(&mut self) -> bool {
        for told in self.told.try_iter() {
            match told {
                Some(until) => self.until = until,
                None => self.lost = true,
            }
        }
        self.lost = self.lost || now() >= self.until;
        self.lost
    }

    /// Nobody else has the lock before this moment and as long again as it takes to kill somebody:
    /// a twelfth of the session's timeout.
    pub fn last_moment(&self) -> Duration {
        self.until + self.timeout / 4
    }
}

/// Since the host was started, the time it was suspended included.
pub fn now() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

fn believed(server: &Server) -> Result<Option<Session>, Error> {
    let asked = now();
    let status = server.status()?;
    Ok(status.session.map(|id| Session {
        id,
        until: asked + Duration::from_millis(status.session_left_ms),
        timeout: Duration::from_millis(status.session_timeout_ms),
        daemon: status.pid,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_heard_of_in_time_counts_as_lost() {
        let (tell, told) = unbounded();
        let watch = |until| Watch {
            told: told.clone(),
            until,
            timeout: Duration::from_secs(3),
            lost: false,
        };
        let (past, future) = (now(), now() + Duration::from_secs(60));
        assert!(watch(past).is_lost());
        assert!(!watch(future).is_lost());
        tell.send(Some(future)).unwrap();
        assert!(!watch(past).is_lost());
        tell.send(None).unwrap();
        let mut lost = watch(future);
        assert!(lost.is_lost());
        tell.send(Some(future)).unwrap();
        assert!(lost.is_lost(), "it does not come back");
    }
}
