//! Drills: a snapshot is read back by schedule, a sample of it, and all of it once a month; and
//! what a stream has is given to a command that can tell whether it is any good.

use super::history::{Drill, History, time};
use super::outcome::sentence;
use crate::backup::Context;
use crate::backup::catalogue::newest_first;
use crate::backup::manifest::{Manifest, State, timestamp};
use crate::backup::restore::Target;
use crate::backup::strategy::{Strategy, Task};
use crate::backup::tally::Tally;
use crate::backup::verify::{Report, Wanted, verify};
use crate::error::Error;
use jiff::{SignedDuration, Timestamp, Zoned};

/// All of a snapshot is read so often; in between, samples.
const WHOLE_EVERY: SignedDuration = SignedDuration::from_hours(30 * 24);

/// One that is over.
pub struct Drilled {
    pub node: String,
    /// [`Task::id`]
    pub task: String,
    /// There was something to read: else it says nothing of the backups, and is not remembered.
    pub counts: bool,
    pub began: Timestamp,
    pub wanted: Wanted,
    pub result: Result<Report, Error>,
}

/// The task whose drill is due, and has something to read.
pub fn due<'a>(
    context: &Context,
    node: &str,
    tasks: &'a [Task],
    history: &History,
    written: Timestamp,
    now: &Zoned,
) -> Option<&'a Task> {
    let is_due = |task: &&Task| {
        let drill = history.drills.get(&task.id()).cloned().unwrap_or_default();
        let schedule = Strategy { period: task.strategy.drill.clone(), ..task.strategy.clone() };
        let due = drill.past.due(&format!("{node} drill {}", task.id()), &schedule, written, now);
        due.is_some_and(|due| due <= *now)
    };
    tasks.iter().filter(is_due).find(|task| newest(context, node, task).is_some())
}

/// What is to be read this time.
pub fn wanted(task: &Task, history: &History, now: Timestamp) -> Wanted {
    let whole = history.drills.get(&task.id()).and_then(|drill| time(drill.whole.as_deref()?));
    let is_sample = whole.is_some_and(|whole| now.duration_since(whole) < WHOLE_EVERY);
    let check = task.strategy.check.clone();
    Wanted { sample: (is_sample && check.is_none()).then(|| now.as_second() as u8), check }
}

/// Reads the task's newest whole snapshot.
pub fn run(
    context: &Context,
    node: &str,
    task: &Task,
    wanted: &Wanted,
    tally: &Tally,
) -> Result<Report, Error> {
    let none = || Error::Backup(format!("{node} has no complete snapshot of {}", task.id()));
    let snapshot = newest(context, node, task).ok_or_else(none)?;
    verify(context, &Target::whole(node, &snapshot), wanted, tally)
}

/// What a drill of this task reads; if none is whole, one that may have healed.
pub fn newest(context: &Context, node: &str, task: &Task) -> Option<String> {
    let find = |is_it: fn(&Manifest) -> bool| {
        let mut all = newest_first(&*context.catalogue, node).ok()?;
        all.find(|(_, manifest)| is_it(manifest) && manifest.is_of(task)).map(|(name, _)| name)
    };
    find(Manifest::is_whole).or_else(|| find(|it| it.state == State::Bad))
}

impl Drill {
    pub fn end(&mut self, began: Timestamp, wanted: &Wanted, result: &Result<Report, Error>) {
        let past = &mut self.past;
        past.ended = Some(timestamp(Timestamp::now()));
        past.failed = match result {
            Ok(report) => report.problem(),
            Err(error) => Some(sentence(error)),
        };
        if past.failed.is_some() {
            past.failures = past.failures.saturating_add(1);
            return;
        }
        past.failures = 0;
        if wanted.sample.is_none() {
            self.whole = Some(timestamp(began));
        }
    }
}
