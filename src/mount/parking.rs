//! Stops the request threads between two requests, for which fuser has no call.
//!
//! The daemon sends its own mount one STATFS per thread. A thread that has answered such a request
//! waits here. Other requests stay in the kernel's queue, where any process can read them later.

use crate::util::statvfs::statvfs;
use parking_lot::{Condvar, Mutex};
use std::io;
use std::path::Path;

/// The place where request threads wait.
#[derive(Default)]
pub(super) struct Parking {
    state: Mutex<State>,
    released: Condvar,
}

#[derive(Default)]
struct State {
    /// The thread whose STATFS parks a request thread.
    sender: Option<u32>,
    /// The number of releases so far.
    round: u64,
    parked: usize,
}

impl Parking {
    pub fn round(&self) -> u64 {
        self.state.lock().round
    }

    /// Parks all `threads` of the mount at `root`, unless `round` ends first. Blocks while one of
    /// them is stuck.
    pub fn park(&self, round: u64, threads: usize, root: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.round == round {
            state.sender = Some(rustix::thread::gettid().as_raw_nonzero().get().unsigned_abs());
        }
        drop(state);

        (0..threads).try_for_each(|_| statvfs(root).map(drop))?;
        if self.state.lock().parked < threads {
            return Err(io::Error::other("the request threads did not stop"));
        }
        Ok(())
    }

    /// Calls `reply` for a STATFS from `thread`, and then waits if that request was meant to park.
    pub fn answer(&self, thread: u32, reply: impl FnOnce()) {
        let mut state = self.state.lock();
        reply();

        if state.sender == Some(thread) {
            let round = state.round;
            state.parked += 1;
            self.released.wait_while(&mut state, |state| state.round == round);
        }
    }

    /// Lets the threads read requests again.
    pub fn release(&self) {
        let mut state = self.state.lock();
        *state = State { round: state.round + 1, ..State::default() };
        self.released.notify_all();
    }
}
