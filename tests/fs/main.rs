//! The filesystem, as programs see it through the kernel.

mod browsing;
mod exec;
mod limits;
mod lock_threads;
mod on_observers;
mod on_replicas;
mod posix;
#[path = "../support/runner/mod.rs"]
mod runner;
mod space;
#[path = "../support/mod.rs"]
mod support;
