//! Tells which of the users' commands a request belongs to, for the history.
//!
//! A command is a process, with the descendants that work for it ([`command_root`]). A shell is no
//! command, but each file that it opens for writing is one: a redirection. A write belongs to the
//! command that opened the file, so only a handle's first write looks at `/proc`.

use crate::cluster::issuer::{Issuer, SavedIssuer};
use crate::procfs::ancestry::Member;
use crate::procfs::command_root::command_root;
use crate::procfs::shells::runs_shell_in_open;
use crate::procfs::{self, Process};
use crate::tree::history::Extent;
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// For this long, a thread id is taken to stand for the same thread and program.
const TRUSTED_FOR: Duration = Duration::from_millis(100);
/// The table forgets ended threads when it has grown by this many. Each may cost a descriptor.
const SWEEP_AFTER: usize = 16;

/// The threads that have changed something, and the top processes of their commands.
#[derive(Default)]
pub(super) struct Commands(Mutex<Table>);

#[derive(Default)]
struct Table {
    threads: HashMap<u32, Known>,
    /// The number of threads after the last sweep.
    swept: usize,
}

struct Known {
    process: Process,
    /// For a top process. Any other thread finds its command again if it is not recognized.
    _pin: Option<File>,
    name: String,
    checked: Instant,
    issuer: Issuer,
    role: Role,
}

enum Role {
    /// It has opened nothing yet, and may be a shell.
    Undecided,
    Program,
    /// It holds whether its last redirection was written to.
    Shell(Arc<AtomicBool>),
}

/// The command that has opened a file for writing.
pub(crate) struct Opener {
    pub issuer: Issuer,
    redirection: Option<Redirection>,
}

#[derive(Default)]
struct Redirection {
    is_written: Arc<AtomicBool>,
    /// The thread that wrote last, and its program.
    writer: Mutex<Option<(u32, Arc<str>)>>,
}

/// A running command at a handover.
#[derive(Encode, Decode)]
pub(super) struct SavedCommand {
    user: User,
    issuer: SavedIssuer,
}

#[derive(Encode, Decode)]
enum User {
    Thread { id: u32, name: String, may_be_shell: bool },
    Handle { fh: u64, is_redirection: bool },
}

impl Opener {
    pub(super) fn save(&self, fh: u64) -> SavedCommand {
        let user = User::Handle { fh, is_redirection: self.redirection.is_some() };
        SavedCommand { user, issuer: self.issuer.save() }
    }
}

impl Commands {
    pub fn save(&self) -> Vec<SavedCommand> {
        let table = self.0.lock();
        let running =
            table.threads.values().filter(|it| it.is_alive() && !matches!(it.role, Role::Shell(_)));

        let save = |it: &Known| SavedCommand {
            user: User::Thread {
                id: it.process.id,
                name: it.name.clone(),
                may_be_shell: matches!(it.role, Role::Undecided),
            },
            issuer: it.issuer.save(),
        };
        running.map(save).collect()
    }

    /// Continues the commands of a predecessor. Returns those of its handles.
    pub fn restore(&self, saved: Vec<SavedCommand>) -> HashMap<u64, Opener> {
        let mut issuers = HashMap::new();
        let mut openers = HashMap::new();

        for SavedCommand { user, issuer } in saved {
            let issuer =
                issuers.entry(issuer.number).or_insert_with(|| Issuer::restore(issuer)).clone();
            match user {
                User::Thread { id, name, may_be_shell } => {
                    let role = if may_be_shell { Role::Undecided } else { Role::Program };
                    let known = Known::top(id, issuer, role).filter(|it| it.name == name);
                    self.0.lock().threads.extend(known.map(|known| (id, known)));
                }
                User::Handle { fh, is_redirection } => {
                    let redirection = is_redirection.then(Redirection::default);
                    openers.insert(fh, Opener { issuer, redirection });
                }
            }
        }
        openers
    }

    /// Returns the thread's command, or `None` if the daemon cannot see the thread.
    pub fn of(&self, thread: u32) -> Option<Issuer> {
        Some(self.0.lock().find(thread)?.issuer.clone())
    }

    /// Notes that a thread, which waits for the reply, creates a file or opens one for writing.
    pub fn begin_open(&self, thread: u32) -> Option<Opener> {
        let mut table = self.0.lock();
        let known = table.find(thread)?;
        let is_shell = match known.role {
            Role::Undecided => runs_shell_in_open(thread, &known.name),
            Role::Program => false,
            Role::Shell(_) => true,
        };

        known.role = Role::Program;
        if is_shell {
            known.issuer = Issuer::new(Arc::clone(&known.issuer.program), Extent::Whole);
            known.role = Role::Shell(Arc::default());
        }
        Some(known.opener())
    }

    /// Returns the result of the thread's last [`Commands::begin_open`].
    pub fn last_open(&self, thread: u32) -> Option<Opener> {
        self.0.lock().threads.get(&thread).map(Known::opener)
    }

    /// Returns the command of a write. A redirection is named after the program that writes.
    pub fn of_write(&self, opener: &Opener, thread: u32) -> Issuer {
        let Some(redirection) = &opener.redirection else { return opener.issuer.clone() };
        let mut writer = redirection.writer.lock();
        if writer.as_ref().is_none_or(|(last, _)| *last != thread) {
            *writer = self.of(thread).map(|issuer| (thread, issuer.program));
        }
        redirection.is_written.store(true, Ordering::Relaxed);

        let program = writer.as_ref().map_or(&opener.issuer.program, |(_, program)| program);
        opener.issuer.renamed(Arc::clone(program))
    }
}

impl Table {
    fn find(&mut self, thread: u32) -> Option<&mut Known> {
        if !self.confirm(thread) {
            self.sweep();
            let root = command_root(thread)?;
            self.add_root(&root)?;

            if root.id != thread {
                let root = &self.threads[&root.id];
                let known = Known::new(thread, root.issuer.clone(), Role::Program)?;
                self.threads.insert(thread, known);
            }
        }
        self.threads.get_mut(&thread)
    }

    /// Returns whether the table has the thread, and it still runs the same program. A shell is
    /// checked each time, because it executes a command right after its redirections.
    fn confirm(&mut self, thread: u32) -> bool {
        let Some(known) = self.threads.get_mut(&thread) else { return false };
        if known.checked.elapsed() < TRUSTED_FOR && !matches!(known.role, Role::Shell(_)) {
            return true;
        }

        let is_same = known.is_alive() && procfs::name(thread).is_some_and(|it| it == known.name);
        if is_same {
            known.checked = Instant::now();
        }
        is_same
    }

    /// Starts the command of a top process, unless it has one.
    fn add_root(&mut self, root: &Member) -> Option<()> {
        if self.confirm(root.id) {
            return Some(());
        }

        // In `tar -xvf a.tar > log`, the process has opened the log before it became tar.
        let former = self.threads.get(&root.id).filter(|it| it.has_unused_redirection());
        let program = Arc::from(&*root.name);
        let issuer = match (former, root.is_tool()) {
            (Some(shell), true) => shell.issuer.renamed(program),
            (None, true) => Issuer::new(program, Extent::Whole),
            (_, false) => Issuer::new(program, Extent::Burst),
        };

        let role = if root.is_tool() { Role::Program } else { Role::Undecided };
        self.threads.insert(root.id, Known::top(root.id, issuer, role)?);
        Some(())
    }

    fn sweep(&mut self) {
        if self.threads.len() >= 2 * self.swept + SWEEP_AFTER {
            self.threads.retain(|_, known| known.is_alive());
            self.swept = self.threads.len();
        }
    }
}

impl Known {
    fn top(id: u32, issuer: Issuer, role: Role) -> Option<Known> {
        let _pin = Process::pin(id);
        Some(Known { _pin, ..Known::new(id, issuer, role)? })
    }

    fn new(thread: u32, issuer: Issuer, role: Role) -> Option<Known> {
        let process = Process::of(thread)?;
        Some(Known {
            process,
            _pin: None,
            name: procfs::name(thread)?,
            checked: Instant::now(),
            issuer,
            role,
        })
    }

    fn is_alive(&self) -> bool {
        Process::of(self.process.id) == Some(self.process)
    }

    fn has_unused_redirection(&self) -> bool {
        matches!(&self.role, Role::Shell(is_written) if !is_written.load(Ordering::Relaxed))
            && self.is_alive()
    }

    fn opener(&self) -> Opener {
        let redirection = match &self.role {
            Role::Shell(is_written) => {
                Some(Redirection { is_written: Arc::clone(is_written), writer: Mutex::default() })
            }
            Role::Undecided | Role::Program => None,
        };
        Opener { issuer: self.issuer.clone(), redirection }
    }
}
