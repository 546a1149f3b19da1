//! The files that hosts are writing.
//!
//! A session has a *hold* on each file that it has begun to write. The hold ends when the host
//! reports the close, or with the session. Holds serve three purposes:
//!
//! * Other hosts learn when a file that is written in place is closed.
//! * In an atomic directory, a host collects new contents in a *draft*, and publishes them in one
//!   entry. The hold reserves their space, so a limit is met by a `write` and not by the `close`.
//! * A hold keeps an *unnamed* file alive: an orphan that gets its name with its first version.

mod atomic;
mod command;
mod drafts;
mod table;
#[cfg(test)]
pub(super) mod tests;

pub(crate) use atomic::ELF_MAGIC;
pub(crate) use command::{
    Close, IfTaken, NewContents, NewFile, NewName, Notice, Publish, Purpose, Reserve, WriteCommand,
};
pub(crate) use table::FuturePlace;
pub(super) use table::{WriterTable, Writers};
