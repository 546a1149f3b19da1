//! Lets a guard sleep while the lease is valid and its daemon has no news.

use crate::cluster::clock;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use rustix::time::{timerfd_create, timerfd_settime};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// Other processes than the daemon do not announce their changes.
const SLEEP_MAX: Duration = Duration::from_secs(1);

pub(super) struct Alarm {
    /// It runs on the lease's clock, which a suspended host does not stop.
    timer: OwnedFd,
    /// A socket with a byte for each change of the header. It closes when the daemon exits.
    daemon: OwnedFd,
}

impl Alarm {
    pub fn new(daemon: impl AsFd) -> io::Result<Alarm> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        Ok(Alarm { timer, daemon: daemon.as_fd().try_clone_to_owned()? })
    }

    /// Sleeps until `deadline` at most, or until the header changes. Fails without a daemon.
    pub fn sleep_until(&self, deadline: u64) -> io::Result<()> {
        let end =
            Duration::from_nanos(deadline).min(Duration::from_nanos(clock::now()) + SLEEP_MAX);
        assert!(!end.is_zero(), "a time of zero would disarm the timer");

        let it_value = Timespec::try_from(end).map_err(io::Error::other)?;
        let once = Itimerspec { it_value, it_interval: Timespec::default() };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once)?;

        let mut ready = [&self.daemon, &self.timer].map(|fd| PollFd::new(fd, PollFlags::IN));
        poll(&mut ready, None)?;

        if !ready[0].revents().is_empty() && rustix::io::read(&self.daemon, &mut [0; 64])? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::holdings::HoldingsFile;

    #[test]
    fn a_sleep_ends_at_a_change_at_its_deadline_or_with_the_daemon() {
        let holdings = HoldingsFile::create().unwrap();
        let alarm = Alarm::new(holdings.watch_header().unwrap()).unwrap();
        let announced = || rustix::io::ioctl_fionread(&alarm.daemon).unwrap();

        holdings.update_header(|header| header.is_ending = true);
        assert_eq!(announced(), 1);
        alarm.sleep_until(u64::MAX).unwrap();
        assert_eq!(announced(), 0);

        let deadline = clock::now() + 20_000_000;
        holdings.update_header(|_| ());
        alarm.sleep_until(deadline).unwrap();
        assert!(clock::now() >= deadline);

        drop(holdings);
        assert!(alarm.sleep_until(u64::MAX).is_err());
    }
}
