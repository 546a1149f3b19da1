//! Applies the commands on files and directories, one file for each family of commands.

mod attributes;
mod backup;
pub(crate) mod conditional_break;
pub(crate) mod create;
mod data;
pub(crate) mod ephemeral;
mod lock;
pub(crate) mod orphan;
mod remove;
pub(crate) mod rename;
pub(crate) mod replace;
pub(crate) mod roles;
pub(super) mod watermarks;
