//! A caller that is alone has the replica's thread woken on the core where it was asked.
//!
//! Left to itself the kernel wakes a thread on an idle core. To wake that core takes a third as
//! long as a quick disk does, while the core of whoever rings is awake, and about to be free.
//! So the sleeper is confined to it, until it is awake. Then it has the cores of its process, as
//! they are by then: `taskset` may have come between.

use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// So many changes in a row had no other beside them: whoever rings will have nothing else to do.
const ALONE: u32 = 4;

/// Where the thread that drives may run.
#[derive(Default)]
pub(super) struct Affinity {
    sleeper: Option<Pid>,
    is_confined: bool,
    /// Changes in a row that were asked for while no other was.
    alone: u32,
}

impl Affinity {
    /// Something is asked for, while `others` wait for their answers.
    pub(super) fn count(&mut self, others: usize) {
        self.alone = if others == 0 { self.alone.saturating_add(1) } else { 0 };
    }

    /// This thread drives from now on.
    pub(super) fn take_up(&mut self) {
        self.sleeper = Some(gettid());
    }

    /// Before it is woken by this thread. It stays where it is if the process is not allowed here.
    pub(super) fn call_over(&mut self) {
        let core = sched_getcpu();
        if self.alone < ALONE || self.is_confined || core >= CpuSet::MAX_CPU {
            return;
        }
        let Some(sleeper) = self.sleeper else { return };
        let mut here = CpuSet::new();
        here.set(core);
        self.is_confined = of_process().is_some_and(|allowed| allowed.is_set(core))
            && sched_setaffinity(Some(sleeper), &here).is_ok();
    }

    /// By the thread that drives, when it is awake.
    pub(super) fn set_free(&mut self) {
        if let Some(allowed) = std::mem::take(&mut self.is_confined).then(of_process).flatten() {
            // It can fail only if all of them were taken away: then the kernel has chosen others.
            let _ = sched_setaffinity(None, &allowed);
        }
    }
}

/// The cores of the main thread, which is never confined.
fn of_process() -> Option<CpuSet> {
    sched_getaffinity(Some(getpid())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many cores this thread is allowed after another has called it over.
    fn called_over(affinity: &mut Affinity) -> u32 {
        std::thread::scope(|scope| scope.spawn(|| affinity.call_over()).join().unwrap());
        sched_getaffinity(None).unwrap().count()
    }

    #[test]
    fn only_a_caller_that_is_alone_confines_the_sleeper_and_only_until_it_wakes() {
        let all = sched_getaffinity(None).unwrap().count();
        let mut affinity = Affinity::default();
        affinity.take_up();
        (0..ALONE).for_each(|_| affinity.count(0));
        assert_eq!(called_over(&mut affinity), 1);
        assert_eq!(called_over(&mut affinity), 1);
        affinity.set_free();
        assert_eq!(sched_getaffinity(None).unwrap().count(), all);
        affinity.count(1);
        assert_eq!(called_over(&mut affinity), all);
    }
}
