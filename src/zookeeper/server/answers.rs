//! Carries the cluster's answers to the server's thread, with one wake-up for each batch.

use crate::cluster::{Answer, Done};
use crate::util::wake_batch;
use crate::zookeeper::gateway::Call;
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::Waker;

/// The receiving end. The gateway bounds the number of answers.
#[derive(Default)]
pub(super) struct Answers {
    inbox: Arc<Mutex<Inbox>>,
    /// The inbox's second buffer.
    taken: Vec<(Call, Answer)>,
}

#[derive(Default)]
struct Inbox {
    answers: Vec<(Call, Answer)>,
    /// The receiving task, unless a wake-up is under way.
    receiver: Option<Waker>,
}

impl Answers {
    /// Returns the callback that delivers the answer to `call`.
    pub fn callback(&self, call: Call) -> Done {
        let inbox = Arc::clone(&self.inbox);
        Box::new(move |answer| {
            let mut inbox = inbox.lock();
            inbox.answers.push((call, answer));
            let receiver = inbox.receiver.take();
            drop(inbox);

            receiver.into_iter().for_each(wake_batch::wake);
        })
    }

    /// Takes the answers that have arrived. The next ones wake `receiver`.
    pub fn take(&mut self, receiver: &Waker) -> impl Iterator<Item = (Call, Answer)> {
        let mut inbox = self.inbox.lock();
        inbox.receiver.get_or_insert_with(|| receiver.clone());
        std::mem::swap(&mut inbox.answers, &mut self.taken);

        self.taken.drain(..)
    }
}
