//! The visibility watermark: the highest zxid whose invalidations are complete.

use crate::mount::in_flight::{InFlight, Step};
use crate::tree::Zxid;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A callback that runs once: on the thread that advances the watermark, or at once on the
/// caller's.
pub type OnVisible = Box<dyn FnOnce() + Send>;

/// The watermark and the callbacks that wait for it.
#[derive(Default)]
pub struct Watermark {
    state: Mutex<State>,
    in_flight: InFlight,
}

#[derive(Default)]
struct State {
    reached: Zxid,
    waiting: BTreeMap<Zxid, Vec<(OnVisible, Step)>>,
}

impl Watermark {
    /// Creates a watermark whose waiting callbacks are steps of `in_flight`.
    pub(super) fn new(in_flight: InFlight) -> Watermark {
        Watermark { state: Mutex::default(), in_flight }
    }

    /// Runs `callback` once every change up to `zxid` is visible.
    pub fn after(&self, zxid: Zxid, callback: OnVisible) {
        let mut state = self.state.lock();
        if zxid > state.reached {
            state.waiting.entry(zxid).or_default().push((callback, self.in_flight.begin()));
            return;
        }
        drop(state);
        callback();
    }

    pub fn reached(&self) -> Zxid {
        self.state.lock().reached
    }

    /// Runs all waiting and future callbacks, because no more invalidations will follow.
    pub fn close(&self) {
        self.advance(Zxid::MAX - 1);
    }

    /// Raises the watermark to `zxid` and runs the callbacks that are due.
    pub fn advance(&self, zxid: Zxid) {
        let due = {
            let mut state = self.state.lock();
            state.reached = state.reached.max(zxid);

            let later = state.waiting.split_off(&(zxid + 1));
            std::mem::replace(&mut state.waiting, later)
        };
        for (callback, _step) in due.into_values().flatten() {
            callback();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn a_barrier_runs_when_its_zxid_is_reached_and_not_before() {
        let watermark = Watermark::default();
        let ran = Arc::new(AtomicUsize::new(0));
        let count = |ran: &Arc<AtomicUsize>| {
            let ran = Arc::clone(ran);
            Box::new(move || {
                ran.fetch_add(1, Ordering::Relaxed);
            })
        };
        watermark.advance(5);
        watermark.after(5, count(&ran));
        assert_eq!(ran.load(Ordering::Relaxed), 1);
        watermark.after(7, count(&ran));
        watermark.advance(6);
        assert_eq!(ran.load(Ordering::Relaxed), 1);
        watermark.advance(9);
        assert_eq!(ran.load(Ordering::Relaxed), 2);
    }
}
