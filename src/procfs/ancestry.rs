//! The walk from a process to its ancestors, for the code that judges them by their programs.
//!
//! Nothing here reads more than `status`, which never blocks.

use super::processes::field;
use super::programs::Trait;

/// The most ancestors that are inspected.
const DEPTH_MAX: usize = 64;

/// A process, with its place among the others.
#[derive(Clone)]
pub(crate) struct Member {
    pub id: u32,
    pub name: String,
    pub(super) parent: u32,
    pub(super) group: u32,
    pub(super) session: u32,
}

impl Member {
    /// Returns the process of a thread, or `None` if it is hidden or gone.
    pub fn of(thread: u32) -> Option<Member> {
        let status = super::status(thread)?;
        let number = |name| field(&status, name)?.split_ascii_whitespace().next()?.parse().ok();
        let id = number("Tgid:")?;
        if id != thread {
            return Member::of(id);
        }

        Some(Member {
            id,
            name: field(&status, "Name:")?.to_owned(),
            parent: number("PPid:")?,
            group: number("NSpgid:")?,
            session: number("NSsid:")?,
        })
    }

    /// Returns a thread's process and then its ancestors, up to the first that is hidden or gone.
    pub fn lineage(thread: u32) -> impl Iterator<Item = Member> {
        let mut next = thread;
        std::iter::from_fn(move || Member::of(next).inspect(|it| next = it.parent)).take(DEPTH_MAX)
    }

    pub fn is(&self, wanted: Trait) -> bool {
        wanted.applies_to(&self.name)
    }

    /// Returns whether the program is known to do one job. An orphaned rsync may be its daemon.
    pub fn is_tool(&self) -> bool {
        self.is(Trait::OneJob) && !(self.is(Trait::Server) && self.parent == 1)
    }
}
