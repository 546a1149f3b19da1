//! The rules by which a close finishes a draft or a deferred truncation.
//!
//! They guess what a process means, and scripts rely on their answers, so none is added. They read
//! nothing: the callers gather the facts from `/proc`, and make the search that a rule asks for.

use crate::procfs::last_close::Closer;
use crate::procfs::processes::Ending;

/// What is known of a process that waits in a FLUSH.
#[derive(Clone, Copy)]
pub(in crate::mount) struct Close {
    pub output: Output,
    pub ending: Ending,
    /// Unset for a process that has only inherited the descriptor.
    pub has_say: bool,
}

#[derive(Clone, Copy)]
pub(in crate::mount) enum Output {
    Truncation,
    Draft(DraftFacts),
}

#[derive(Clone, Copy, Default)]
pub(in crate::mount) struct DraftFacts {
    pub is_written: bool,
    /// Whether it is the standard error of a writer, and not its standard output.
    pub is_error_output: bool,
    /// The exit code by which a shell would report the last background job that was killed.
    pub killed_job_code: Option<u8>,
    /// Whether the closer is killed, and was a job that its script had started with `&`.
    pub is_job: bool,
    /// Whether it is killed before it has started a program.
    pub is_before_exec: bool,
}

/// How a close counts.
pub(in crate::mount) struct Ruling {
    pub closer: Closer,
    pub others: Holders,
    pub evidence: Evidence,
}

/// The processes besides the closer whose copy of the descriptor keeps the output open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mount) enum Holders {
    Nobody,
    Opener,
    /// The closer's children, without its background jobs.
    Children,
    /// Those that a draft involves and, until it is written, their commands.
    Script,
}

/// What a close says about whether a draft is whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mount) enum Evidence {
    Nothing,
    /// A command has ended by itself.
    Exit,
    /// A command that had the descriptor was killed.
    KilledCommand,
    /// A background job was killed. A shell that has waited for it exits with this code.
    KilledJob(u8),
    /// Only the wait status will tell.
    Undecided,
}

/// The unused descriptors of a file that a process has opened before. They look like copies of the
/// one that it closes.
#[derive(Clone, Copy)]
pub(in crate::mount) struct Spares(pub usize);

impl Spares {
    /// Counts a descriptor that looks like a copy as a spare one, if one is left.
    pub fn take(&mut self) -> bool {
        let is_left = self.0 > 0;
        self.0 -= usize::from(is_left);
        is_left
    }
}

impl Close {
    /// Returns `None` if the close changes nothing.
    pub fn rule(self) -> Option<Ruling> {
        let ruling = |ending, others, evidence| {
            let closer = Closer { ending, has_say: self.has_say, counts_exit_code: false };
            Some(Ruling { closer, others, evidence })
        };

        let Output::Draft(draft) = self.output else {
            // As on a local disk, a killed process has truncated the file too.
            return match (self.ending, self.has_say) {
                (Ending::Lives, true) => ruling(Ending::Lives, Holders::Nobody, Evidence::Nothing),
                (Ending::Lives, false) => ruling(Ending::Lives, Holders::Opener, Evidence::Nothing),
                (_, true) => ruling(Ending::Exits(0), Holders::Children, Evidence::Nothing),
                (_, false) => None,
            };
        };

        let counts_as = |ending, evidence| ruling(ending, Holders::Script, evidence);
        match self.ending {
            _ if draft.is_written && !self.has_say => None,

            // The reader of its other output has had enough.
            Ending::Killed(libc::SIGPIPE) if !self.has_say || draft.is_error_output => {
                counts_as(Ending::Exits(0), Evidence::Nothing)
            }
            Ending::Killed(signal) if !self.has_say && draft.may_end_by(signal) => {
                counts_as(Ending::Exits(0), Evidence::KilledJob(128 + signal as u8))
            }
            Ending::Killed(_) => counts_as(self.ending, Evidence::KilledCommand),

            // A shell passes on the death of a job for which it has waited.
            Ending::Exits(code) if Some(code) == draft.killed_job_code => {
                counts_as(self.ending, Evidence::KilledCommand)
            }
            Ending::Exits(_) => counts_as(self.ending, Evidence::Exit),
            Ending::Unknown if !self.has_say => counts_as(self.ending, Evidence::Undecided),
            Ending::Lives | Ending::Unknown | Ending::Gone => {
                counts_as(self.ending, Evidence::Nothing)
            }
        }
    }
}

impl DraftFacts {
    /// Returns whether a signal is the ordinary end of a process that has not written. A script
    /// ends its background jobs, even before they look like jobs. An empty log of errors is whole.
    fn may_end_by(self, signal: i32) -> bool {
        self.is_error_output || self.is_job || signal == libc::SIGTERM && self.is_before_exec
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::procfs::copies::Found;
    use crate::procfs::last_close::Verdict;
    use Ending::{Exits, Gone, Killed, Lives, Unknown};
    use Evidence::{Exit, KilledCommand, KilledJob, Nothing, Undecided};
    use libc::{SIGKILL, SIGPIPE, SIGTERM};

    const WRITER: bool = true;
    const HEIR: bool = false;

    #[test]
    fn a_draft_is_finished_dropped_or_left_open() {
        let empty = DraftFacts::default();
        let written = DraftFacts { is_written: true, ..empty };
        let errors = DraftFacts { is_error_output: true, ..empty };
        let job = DraftFacts { is_job: true, ..empty };
        let forked = DraftFacts { is_before_exec: true, ..empty };
        let after_job = DraftFacts { killed_job_code: Some(143), ..empty };

        // The verdict is that of a search which finds no other copy.
        for (row, (draft, has_say, ending, expected)) in [
            (written, WRITER, Lives, Some((Verdict::Finished, Nothing))),
            (written, WRITER, Exits(3), Some((Verdict::Finished, Exit))),
            (written, WRITER, Killed(SIGKILL), Some((Verdict::Killed, KilledCommand))),
            (written, WRITER, Killed(SIGPIPE), Some((Verdict::Killed, KilledCommand))),
            (written, WRITER, Gone, Some((Verdict::Killed, Nothing))),
            (written, WRITER, Unknown, Some((Verdict::AwaitsStatus, Nothing))),
            (written, HEIR, Lives, None),
            (written, HEIR, Killed(SIGKILL), None),
            (empty, HEIR, Exits(1), Some((Verdict::Finished, Exit))),
            (empty, HEIR, Killed(SIGTERM), Some((Verdict::Open, KilledCommand))),
            (empty, HEIR, Killed(SIGPIPE), Some((Verdict::Finished, Nothing))),
            (empty, HEIR, Unknown, Some((Verdict::Open, Undecided))),
            (errors, WRITER, Killed(SIGPIPE), Some((Verdict::Finished, Nothing))),
            (errors, WRITER, Killed(SIGTERM), Some((Verdict::Killed, KilledCommand))),
            (errors, HEIR, Killed(SIGKILL), Some((Verdict::Finished, KilledJob(137)))),
            (job, HEIR, Killed(SIGTERM), Some((Verdict::Finished, KilledJob(143)))),
            (job, WRITER, Killed(SIGTERM), Some((Verdict::Killed, KilledCommand))),
            (forked, HEIR, Killed(SIGTERM), Some((Verdict::Finished, KilledJob(143)))),
            (forked, HEIR, Killed(SIGKILL), Some((Verdict::Open, KilledCommand))),
            (after_job, WRITER, Exits(143), Some((Verdict::Finished, KilledCommand))),
            (after_job, WRITER, Exits(0), Some((Verdict::Finished, Exit))),
        ]
        .into_iter()
        .enumerate()
        {
            let ruling = Close { output: Output::Draft(draft), ending, has_say }.rule();
            let found = ruling.map(|it| (it.closer.judge(|| Found::Nothing), it.evidence));
            assert_eq!(found, expected, "row {row}");
        }
    }

    #[test]
    fn a_truncation_is_applied_unless_one_of_its_holders_has_a_copy() {
        for (has_say, ending, expected) in [
            (WRITER, Lives, Some(Holders::Nobody)),
            (WRITER, Exits(1), Some(Holders::Children)),
            (WRITER, Killed(SIGKILL), Some(Holders::Children)),
            (WRITER, Unknown, Some(Holders::Children)),
            (HEIR, Lives, Some(Holders::Opener)),
            (HEIR, Exits(0), None),
            (HEIR, Killed(SIGKILL), None),
        ] {
            let ruling = Close { output: Output::Truncation, ending, has_say }.rule();
            assert_eq!(ruling.as_ref().map(|it| it.others), expected, "{has_say} {ending:?}");

            if let Some(Ruling { closer, .. }) = ruling {
                assert_eq!(closer.judge(|| Found::Nothing), Verdict::Finished);
                assert_eq!(closer.judge(|| Found::Copy), Verdict::Open);
            }
        }
    }
}
