//! The namespaces that separate a test from other tests and from the machine.

use crate::support::cluster::without_mail;
use crate::support::needs::linux_is_at_least;
use crate::support::plan::{PLAN, TestName};
use std::path::Path;
use std::process::Command;

/// Daemons, network namespaces and libfaketime put their names into these directories.
const PRIVATE_DIRECTORIES: &str = "mount -t tmpfs -o mode=755 tmpfs /run
    mount -t tmpfs tmpfs /dev/shm";

/// No daemon of a test may mail this machine's root, even if the test clears its environment.
const NO_SENDMAIL: &str =
    "[ ! -e /usr/sbin/sendmail ] || mount --bind /dev/null /usr/sbin/sendmail";

/// Where a test has its temporary directory.
#[derive(Clone, Copy, PartialEq)]
pub enum Storage {
    Disk,
    /// Its syncs then wait for no other test. Earlier kernels get the disk instead, because their
    /// tmpfs lacks extended attributes and direct I/O.
    Memory,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespaces {
    /// For users other than root. `fusermount3` does not work in a user namespace.
    None,
    /// Linux sends process events only to its first PID and network namespaces.
    Mount,
    MountPidAndNetwork,
}

impl Namespaces {
    /// Returns the most that works for this user on this machine.
    pub fn available() -> Namespaces {
        // Before this version, all backup streams depend on process events.
        if linux_is_at_least([6, 15]) && Namespaces::MountPidAndNetwork.work() {
            Namespaces::MountPidAndNetwork
        } else if Namespaces::Mount.work() {
            Namespaces::Mount
        } else {
            Namespaces::None
        }
    }

    fn work(self) -> bool {
        self.command(Path::new("true"), Storage::Disk)
            .output()
            .is_ok_and(|output| output.status.success())
    }

    pub fn for_test(self, test: &TestName) -> Namespaces {
        if PLAN.needs_process_events(test) { self.min(Namespaces::Mount) } else { self }
    }

    /// Returns a command that runs `program` in new namespaces.
    pub fn command(self, program: &Path, storage: Storage) -> Command {
        if self == Namespaces::None {
            let mut command = Command::new(program);
            command.envs(without_mail());
            return command;
        }

        let mut command = Command::new("unshare");
        let mut script = vec![PRIVATE_DIRECTORIES, NO_SENDMAIL];
        if self == Namespaces::MountPidAndNetwork {
            command.args(["--pid", "--fork", "--mount-proc", "--net"]);
            script.push("ip link set lo up");
        }
        if storage == Storage::Memory && linux_is_at_least([6, 6]) {
            script.push(r#"mount -t tmpfs -o mode=755,size=64G tmpfs "$TMPDIR""#);
        }

        script.push(r#"exec "$0" "$@""#);
        command.args(["--mount", "sh", "-ec", &script.join("\n")]).arg(program);
        command
    }
}
