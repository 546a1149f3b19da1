//! Defers the wake-ups that a series of callbacks requests until the series ends.
//!
//! A task that is woken by the first callback would otherwise handle the results a few at a time.

use std::cell::RefCell;
use std::task::Waker;

thread_local! {
    /// The tasks to wake when this thread's batch ends, or `None` outside a batch.
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `callbacks`, and then wakes the tasks that they have passed to [`wake`].
pub(crate) fn run(callbacks: impl FnOnce()) {
    let outer = DEFERRED.replace(Some(Vec::new()));
    callbacks();
    DEFERRED.replace(outer).into_iter().flatten().for_each(wake);
}

/// Wakes a task at the end of this thread's batch, or at once outside a batch.
pub(crate) fn wake(waker: Waker) {
    DEFERRED.with_borrow_mut(|deferred| match deferred {
        Some(wakers) => wakers.push(waker),
        None => waker.wake(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl std::task::Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn a_wake_up_waits_only_for_the_outermost_batch() {
        let task = Arc::new(Task::default());
        run(|| {
            run(|| wake(task.clone().into()));
            assert_eq!(task.0.load(Relaxed), 0);
        });
        assert_eq!(task.0.load(Relaxed), 1);

        wake(task.clone().into());
        assert_eq!(task.0.load(Relaxed), 2);
    }
}
