//! Subcommands that start or set up a daemon.

pub(crate) mod config;
pub(crate) mod init;
pub(crate) mod install;
pub(crate) mod key;
pub(crate) mod kill_leftovers;
pub(crate) mod lock_guard;
pub(crate) mod mount;
mod mount_background;
pub(crate) mod mount_helper;
mod mount_http;
pub(crate) mod mount_keeper;
mod mount_namespace;
pub(crate) mod playground;
pub(crate) mod replay;
pub(crate) mod serve;
pub(crate) mod stop;
pub(crate) mod up;
