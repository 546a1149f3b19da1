//! Tests of how backup strategies are written and what their settings do.

mod excludes;
mod hooks;
mod input;
mod interruptions;
mod sources;
mod timeouts;
mod walk;
