//! System tests, which start, kill and operate real `keepfs` processes.

mod backup;
mod cli;
mod cluster;
mod console;
mod faults;
mod hosts;
mod jobs;
mod monitoring;
mod package;
mod releases;
mod restarts;
#[path = "../support/runner/mod.rs"]
mod runner;
mod runner_checks;
#[path = "../support/mod.rs"]
mod support;
mod systemd;
mod zookeeper;
