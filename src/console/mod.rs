//! The daemon's HTTP port: health checks, metrics, the web console and its JSON API.
//!
//! A [`Listener`] answers health checks from the start of the process. The other routes need a
//! [`Host`], which the daemon attaches once its replica or observer runs.
//!
//! A request passes [`guard`], and then goes to [`health`], [`assets`] or [`dispatch`]. The last
//! verifies the [`token`], and runs a handler in [`api`] on a blocking thread.
//!
//! No writer waits for a browser. The console has no subscription: one [`sampler`] thread watches
//! the change feed for all clients. Handlers read a [`shared_tree`] copy, and [`pools`] bound the
//! CPU time that they take.

mod access;
mod api;
mod assets;
mod call;
mod dispatch;
mod error;
mod guard;
mod health;
mod host;
mod listener;
pub(crate) mod member_view;
mod name;
mod pools;
mod reply;
mod route;
mod sampler;
mod shared_tree;
mod state;
pub(crate) mod token;

pub(crate) use host::Host;
pub(crate) use listener::{Attachment, Listener, Settings};
pub(crate) use state::Phase;
