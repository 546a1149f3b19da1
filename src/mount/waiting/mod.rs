//! What answers later than others: who waits and is told ([`waiters`]), how a signal ends a wait
//! ([`interrupts`], [`owed`]), what is given back even when the cluster cannot take it now
//! ([`Releases`]), and threads for what may itself wait ([`aside`]).

pub mod aside;
pub mod interrupts;
pub mod owed;
pub mod waiters;

use crate::cluster::Cluster;
use crate::cluster::releases::Releases;
use crate::mount::proc::processes;
use aside::{Aside, THREADS_MAX};
use owed::Debts;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use waiters::Waiters;

/// Command lines that are read at once: half of the threads there are for what may wait.
const COMMAND_LINES_MAX: usize = THREADS_MAX / 2;

/// A process has the command line for so long that it was seen to have.
const LATELY: Duration = Duration::from_secs(1);
/// Command lines that are kept at once.
const KNOWN_MAX: usize = 256;

/// By process, with when they were read.
type CommandLines = BTreeMap<u32, (Instant, Box<[u8]>)>;

pub struct Waiting {
    pub waiters: Arc<Waiters>,
    pub releases: Releases,
    pub aside: Aside,
    /// Answers of the cluster that threads wait for.
    pub debts: Arc<Debts>,
    /// How long a reply may be owed before the kernel would abort the whole mount; `None`: for
    /// ever.
    pub patience: Option<Duration>,
    command_lines: Arc<AtomicUsize>,
    /// Those that were read lately: who locks and unlocks all the time is looked at once.
    known: Arc<Mutex<CommandLines>>,
}

impl Waiting {
    /// Fails if threads are used up.
    pub fn start(cluster: Arc<dyn Cluster>) -> io::Result<Waiting> {
        let waiters = Arc::default();
        interrupts::start(Arc::clone(&waiters))?;
        Ok(Waiting {
            waiters,
            releases: Releases::of(cluster),
            aside: Aside::default(),
            debts: Debts::start()?,
            patience: interrupts::patience(),
            command_lines: Arc::default(),
            known: Arc::default(),
        })
    }

    /// Tells `then` a process's command line. It is in that process's memory, which may be a page
    /// of a file here that only another request brings in, or of a filesystem that answers nobody:
    /// it is read aside, and while very many of these wait, it is left empty.
    pub fn command_line(&self, process: u32, then: impl FnOnce(Box<[u8]>) + Send + 'static) {
        let known = self.known.lock().get(&process).cloned();
        if let Some((_, command)) = known.filter(|(read, _)| read.elapsed() < LATELY) {
            return then(command);
        }
        if self.command_lines.fetch_add(1, Ordering::Relaxed) >= COMMAND_LINES_MAX {
            self.command_lines.fetch_sub(1, Ordering::Relaxed);
            return then(Box::default());
        }
        let (reading, known) = (Arc::clone(&self.command_lines), Arc::clone(&self.known));
        self.aside.run(move || {
            let command = processes::command_line(process);
            reading.fetch_sub(1, Ordering::Relaxed);
            let mut known = known.lock();
            known.retain(|_, (read, _)| read.elapsed() < LATELY);
            if known.len() < KNOWN_MAX {
                known.insert(process, (Instant::now(), command.clone()));
            }
            drop(known);
            then(command);
        });
    }
}
