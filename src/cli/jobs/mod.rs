//! Subcommands that run a command under a lock: `lock`, `once` and `elect`.

pub(crate) mod elect;
mod job_files;
pub(crate) mod lock;
pub(crate) mod once;
mod online;
pub(crate) mod runner;
