//! The tests that start clusters. They are one program, so that they share one queue.

mod api;
mod faults;
mod fs;
mod inprocess;
#[path = "support/runner/mod.rs"]
mod runner;
mod support;
mod system;
