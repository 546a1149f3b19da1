//! Runs callbacks when processes exit, using one thread that polls a pidfd per process.

use super::pidfd::has_exited;
use super::processes;
use crate::util::threads::Spawner;
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData};
use rustix::event::{EventfdFlags, eventfd};
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// A callback that runs on the watch's thread when the process exits. It must not block.
pub type OnEnd = Box<dyn FnOnce() + Send>;

/// Maximum number of events per `epoll_wait`.
const EVENTS_MAX: usize = 16;
/// The epoll key of the eventfd that stops the thread.
const STOP: u64 = u64::MAX;

/// Watches processes for exit, each under a key that the caller chooses (below `u64::MAX`).
pub struct ProcessWatch {
    shared: Arc<Shared>,
}

struct Shared {
    epoll: OwnedFd,
    /// An eventfd that ends the thread.
    stop: OwnedFd,
    watched: Mutex<HashMap<u64, Watch>>,
    /// Locked while a callback runs.
    is_suspended: Mutex<bool>,
}

struct Watch {
    process: u32,
    /// Closing it removes it from the epoll.
    pidfd: OwnedFd,
    on_exit: OnEnd,
}

impl ProcessWatch {
    /// Starts a thread that runs until `threads` stops.
    pub(crate) fn start_in(threads: &Spawner) -> io::Result<ProcessWatch> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let stop = eventfd(0, EventfdFlags::CLOEXEC)?;
        let shared =
            Arc::new(Shared { epoll, stop, watched: Mutex::default(), is_suspended: false.into() });
        shared.add(STOP, &shared.stop)?;

        let woken = Arc::clone(&shared);
        threads.on_stop(move || {
            let _ = rustix::io::write(&woken.stop, &1u64.to_ne_bytes());
        });
        threads.spawn("keepfs-processes", {
            let shared = shared.clone();
            move || shared.run()
        })?;
        Ok(ProcessWatch { shared })
    }

    /// Calls `on_exit` when `process` exits, replacing any earlier watch under `key`. Fails with
    /// `ESRCH` if the process no longer exists.
    pub fn watch(&self, key: u64, process: u32, on_exit: OnEnd) -> io::Result<()> {
        let pidfd = processes::pidfd(process)?;
        let mut watched = self.shared.watched.lock();
        watched.remove(&key);
        self.shared.add(key, &pidfd)?;
        watched.insert(key, Watch { process, pidfd, on_exit });
        Ok(())
    }

    /// Waits for a running callback, and runs no further one.
    pub(crate) fn suspend(&self) {
        *self.shared.is_suspended.lock() = true;
    }

    /// Returns the watched processes by key.
    pub(crate) fn processes(&self) -> HashMap<u64, u32> {
        self.shared.watched.lock().iter().map(|(key, watch)| (*key, watch.process)).collect()
    }

    /// Cancels the watch under `key`, if there is one.
    pub fn forget(&self, key: u64) {
        self.shared.watched.lock().remove(&key);
    }
}

impl Shared {
    fn add(&self, key: u64, fd: &OwnedFd) -> io::Result<()> {
        let data = EventData::new_u64(key);
        Ok(epoll::add(&self.epoll, fd, data, epoll::EventFlags::IN)?)
    }

    fn run(&self) {
        let mut events = Vec::with_capacity(EVENTS_MAX);
        loop {
            events.clear();
            // An interrupted wait leaves `events` empty.
            let _ = epoll::wait(&self.epoll, spare_capacity(&mut events), None);
            for event in &events {
                let key = event.data.u64();
                let is_suspended = self.is_suspended.lock();
                if key == STOP || *is_suspended {
                    return;
                }
                if let Some(on_exit) = self.take_if_exited(key) {
                    on_exit();
                }
            }
        }
    }

    /// Removes and returns the callback for `key` if its process has exited. It polls again because
    /// the key may have been reassigned since the event.
    fn take_if_exited(&self, key: u64) -> Option<OnEnd> {
        let mut watched = self.watched.lock();
        let Watch { pidfd, .. } = watched.get(&key)?;
        if has_exited(pidfd) { watched.remove(&key).map(|watch| watch.on_exit) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::unbounded;
    use std::process::{Child, Command};
    use std::time::Duration;

    fn sleeper() -> Child {
        Command::new("sleep").arg("60").spawn().expect("sleep starts")
    }

    fn kill(mut child: Child) {
        child.kill().expect("the child is running");
        child.wait().expect("the child exits");
    }

    #[test]
    fn exit_is_reported_once_and_only_for_watched_processes() {
        let threads = crate::util::threads::ThreadGroup::default();
        let watch = ProcessWatch::start_in(&threads).unwrap();
        let (sender, receiver) = unbounded();
        let [kept, canceled, replaced] = [sleeper(), sleeper(), sleeper()];
        for (key, child) in [(1, &replaced), (2, &canceled), (1, &kept)] {
            let (sender, pid) = (sender.clone(), child.id());
            watch.watch(key, pid, Box::new(move || sender.send(pid).unwrap())).unwrap();
        }
        watch.forget(2);
        let pid = kept.id();
        [canceled, replaced, kept].into_iter().for_each(kill);
        assert_eq!(receiver.recv_timeout(Duration::from_secs(10)), Ok(pid));
        // The channel closes when no callback is left.
        drop(sender);
        let next = receiver.recv_timeout(Duration::from_secs(10));
        assert_eq!(next, Err(crossbeam_channel::RecvTimeoutError::Disconnected));
        assert!(watch.watch(3, pid, Box::new(|| ())).is_err());
    }
}
