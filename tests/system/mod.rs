//! System tests, which start, kill and operate real `keepfs` processes.

mod backup;
mod cli;
mod cluster;
mod console;
mod faults;
mod hosts;
mod jobs;
mod machines;
mod monitoring;
mod package;
mod programs;
mod random_calls;
mod releases;
mod restarts;
mod runner_checks;
mod systemd;
mod zookeeper;
