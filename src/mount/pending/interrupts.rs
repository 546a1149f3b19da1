//! Interruption of waiting requests whose thread has a pending signal.
//!
//! The mount answers the kernel's INTERRUPT requests with ENOSYS, so the kernel stops sending them.
//! A blocked thread then sees neither Ctrl-C nor `kill -9` until it gets its reply. While any
//! request waits, a thread therefore polls the signal state of each waiter in `/proc`.
//!
//! INTERRUPT cannot replace the polling:
//!
//! * One ENOSYS turns it off for the life of a connection, and a connection that was taken over may
//!   have had one.
//! * The kernel sends it for a request's first signal only. A close or a backup request waits on
//!   after SIGCHLD, and must still end at a later SIGKILL.
//! * Linux 6.9 to 7.2 have races between an interrupt and the resend of a handover.

use super::waiters::{Wait, WaitOutcome, WaiterId, WaiterInfo, Waiters};
use crate::procfs::processes::{
    Interruption, has_termination_signal, interruption, is_alive, is_being_killed,
};
use crate::util::clock::thread_cpu_time;
use crate::util::threads::{SpawnError, Spawner};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum interval between scans, well below a delay that a person notices.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After a scan the thread rests for this many times the CPU time that the scan took. Wall time
/// would stretch the rest on a busy host.
const REST_FACTOR: u32 = 10;
/// The longest that a deadline goes unnoticed during a rest.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Starts the polling thread. It ends when `waiters` is closed.
pub fn start(threads: &Spawner, waiters: Arc<Waiters>) -> Result<(), SpawnError> {
    let closed = Arc::clone(&waiters);
    threads.on_stop(move || closed.close());

    threads.spawn_blocking("keepfs-interrupts", move || {
        let (mut pause, mut next_scan) = (POLL_INTERVAL, Instant::now());
        let mut suspects = BTreeSet::new();
        while let Some(watched) = waiters.next_poll(pause) {
            let mut deadlines = Deadlines::of(&watched);
            deadlines.expire(&waiters);
            if Instant::now() >= next_scan {
                let began = thread_cpu_time();
                suspects = scan(&waiters, &watched, &suspects, &mut deadlines);
                next_scan = Instant::now() + thread_cpu_time().saturating_sub(began) * REST_FACTOR;
            }
            pause = next_scan
                .saturating_duration_since(Instant::now())
                .clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
        }
    })
}

/// The waits that have a deadline, the earliest last.
struct Deadlines(Vec<(Instant, WaiterId)>);

impl Deadlines {
    fn of(watched: &[WaiterInfo]) -> Deadlines {
        let mut all: Vec<_> =
            watched.iter().filter_map(|waiter| Some((waiter.deadline?, waiter.id))).collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        Deadlines(all)
    }

    /// Ends the waits whose deadline has passed. Reads nothing from `/proc`.
    fn expire(&mut self, waiters: &Waiters) {
        while let Some((_, id)) = self.0.pop_if(|(deadline, _)| *deadline <= Instant::now()) {
            waiters.end_one(id, WaitOutcome::TimedOut);
        }
    }
}

/// Interrupts the waiters that have a signal. Returns those that may have one, which are
/// interrupted if the next scan finds the same.
fn scan(
    waiters: &Waiters,
    watched: &[WaiterInfo],
    suspects: &BTreeSet<WaiterId>,
    deadlines: &mut Deadlines,
) -> BTreeSet<WaiterId> {
    let mut next_suspects = BTreeSet::new();
    for waiter in watched {
        let certain = match signal_state(waiter) {
            Interruption::None => false,
            Interruption::Certain => true,
            Interruption::Perhaps => {
                next_suspects.insert(waiter.id);
                suspects.contains(&waiter.id)
            }
        };
        if certain {
            waiters.end_one(waiter.id, WaitOutcome::Interrupted);
        }
        deadlines.expire(waiters);
    }
    next_suspects
}

/// Returns whether the waiter's thread has a signal that ends this kind of wait.
fn signal_state(waiter: &WaiterInfo) -> Interruption {
    match waiter.id.0 {
        _ if waiter.thread == 0 => Interruption::None,
        // EINTR for any other signal would hide the stream's result, and a shell gets SIGCHLD all
        // the time.
        Wait::Close(_) if is_being_killed(waiter.thread) => Interruption::Certain,
        Wait::Close(_) => Interruption::None,
        // A shell that handles Ctrl-C expects it to interrupt the write, but SIGCHLD must not.
        Wait::BackupRequest(_) if has_termination_signal(waiter.thread) => Interruption::Certain,
        Wait::BackupRequest(_) => Interruption::None,
        // Between two requests of one system call, a signal is left for the second request.
        Wait::Reopen(_) if is_alive(waiter.thread) => Interruption::None,
        _ => interruption(waiter.thread),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::pending::waiters::Waiter;
    use crate::tree::Ino;
    use crossbeam_channel::{Receiver, unbounded};

    fn enter(
        waiters: &Waiters,
        wait: Wait,
        thread: u32,
        wait_ms: Option<u64>,
    ) -> Receiver<WaitOutcome> {
        let (sender, receiver) = unbounded();
        let deadline = wait_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        let on_end = Box::new(move |end| sender.send(end).unwrap());
        waiters.register(wait, Waiter { session: None, thread, deadline, on_end });
        receiver
    }

    #[test]
    fn deadlines_expire_without_a_scan() {
        let waiters = Waiters::default();
        let [far, due, never] = [(1, Some(3_600_000)), (2, Some(0)), (3, None)]
            .map(|(zxid, wait_ms)| enter(&waiters, Wait::Range(Ino(9), zxid), 0, wait_ms));
        Deadlines::of(&waiters.next_poll(Duration::ZERO).unwrap()).expire(&waiters);
        assert_eq!(due.try_recv(), Ok(WaitOutcome::TimedOut));
        assert!(far.try_recv().is_err() && never.try_recv().is_err());
    }

    #[test]
    fn a_wait_ends_when_its_thread_exits_or_its_deadline_passes() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        child.wait().unwrap();
        let waiters = Arc::new(Waiters::default());
        let threads = crate::util::threads::ThreadGroup::default();
        start(&threads, waiters.clone()).unwrap();
        let gone = enter(&waiters, Wait::Range(Ino(9), 1), child.id(), None);
        let late = enter(&waiters, Wait::Range(Ino(9), 2), std::process::id(), Some(60));
        let stays = enter(&waiters, Wait::Range(Ino(9), 3), std::process::id(), None);
        let outside = enter(&waiters, Wait::Range(Ino(9), 4), 0, None);
        let long = Duration::from_secs(10);
        assert_eq!(gone.recv_timeout(long), Ok(WaitOutcome::Interrupted));
        assert_eq!(late.recv_timeout(long), Ok(WaitOutcome::TimedOut));
        assert!(stays.try_recv().is_err() && outside.try_recv().is_err());
        waiters.close();
        threads.stop();
        assert_eq!(Arc::strong_count(&waiters), 1, "the thread has ended");
    }
}
