//! Starts client processes: this test program again, with an [`Assignment`] in its environment.

use crate::faults::history::{Host, Time};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

const VARIABLE: &str = "FAULT_RUN_ASSIGNMENT";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Role {
    Registers,
    Visibility,
    Appends,
    Bulk,
    FileLock,
    TicketLock,
    Holder,
    Producer,
    Consumer,
    /// A short-lived child of a consumer.
    QueueWorker,
    Once,
    /// The command that `keepfs once` runs.
    OnceCommand,
    Elect,
    /// The command that `keepfs elect` runs.
    ElectCommand,
    Flock,
    /// The command that `flock` runs.
    FlockCommand,
    Backups,
    ZooKeeper,
    /// Records the final state.
    Inspector,
}

impl Role {
    pub const ON_EVERY_HOST: [Role; 12] = [
        Role::Registers,
        Role::Appends,
        Role::FileLock,
        Role::TicketLock,
        Role::Holder,
        Role::Producer,
        Role::Consumer,
        Role::Once,
        Role::Elect,
        Role::Flock,
        Role::Backups,
        Role::ZooKeeper,
    ];
    /// These use all mounts from one process.
    pub const ON_ONE_HOST: [Role; 2] = [Role::Visibility, Role::Bulk];

    /// Only a guard keeps plain jobs apart. It would kill a client that tests the fence by writing
    /// under a lost ticket.
    pub fn suits(self, host: Host) -> bool {
        match self {
            Role::Flock => host.stops_holders(),
            Role::TicketLock => !host.stops_holders(),
            _ => true,
        }
    }
}

/// The facts about a run that all of its clients share.
#[derive(Clone, Serialize, Deserialize)]
pub struct Stage {
    pub seed: u64,
    pub began: Time,
    pub pause_factor: u32,
    /// The `keepfs` binary under test.
    pub program: PathBuf,
    pub test_program: PathBuf,
    pub test_name: String,
    /// Holds the history and the logs.
    pub directory: PathBuf,
    pub mounts: Vec<PathBuf>,
    /// The hosts' network namespaces.
    pub namespaces: Vec<String>,
    /// The addresses of the hosts' ZooKeeper listeners.
    pub zookeepers: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Assignment {
    pub stage: Stage,
    pub role: Role,
    pub host: Host,
}

impl Assignment {
    pub fn from_environment() -> Option<Assignment> {
        std::env::var(VARIABLE).ok().map(|json| serde_json::from_str(&json).unwrap())
    }

    pub fn with_role(&self, role: Role) -> Assignment {
        Assignment { role, ..self.clone() }
    }

    /// Returns the command that performs this assignment.
    pub fn command(&self) -> Command {
        self.complete(Command::new(&self.stage.test_program))
    }

    /// Returns `keepfs ARGUMENTS -- COMMAND`, where the command performs this assignment.
    pub fn command_under_keepfs(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.stage.program);
        command.args(arguments).arg("--").arg(&self.stage.test_program);
        self.complete(command)
    }

    /// Returns `flock -w 2 FILE COMMAND`, where the command performs this assignment.
    pub fn command_under_flock(&self, file: PathBuf) -> Command {
        let mut command = Command::new("flock");
        command.args(["-w", "2"]).arg(file).arg(&self.stage.test_program);
        self.complete(command)
    }

    fn complete(&self, mut command: Command) -> Command {
        command.args(["--exact", &self.stage.test_name, "--nocapture", "--test-threads=1"]);
        command.env(VARIABLE, serde_json::to_string(self).unwrap());
        // keepfs warns of variables with its prefix that are no settings.
        let ours = |name: &String| name.starts_with("KEEPFS_");
        for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(ours)
        {
            command.env_remove(name);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }
}

/// A client, as the coordinator holds it. Dropping it kills its process group.
pub struct ClientProcess {
    pub name: String,
    child: Child,
}

impl ClientProcess {
    pub fn start(assignment: &Assignment) -> ClientProcess {
        let log = assignment.stage.directory.join("clients.log");
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = assignment.command();
        let child = command.stdin(Stdio::piped()).stderr(log).process_group(0).spawn().unwrap();
        ClientProcess { name: format!("{:?} on {:?}", assignment.role, assignment.host), child }
    }

    /// Closes its standard input. It ends after its current operation.
    pub fn ask_to_stop(&mut self) {
        self.child.stdin = None;
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            let group = rustix::process::Pid::from_child(&self.child);
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
            let _ = self.child.wait();
        }
    }
}
