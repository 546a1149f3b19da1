//! Decides which problems only repeat another one.
//!
//! One cut cable makes a replica unreachable, stops its backups, and takes a copy from every backup
//! node. Reports list such problems below the one that an operator must mend. None is left out.

use super::{Kind, Problem};

/// What must return before a problem can end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    Quorum,
    /// A replica or an observer, by its name.
    Host(String),
}

impl Problem {
    pub fn awaiting(self, awaits: Option<Awaited>) -> Problem {
        Problem { awaits, ..self }
    }

    pub(super) fn of_absent(self, host: &str) -> Problem {
        Problem { absent: Some(host.to_owned()), ..self.on(host) }
    }

    /// Returns whether the message has every command of the remedy, and there is one.
    pub fn repeats_remedy(&self) -> bool {
        let mut commands = self.remedy.split('`').skip(1).step_by(2).peekable();

        commands.peek().is_some() && commands.all(|it| self.message.contains(&format!("`{it}`")))
    }

    fn reports_lack_of(&self, awaited: &Awaited) -> bool {
        match awaited {
            Awaited::Quorum => self.kind == Kind::NoQuorum,
            Awaited::Host(name) => self.absent.as_ref() == Some(name),
        }
    }
}

/// Returns, for each problem, the index of the one below which it is listed. That one is listed
/// below no other, and is at least as severe.
pub(crate) fn related_to(problems: &[Problem]) -> Vec<Option<usize>> {
    let cause_of = |index: usize| {
        let Problem { awaits, severity, .. } = &problems[index];
        let awaited = awaits.as_ref()?;
        problems.iter().position(|it| it.reports_lack_of(awaited) && it.severity >= *severity)
    };

    // A problem may await a host, and that host's problem the quorum, which awaits nothing.
    let root_of = |index| cause_of(index).map(|cause| cause_of(cause).unwrap_or(cause));
    (0..problems.len()).map(root_of).collect()
}
