//! The loop that applies the rule to one set of problems, and starts the commands.

use super::Notifier;
use super::message::{Letter, Message, Recipient};
use super::rule::{Moment, Rule, View};
use super::store::Store;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::subscriptions::Subscription;
use crate::error::Error;
use crate::util::escape;
use crate::util::threads::{self, Shutdown};
use crossbeam_channel::{Receiver, Sender, unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A message whose command has ended, and whether that has taken it.
type Outcome = (Message, bool);

/// What a desk has to work on at one moment.
#[derive(Default)]
pub(super) struct Duty {
    pub view: View,
    /// Whether this replica sends. Otherwise it only notes how long each problem has lasted.
    pub sends: bool,
    pub subscriptions: Arc<[Subscription]>,
}

pub(super) struct Desk {
    notifier: Arc<Notifier>,
    name: &'static str,
    store: Store,
    rule: Rule,
    /// Whether the rule has the stored entries.
    is_sending: bool,
    /// When the entries are written, if they have changed.
    save_at: Option<Instant>,
    started: Instant,
    /// The rule bounds them.
    outcomes: (Sender<Outcome>, Receiver<Outcome>),
    stop: Arc<ProgressTracker>,
}

impl Desk {
    pub fn new(notifier: Arc<Notifier>, name: &'static str, store: Store) -> Desk {
        Desk {
            notifier,
            name,
            store,
            rule: Rule::default(),
            is_sending: false,
            save_at: None,
            started: Instant::now(),
            outcomes: unbounded(),
            stop: Arc::default(),
        }
    }

    /// Works until the daemon stops. The commands that still run then are killed.
    pub fn run(mut self, duty: fn(&Notifier) -> Duty) {
        loop {
            let outcome = Shutdown::current().recv_timeout(&self.outcomes.1, INTERVAL);
            for (message, is_taken) in outcome.into_iter().chain(self.outcomes.1.try_iter()) {
                self.rule.finish(self.now(), &message, is_taken);
            }
            self.save();

            if Shutdown::current().is_stopping() {
                return self.stop.stop("keepfs is stopping");
            }
            self.step(&duty(&self.notifier));
            self.notifier.set_failing(self.name, self.rule.failing());
        }
    }

    fn now(&self) -> Moment {
        Moment { uptime: self.started.elapsed(), unix: jiff::Timestamp::now().as_second() }
    }

    fn step(&mut self, duty: &Duty) {
        if duty.sends != self.is_sending {
            let entries = duty.sends.then(|| self.store.load().ok()).flatten();
            self.is_sending = entries.is_some();
            self.save_at = None;
            self.rule.restore(entries.unwrap_or_default());
            // The view may be older than the entries.
            return;
        }

        self.rule.observe(self.now(), &duty.view);
        if !self.is_sending {
            return;
        }

        // The next sender must learn of a message before it leaves, or it would not send its end.
        // This host's own disk may be what has stalled, so that is written afterwards.
        let messages = self.rule.due(self.now(), &duty.view);
        if matches!(self.store, Store::Tree(..)) {
            self.save();
        }
        messages.into_iter().for_each(|message| self.start(message, &duty.subscriptions));
    }

    fn save(&mut self) {
        if self.rule.take_change() {
            self.save_at = Some(Instant::now());
        }

        if self.save_at.take_if(|at| *at <= Instant::now()).is_some()
            && let Err(error) = self.store.save(&self.rule.entries())
        {
            log::warn!("cannot record the messages that were sent; will retry: {error}");
            self.save_at = Some(Instant::now() + SAVE_RETRY_DELAY);
        }
    }

    /// Runs the command for a message on a thread of its own.
    fn start(&mut self, message: Message, subscriptions: &Arc<[Subscription]>) {
        let notifier = self.notifier.clone();
        let subscriptions = subscriptions.clone();
        let stop = self.stop.clone();
        let outcomes = self.outcomes.0.clone();
        let copy = message.clone();

        let send = move || {
            let letter = copy.letter(notifier.node.name());
            let sent = match &copy.recipient {
                Recipient::Operator => notifier.channel.send(&letter, &stop),
                Recipient::Task { .. } => send_to_task(&copy, &letter, &subscriptions, &stop),
            };

            let subject = &letter.subject;
            match &sent {
                Ok(()) => log::info!("sent \"{subject}\""),
                Err(why) => log::warn!("cannot send \"{subject}\": {}", escape::line(why)),
            }
            let _ = outcomes.send((copy, sent.is_ok()));
        };

        if let Err(error) = threads::spawn_child("notify command", send) {
            log::warn!("{error}");
            self.rule.finish(self.now(), &message, false);
        }
    }
}

/// Runs the command that the task has now.
fn send_to_task(
    message: &Message,
    letter: &Letter,
    subscriptions: &[Subscription],
    stop: &ProgressTracker,
) -> Result<(), Error> {
    let facts = &message.items[0].facts;
    let is_recipient = |it: &&Subscription| message.recipient == Recipient::of(it);

    // A task has two versions while an edit awaits its review.
    let lacks_problem = |it: &&Subscription| it.problems.iter().all(|(key, _)| *key != facts.key);
    let subscription = subscriptions.iter().filter(is_recipient).min_by_key(lacks_problem);
    let subscription = subscription.expect("only a task in the view gets a message");

    let mut variables = letter.variables();
    let alarm = facts.message.strip_prefix("backup of ").unwrap_or(&facts.message);
    variables.push(("KEEPFS_ALARM", alarm));
    subscription.run(&variables, stop)
}
