//! Tests of daemon startup, mounting, the operator's subcommands and the shell examples.

mod at;
mod bench;
mod careless;
mod examples;
mod history;
mod history_catch_up;
mod mounting;
mod playground;
mod put;
mod reference;
mod service;
mod startup_errors;
mod times;
mod undo;
mod versions;
mod warnings;
