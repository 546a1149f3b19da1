//! `keepfs-next`: a build for upgrade tests that advertises one feature level above the current
//! one.
//!
//! Only probes belong to that level, so the build does support it.

use keepfs::node::Program;
use std::process::ExitCode;

fn main() -> ExitCode {
    let Program { level, version } = Program::this();
    keepfs::main_as(Program { level: level + 1, version: format!("{version}-next") })
}
