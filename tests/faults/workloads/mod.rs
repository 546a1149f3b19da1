//! The clients. Each workload runs in a process of its own on each host, because keepfs ties locks,
//! claims and backup streams to processes.

mod backups;
mod client;
mod files;
mod inspector;
mod jobs;
mod locks;
mod process;
mod queue;
mod zookeeper;

pub use process::{Assignment, ClientProcess, Role, Stage};

use crate::faults::history::{Content, Host, Lock, Register};
use crate::support::cluster::quoted;
use client::Client;
use std::path::Path;

/// The coordinator writes this file to see whether a host has recovered.
///
/// Like all files of the run, it is in a subdirectory. While a daemon restarts, its mount point is
/// a bare directory, and operations must fail instead of succeeding there.
pub const RECOVERY_FILE: &str = "run/recovery";

/// Returns the script that creates the clients' files in the mount `$a`.
pub fn setup_script(program: &Path) -> String {
    let numbers = Register::ALL.map(files::register_path).into_iter();
    let numbers = numbers.chain(Lock::ALL.map(|lock| locks::counter_path(lock).to_owned()));
    let numbers = numbers.chain([files::PROBED, locks::TRESPASSED].map(str::to_owned));
    let directories = [
        files::REGISTERS,
        files::ATOMIC,
        files::APPENDS,
        locks::TICKETS,
        locks::FENCED,
        queue::DRAFTS,
        queue::QUEUE,
        queue::CLAIMED,
    ];
    format!(
        "cd $a
         mkdir -p {directories} {nodes}
         for file in {numbers}; do printf '{zero}' > $file; done
         setfattr -n user.keepfs.fence -v /{tickets} {fenced}
         {program} role $a/{atomic} --atomic
         {program} role $a/{queue} queue",
        directories = directories.join(" "),
        nodes = Vec::from_iter(Host::all().map(backups::node_path)).join(" "),
        numbers = Vec::from_iter(numbers).join(" "),
        zero = String::from_utf8_lossy(&Content::encode(0)),
        atomic = files::ATOMIC,
        tickets = locks::TICKETS,
        fenced = locks::FENCED,
        program = quoted(program),
        queue = queue::QUEUE,
    )
}

/// Does the work of a client process.
pub fn perform(assignment: Assignment) {
    let client = &Client::new(assignment);
    match client.assignment.role {
        Role::Registers => client.repeat(250, files::use_register),
        Role::Visibility => client.repeat(100, files::probe_visibility),
        Role::Appends => client.repeat(400, files::append),
        Role::Bulk => client.repeat(3000, files::write_bulk),
        Role::FileLock => client.repeat(500, locks::increment_under_file_lock),
        Role::TicketLock => client.repeat(700, locks::increment_under_ticket),
        Role::Holder => client.repeat(100, locks::hold_and_write),
        Role::Producer => client.repeat(1500, queue::produce),
        Role::Consumer => client.repeat(500, queue::run_worker),
        Role::QueueWorker => queue::work(client),
        Role::Once => client.repeat(0, jobs::start_once),
        Role::OnceCommand => jobs::once_command(client),
        Role::Elect => client.repeat(300, jobs::stand_for_election),
        Role::ElectCommand => jobs::elect_command(client),
        Role::Flock => client.repeat(300, jobs::run_under_flock),
        Role::FlockCommand => jobs::flock_command(client),
        Role::Backups => client.repeat(8000, backups::back_up),
        Role::ZooKeeper => zookeeper::become_kazoo(client),
        Role::Inspector => inspector::record_final_state(client),
    }
}
