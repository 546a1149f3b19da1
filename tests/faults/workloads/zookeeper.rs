//! Starts the kazoo client, `zookeeper.py`, in its host's network namespace.

use super::client::Client;
use crate::faults::history::FILE_NAME;
use crate::support::zookeeper::PYTHON;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Replaces this process with the client, which writes to the history itself.
pub fn become_kazoo(client: &Client) {
    let (stage, host) = (&client.assignment.stage, client.host().0);
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", stage.namespaces[host]));
    command.args([PYTHON, "-c", include_str!("zookeeper.py")]);
    command.args([host.to_string(), stage.zookeepers.join(",")]);
    panic!("cannot start kazoo: {}", command.arg(stage.directory.join(FILE_NAME)).exec());
}
