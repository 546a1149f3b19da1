//! Decides which messages are due. It reads no clock, and sends nothing.
//!
//! A problem goes through the [`Stage`]s in order, and leaves a stage with a message only when a
//! command has taken that. So a message can be repeated, but is not lost.

use super::message::{Event, Item, Message, Recipient};
use crate::cluster::notifications::{Facts, Urgency};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// How long a problem must be gone to have ended. A new sender knows all problems by then.
const QUIET: Duration = Duration::from_secs(30);
/// The least time between two beginnings of one problem.
const FLAP_SECS: u64 = 3600;
/// The most that one step counts. Nothing is known of the time for which a host was paused.
const STEP_MAX: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// The most messages that the operator gets in a minute. Further problems share one.
const PER_MINUTE_MAX: usize = 10;
/// The most problems whose strategies' commands run at once.
const RUNNING_MAX: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub uptime: Duration,
    /// Seconds since 1970, which other replicas can compare with their own.
    pub unix: i64,
}

/// A problem that exists now.
#[derive(Clone)]
pub(super) struct Notice {
    pub facts: Facts,
    pub urgency: Urgency,
    pub recipient: Recipient,
}

/// What a host sees at one moment.
#[derive(Default)]
pub(super) struct View {
    /// By their keys.
    pub notices: BTreeMap<String, Notice>,
    /// The hosts that are away, and so cannot say whether their problems have ended.
    pub absent_hosts: BTreeSet<String>,
    /// The tasks whose commands this replica can run.
    pub tasks: BTreeSet<Recipient>,
}

impl View {
    /// Of several notices with one key, the first counts.
    pub fn new(notices: impl IntoIterator<Item = Notice>) -> View {
        let mut view = View::default();
        for notice in notices {
            view.notices.entry(notice.facts.key.clone()).or_insert(notice);
        }
        view
    }

    fn reaches(&self, recipient: &Recipient) -> bool {
        *recipient == Recipient::Operator || self.tasks.contains(recipient)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    /// The message of its beginning is due.
    Begun,
    Told,
    /// The message of its end is due.
    Ended,
    /// It is only remembered, in case it flaps.
    Closed,
}

/// A problem that is or was due. The next sender continues from these.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    facts: Facts,
    recipient: Recipient,
    stage: Stage,
    /// When its beginning was sent, as in [`Moment::unix`].
    told_at: i64,
    #[serde(skip)]
    gone_for: Duration,
    #[serde(skip)]
    attempt: Attempt,
}

#[derive(Clone, Default)]
struct Attempt {
    running_since: Option<Duration>,
    failures: u32,
    not_before: Duration,
}

#[derive(Default)]
struct Timer {
    /// Short gaps do not reset it, or a daemon that crashes after each start would go unreported.
    lasted: Duration,
    gone_for: Duration,
}

#[derive(Default)]
pub(super) struct Rule {
    entries: BTreeMap<String, Entry>,
    is_changed: bool,
    timers: BTreeMap<String, Timer>,
    uptime: Duration,
    /// When the operator's messages of the last minute were started.
    recent: VecDeque<Duration>,
}

impl Rule {
    /// Continues from the entries of the last sender. A host that does not send has none.
    pub fn restore(&mut self, entries: Vec<Entry>) {
        self.entries = entries.into_iter().map(|it| (it.facts.key.clone(), it)).collect();
        self.is_changed = false;
    }

    pub fn entries(&self) -> Vec<&Entry> {
        self.entries.values().collect()
    }

    /// Returns whether the entries have changed since the last call.
    pub fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// Notes which problems exist. Every host that may come to send calls it about once a second,
    /// so that a new leader does not begin the minute again.
    pub fn observe(&mut self, now: Moment, view: &View) {
        let step = now.uptime.saturating_sub(self.uptime).min(STEP_MAX);
        self.uptime = now.uptime;

        let counts = |it: &&Notice| it.urgency != Urgency::Explained;
        self.timers.retain(|key, timer| {
            match view.notices.get(key).filter(counts) {
                Some(_) => *timer = Timer { lasted: timer.lasted + step, gone_for: Duration::ZERO },
                None => timer.gone_for += step,
            }
            timer.gone_for < QUIET
        });
        for notice in view.notices.values().filter(counts) {
            self.timers.entry(notice.facts.key.clone()).or_default();
        }

        for (key, entry) in &mut self.entries {
            let is_unknown =
                view.absent_hosts.iter().any(|it| Some(it) == entry.facts.host.as_ref());
            let is_gone = !view.notices.contains_key(key) && !is_unknown;
            entry.gone_for = if is_gone { entry.gone_for + step } else { Duration::ZERO };
        }
    }

    /// Returns the messages to start now, after [`Rule::observe`]. Each needs a [`Rule::finish`].
    pub fn due(&mut self, now: Moment, view: &View) -> Vec<Message> {
        self.end(now, view);
        self.begin(view);

        let is_ready = |entry: &&Entry| {
            let Attempt { running_since, not_before, .. } = entry.attempt;
            matches!(entry.stage, Stage::Begun | Stage::Ended)
                && running_since.is_none()
                && not_before <= now.uptime
                && view.reaches(&entry.recipient)
        };
        let (for_operator, for_tasks): (Vec<_>, Vec<_>) =
            self.entries.values().filter(is_ready).partition(|it| it.is_for_operator());

        self.recent.retain(|at| now.uptime.saturating_sub(*at) < MINUTE);
        let mut messages = match PER_MINUTE_MAX - self.recent.len() {
            0 => Vec::new(),
            left if for_operator.len() > left => vec![message_of(&for_operator)],
            _ => for_operator.chunks(1).map(message_of).collect(),
        };
        self.recent.extend(messages.iter().map(|_| now.uptime));

        let runs = |it: &&Entry| it.attempt.running_since.is_some() && !it.is_for_operator();
        let free = RUNNING_MAX.saturating_sub(self.entries.values().filter(runs).count());
        messages.extend(for_tasks.chunks(1).take(free).map(message_of));

        for item in messages.iter().flat_map(|message| &message.items) {
            let entry = self.entries.entry(item.facts.key.clone());
            entry.and_modify(|it| it.attempt.running_since = Some(now.uptime));
        }
        messages
    }

    /// Notes whether the command has taken a message.
    pub fn finish(&mut self, now: Moment, message: &Message, is_taken: bool) {
        for item in &message.items {
            let entry = self.entries.get_mut(&item.facts.key);
            let Some(entry) = entry.filter(|it| it.attempt.running_since.is_some()) else {
                continue;
            };

            if !is_taken {
                let failures = entry.attempt.failures.saturating_add(1);
                let pause = RETRY_MIN.saturating_mul(2u32.saturating_pow(failures - 1));
                let not_before = now.uptime + pause.min(RETRY_MAX);
                entry.attempt = Attempt { running_since: None, failures, not_before };
                continue;
            }

            entry.attempt = Attempt::default();
            self.is_changed = true;
            match entry.stage {
                Stage::Begun => (entry.stage, entry.told_at) = (Stage::Told, now.unix),
                _ => entry.stage = Stage::Closed,
            }
        }
    }

    /// Returns the recipients whose command has failed, or has been running for a minute.
    pub fn failing(&self) -> impl Iterator<Item = &Recipient> {
        let hangs = |since| self.uptime.saturating_sub(since) > MINUTE;
        let fails = move |it: &Attempt| it.failures > 0 || it.running_since.is_some_and(hangs);

        self.entries.values().filter(move |it| fails(&it.attempt)).map(|it| &it.recipient)
    }

    fn end(&mut self, now: Moment, view: &View) {
        for entry in self.entries.values_mut() {
            if entry.stage == Stage::Told && entry.gone_for >= QUIET {
                // A strategy's command cannot be expected to tell an end from an alarm.
                entry.stage = if entry.is_for_operator() { Stage::Ended } else { Stage::Closed };
                self.is_changed = true;
            }
        }

        self.entries.retain(|_, it| match it.stage {
            Stage::Closed => now.unix.abs_diff(it.told_at) < FLAP_SECS,
            // Nobody waits for a message to a task that has lost its command.
            _ => view.reaches(&it.recipient) || it.gone_for < QUIET,
        });
    }

    fn begin(&mut self, view: &View) {
        for (key, Notice { facts, urgency, recipient }) in &view.notices {
            if let Some(entry) = self.entries.get_mut(key) {
                entry.recipient.clone_from(recipient);
                continue;
            }

            let has_lasted = self.timers.get(key).is_some_and(|timer| timer.lasted >= MINUTE);
            if *urgency == Urgency::AtOnce || *urgency == Urgency::AfterAMinute && has_lasted {
                let entry = Entry {
                    facts: facts.clone(),
                    recipient: recipient.clone(),
                    stage: Stage::Begun,
                    told_at: 0,
                    gone_for: Duration::ZERO,
                    attempt: Attempt::default(),
                };
                self.entries.insert(key.clone(), entry);
                self.is_changed = true;
            }
        }
    }
}

impl Entry {
    fn is_for_operator(&self) -> bool {
        self.recipient == Recipient::Operator
    }
}

/// Returns one message for entries that have the same recipient.
fn message_of(entries: &[&Entry]) -> Message {
    let item = |entry: &&Entry| Item {
        event: if entry.stage == Stage::Begun { Event::Problem } else { Event::Resolved },
        facts: entry.facts.clone(),
    };

    Message { recipient: entries[0].recipient.clone(), items: entries.iter().map(item).collect() }
}
