//! Tracks the processes that write into a `backup` directory, and learns which of them fail.

use crate::procfs::processes::{self, CloseCause};
use crate::procfs::producers::Producers;
use crate::procfs::shells::is_shell;
use crate::tree::Ino;
use std::collections::{BTreeMap, BTreeSet};

/// Writers that have ended are collected after this many new ones, to free their descriptors.
const COLLECT_EVERY: usize = 64;

/// The writers since the last snapshot. Its lock is held while `/proc` is read.
#[derive(Default)]
pub(super) struct Writers {
    /// By process. Those that the daemon cannot see count as process 0.
    living: BTreeMap<u32, Writer>,
    ended: Vec<Writer>,
    added: usize,
}

pub(super) struct Writer {
    /// The process and its ancestors.
    pub lineage: Vec<u32>,
    /// The files that it has opened for writing, or has written.
    pub files: BTreeSet<Ino>,
    failure: Option<String>,
    producers: Producers,
    /// Whether its own exit status counts. A shell's does not, because it moves on to other
    /// commands.
    is_tracked: bool,
}

impl Writers {
    /// Tracks the process of a thread that adds a name, or writes a `file`. Returns its lineage if
    /// it is new.
    pub fn add(&mut self, thread: u32, directory: Ino, file: Option<Ino>) -> Option<Vec<u32>> {
        let process = self.process_of(thread);
        let is_new = !self.living.contains_key(&process);
        self.added += usize::from(is_new);
        if is_new && self.added.is_multiple_of(COLLECT_EVERY) {
            self.has_running_program();
        }

        let writer = self.living.entry(process).or_insert_with(|| Writer::new(process));
        writer.files.extend(file);
        match process {
            _ if writer.is_tracked || process == 0 => {}
            shell if is_shell(shell) => writer.producers.trace(shell),
            _ => {
                writer.producers.written_by(process, directory.0);
                writer.is_tracked = true;
            }
        }
        is_new.then(|| writer.lineage.clone())
    }

    /// Returns the lineage of a thread that was added, or that of process 0.
    pub fn lineage(&self, thread: u32) -> Vec<u32> {
        self.living.get(&self.process_of(thread)).map_or(vec![0], |it| it.lineage.clone())
    }

    fn process_of(&self, thread: u32) -> u32 {
        match thread == 0 || self.living.contains_key(&thread) {
            true => thread,
            false => processes::process_of(thread).unwrap_or(0),
        }
    }

    pub fn note_failure(&mut self, thread: u32, file: Ino, why: String) {
        let process = self.process_of(thread);
        let writer = self.living.entry(process).or_insert_with(|| Writer::new(process));

        writer.files.insert(file);
        writer.failure.get_or_insert(why);
    }

    /// Handles a close by the process that has opened a file, before the reply.
    ///
    /// A shell may since have executed a program that fails before its first write. The process may
    /// also be exiting with the file half written.
    pub fn closed_by(&mut self, opener: u32, directory: Ino, file: Ino) {
        let failure = match processes::close_cause(opener) {
            CloseCause::NotEnding => return drop(self.add(opener, directory, Some(file))),
            CloseCause::Exits(0) => return,
            CloseCause::Exits(code) => format!("failed with exit code {code}"),
            CloseCause::Killed => "was killed".to_owned(),
        };

        let name = processes::name(opener).unwrap_or_default();
        self.note_failure(opener, file, format!("{name} (process {opener}) {failure}"));
    }

    /// Collects the writers that have ended. Returns whether one runs that is no shell.
    pub fn has_running_program(&mut self) -> bool {
        let mut has_running = false;
        let has_ended = |process: &u32, writer: &mut Writer| {
            has_running |= writer.producers.writer().is_some();

            let is_gone = || writer.is_tracked || *process != 0 && !processes::is_alive(*process);
            writer.producers.have_ended() && is_gone()
        };

        self.ended.extend(self.living.extract_if(.., has_ended).map(|(_, writer)| writer));
        has_running
    }

    pub fn has_any(&self) -> bool {
        !self.living.is_empty() || !self.ended.is_empty()
    }

    pub fn append(&mut self, earlier: Writers) {
        self.ended.extend(earlier.ended);
        for (process, writer) in earlier.living {
            self.ended.extend(self.living.insert(process, writer));
        }
    }

    /// Returns each writer, with its failure so far. A producer whose exit status is unknown has
    /// failed, unless the mount `is_trusting`.
    pub fn verdicts(&mut self, is_trusting: bool) -> Vec<(&Writer, Option<String>)> {
        let all = self.ended.iter_mut().chain(self.living.values_mut());
        Vec::from_iter(all.map(|writer| {
            writer.producers.set_trusting(is_trusting);
            writer.producers.writer();

            let failure = writer.failure.clone().or(writer.producers.failure_reason());
            (&*writer, failure)
        }))
    }
}

impl Writer {
    fn new(process: u32) -> Writer {
        Writer {
            lineage: processes::with_ancestors(process).collect(),
            files: BTreeSet::new(),
            failure: None,
            producers: Producers::default(),
            is_tracked: false,
        }
    }
}
