//! A batching queue with many senders and one receiver.
//!
//! The receiver takes all queued items at once. Items that arrive while it works form the next
//! batch, and a batch costs one wake-up.

use crate::util::waker::Waker;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::Instant;

/// A multi-producer, single-consumer queue that is drained in batches.
pub struct Mailbox<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
    emptied: Condvar,
    /// The waker to use instead of `filled`, for a receiver that blocks in `poll`.
    waker: Option<Arc<Waker>>,
}

struct State<T> {
    items: Vec<T>,
    closed: bool,
    /// Whether the receiver is asleep, so that the next sender must wake it.
    asleep: bool,
    /// The number of senders that wait for the queue to drain.
    blocked_senders: usize,
}

/// The result of [`Mailbox::take`] or [`Mailbox::look`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// At least one item was taken.
    Items,
    /// No item arrived in time.
    TimedOut,
    /// The mailbox is closed and empty.
    Closed,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Mailbox {
            state: Mutex::new(State {
                items: Vec::new(),
                closed: false,
                asleep: false,
                blocked_senders: 0,
            }),
            filled: Condvar::new(),
            emptied: Condvar::new(),
            waker: None,
        }
    }
}

impl<T> Mailbox<T> {
    /// Creates a mailbox whose receiver polls `waker` and takes items with [`Mailbox::look`].
    pub fn with_bell(waker: Arc<Waker>) -> Mailbox<T> {
        Mailbox { waker: Some(waker), ..Mailbox::default() }
    }

    /// Queues an item and wakes the receiver. Returns the item as the error if the mailbox is
    /// closed.
    pub fn send(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(item);
        }
        state.items.push(item);
        let asleep = std::mem::take(&mut state.asleep);
        drop(state);
        self.wake(asleep);
        Ok(())
    }

    /// Queues a batch and wakes the receiver once. Returns the batch as the error if the mailbox is
    /// closed.
    pub(crate) fn send_all<I: Iterator<Item = T>>(&self, items: I) -> Result<(), I> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(items);
        }

        state.items.extend(items);
        let asleep = std::mem::take(&mut state.asleep);
        drop(state);

        self.wake(asleep);
        Ok(())
    }

    /// Queues an item without waking the receiver, which takes it with the next batch or after
    /// [`Mailbox::rouse`]. Drops the item if the mailbox is closed.
    pub fn leave(&self, item: T) {
        let mut state = self.state.lock();
        if !state.closed {
            state.items.push(item);
        }
    }

    /// Wakes the receiver if any item is queued.
    pub fn rouse(&self) {
        let mut state = self.state.lock();
        let asleep = !state.items.is_empty() && std::mem::take(&mut state.asleep);
        drop(state);
        self.wake(asleep);
    }

    /// Queues a batch, first blocking while `limit` or more items are queued. Drops the batch if
    /// the mailbox is closed.
    pub fn send_all_within(&self, limit: usize, items: impl IntoIterator<Item = T>) {
        let mut state = self.state.lock();
        while state.items.len() >= limit && !state.closed {
            state.blocked_senders += 1;
            self.emptied.wait(&mut state);
            state.blocked_senders -= 1;
        }
        if !state.closed {
            state.items.extend(items);
            let asleep = std::mem::take(&mut state.asleep);
            drop(state);
            self.wake(asleep);
        }
    }

    fn wake(&self, asleep: bool) {
        match &self.waker {
            Some(waker) if asleep => waker.ring(),
            None if asleep => drop(self.filled.notify_one()),
            _ => {}
        }
    }

    /// Moves all queued items to `into`, which must be empty, without blocking.
    ///
    /// If there are none and `will_sleep` is set, the next sender triggers the waker.
    pub fn look(&self, into: &mut Vec<T>, will_sleep: bool) -> Taken {
        debug_assert!(into.is_empty());
        let mut state = self.state.lock();
        state.asleep = state.items.is_empty() && will_sleep;
        match (state.items.is_empty(), state.closed) {
            (true, true) => return Taken::Closed,
            (true, false) => return Taken::TimedOut,
            (false, _) => std::mem::swap(&mut state.items, into),
        }
        if state.blocked_senders > 0 {
            self.emptied.notify_all();
        }
        Taken::Items
    }

    /// Moves all queued items to `into`, which must be empty. Waits for the first item until
    /// `deadline`, or forever if it is `None`.
    pub fn take(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> Taken {
        debug_assert!(into.is_empty());
        let mut state = self.state.lock();
        while state.items.is_empty() {
            if state.closed {
                return Taken::Closed;
            }
            state.asleep = true;
            match deadline {
                None => self.filled.wait(&mut state),
                Some(deadline) => {
                    let timed_out = self.filled.wait_until(&mut state, deadline).timed_out();
                    if timed_out && state.items.is_empty() && !state.closed {
                        state.asleep = false;
                        return Taken::TimedOut;
                    }
                }
            }
        }
        std::mem::swap(&mut state.items, into);
        if state.blocked_senders > 0 {
            self.emptied.notify_all();
        }
        Taken::Items
    }

    /// Sleeps until `deadline` or until the mailbox is closed. New items do not end the sleep.
    pub fn rest(&self, deadline: Instant) {
        let mut state = self.state.lock();
        while !state.closed && !self.filled.wait_until(&mut state, deadline).timed_out() {}
    }

    /// Returns the number of queued items.
    pub fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    /// Returns whether no item is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Rejects further items. The receiver takes the remaining ones and then gets
    /// [`Taken::Closed`].
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        self.filled.notify_all();
        self.emptied.notify_all();
        self.waker.iter().for_each(|waker| waker.ring());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use std::time::Duration;

    #[test]
    fn queued_items_form_one_batch_and_survive_closing() {
        let mailbox = Mailbox::default();
        (1..=3).for_each(|n| mailbox.send(n).unwrap());
        mailbox.close();
        assert_eq!(mailbox.send(4), Err(4));
        let mut batch = Vec::new();
        assert_eq!(mailbox.take(&mut batch, None), Taken::Items);
        assert_eq!(std::mem::take(&mut batch), [1, 2, 3]);
        assert_eq!(mailbox.take(&mut batch, None), Taken::Closed);
    }

    #[test]
    fn the_waker_fires_only_for_a_sleeping_receiver() {
        let waker = Arc::new(Waker::new().unwrap());
        let was_woken = || {
            let mut fds = [PollFd::new(&*waker, PollFlags::IN)];
            let is_ready = poll(&mut fds, Some(&Timespec::default())).unwrap() > 0;
            waker.hush();
            is_ready
        };
        let (mailbox, mut batch) = (Mailbox::with_bell(waker.clone()), Vec::new());
        assert_eq!(mailbox.look(&mut batch, false), Taken::TimedOut);
        mailbox.send(1).unwrap();
        assert!(!was_woken());
        assert_eq!(mailbox.look(&mut batch, true), Taken::Items);
        assert_eq!(std::mem::take(&mut batch), [1]);
        assert_eq!(mailbox.look(&mut batch, true), Taken::TimedOut);
        mailbox.rouse();
        assert!(!was_woken(), "nothing is queued");
        mailbox.leave(2);
        assert!(!was_woken(), "the item is deferred");
        mailbox.send(3).unwrap();
        assert!(was_woken());
        assert_eq!(mailbox.look(&mut batch, true), Taken::Items);
        assert_eq!(std::mem::take(&mut batch), [2, 3]);
        mailbox.close();
        assert!(was_woken());
        assert_eq!(mailbox.look(&mut batch, true), Taken::Closed);
    }

    #[test]
    fn deferred_items_arrive_with_the_next_wake_up() {
        let mailbox = Arc::new(Mailbox::default());
        let (batch_sender, batches) = std::sync::mpsc::channel();
        let receiver = std::thread::spawn({
            let mailbox = mailbox.clone();
            move || {
                let mut batch = Vec::new();
                while mailbox.take(&mut batch, None) == Taken::Items {
                    batch_sender.send(std::mem::take(&mut batch)).unwrap();
                }
            }
        });
        let wait_until_asleep = || while !mailbox.state.lock().asleep {};
        for wake in [|mailbox: &Mailbox<u8>| mailbox.send(2).unwrap(), Mailbox::rouse] {
            wait_until_asleep();
            mailbox.leave(1);
            assert!(mailbox.state.lock().asleep && mailbox.len() == 1);
            wake(&mailbox);
            assert_eq!(batches.recv().unwrap()[0], 1);
        }
        mailbox.rouse();
        mailbox.close();
        receiver.join().unwrap();
        assert!(batches.recv().is_err(), "there was nothing");
    }

    #[test]
    fn a_full_mailbox_blocks_senders_until_it_is_drained() {
        let mailbox = Arc::new(Mailbox::default());
        mailbox.send(1).unwrap();
        let sender = std::thread::spawn({
            let mailbox = mailbox.clone();
            move || mailbox.send_all_within(1, [2, 3])
        });
        while mailbox.state.lock().blocked_senders == 0 {
            assert!(!sender.is_finished());
            std::thread::yield_now();
        }
        let mut batch = Vec::new();
        mailbox.take(&mut batch, None);
        assert_eq!(std::mem::take(&mut batch), [1]);
        sender.join().unwrap();
        mailbox.take(&mut batch, Some(Instant::now() + Duration::from_secs(5)));
        assert_eq!(batch, [2, 3]);
    }

    #[test]
    fn rest_ends_early_only_on_close() {
        let mailbox = Arc::new(Mailbox::default());
        let closer = std::thread::spawn({
            let mailbox = mailbox.clone();
            move || {
                mailbox.send(1).unwrap();
                // The second wake-up finds that the rest went on after the first.
                for _ in 0..2 {
                    while !mailbox.filled.notify_one() {
                        std::thread::yield_now();
                    }
                }
                mailbox.close();
            }
        });
        let start = Instant::now();
        mailbox.rest(start + Duration::from_secs(3600));
        assert!(start.elapsed() < Duration::from_secs(1800));
        assert_eq!(mailbox.send(2), Err(2), "it was closed before");
        closer.join().unwrap();
    }

    #[test]
    fn a_deadline_ends_the_wait() {
        let mailbox = Mailbox::<u8>::default();
        let deadline = Some(Instant::now() + Duration::from_millis(5));
        assert_eq!(mailbox.take(&mut Vec::new(), deadline), Taken::TimedOut);
    }
}
