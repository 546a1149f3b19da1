//! The daemon's HTTP port: health checks, metrics, the web console and its JSON API.
//!
//! A [`Listener`] answers health checks from the start of the process. The other routes need a
//! [`Host`], which the daemon attaches once its replica or observer runs.
//!
//! A request passes [`guard`], and then goes to [`health`], [`assets`] or [`dispatch`]. The last
//! verifies the [`token`], and runs a handler in [`api`] on a blocking thread.
//!
//! No writer waits for a browser. The console has no subscription: one [`sampler`] thread watches
//! the change feed for all clients. Long reads use a [`shared_tree`] copy, and [`pools`] bound the
//! CPU time that handlers take.
//!
//! The sampler wakes, and the copy is taken, at most ten times a second. A pool's slots rest three
//! times as long as they worked. A long poll needs no queue for each client, so a slow client only
//! sees fewer states.
//!
//! # The pages
//!
//! `console/web/` holds ES modules and CSS that the browser loads as they are. They use no library,
//! so the build needs no Node.js. A page has a `load` function that calls the API, and a `render`
//! function that returns DOM nodes. `console/web/main.js` calls both after each long poll, and
//! `console/web/dom.js` patches the document. The view's state is in the URL.
//!
//! The content security policy requires Trusted Types and allows no policy for them. An assignment
//! to `innerHTML` therefore throws, and users' text can enter a page only as text.
//!
//! # Adding to it
//!
//! 1. Write the handler in `console/api/`, and list it in its module's `ROUTES`. Check a viewer's
//!    access with `console/access.rs`, and wrap a change in `Call::logged`.
//! 2. Give the route a row in `docs/reference/api/README.md`, and describe its fields in its
//!    module's header. A test compares the rows with the routes, and another tries each without a
//!    login.
//! 3. List new scripts and styles in `console/assets.rs`.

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
