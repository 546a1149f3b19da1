//! The package of the binary under test, and clean Debian hosts on which it is installed.

use crate::support::cluster::quoted;
use crate::support::needs::needs;
use crate::support::network::Network;
use crate::support::shell::{self, Background, ScriptResult};
use crate::support::{
    KEEPFS, can_make_namespaces, can_mount, eventually, lock_among_tests, path_among_tests,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;
use tempfile::TempDir;

pub const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/package");
pub const TIMEOUT: Duration = Duration::from_secs(600);

/// A directory with the package in revisions 1 and 2. The first test that needs it builds it.
pub static PACKAGES: LazyLock<PathBuf> = LazyLock::new(|| {
    let _turn = lock_among_tests("packages");
    let directory = path_among_tests("packages");
    if directory.exists() {
        return directory;
    }

    let output = quoted(&directory);
    let binary = quoted(Path::new(KEEPFS));
    let script = format!(
        "build() {{ .ci/build-deb --fast --binary {binary} --output {output} --revision $1; }}
        build 1 & build 2 && wait $!"
    );
    let built = shell::try_sh(&script, TIMEOUT);
    assert_eq!(built.code, Some(0), "{built:#?}");
    directory
});

/// Returns the minimal Debian that `tests/set-up` has made. Skips the test if there is none.
pub fn clean_root() -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("debian-root");
    needs("cargo-deb and a clean Debian root, from tests/set-up", root.exists()).then_some(root)
}

/// The hosts `web1`, `web2` and so on, in a network of their own.
pub struct Site<const N: usize> {
    pub hosts: [Host; N],
    _network: Network,
}

impl<const N: usize> Site<N> {
    /// Returns `None` if the test must be skipped.
    pub fn new() -> Option<Site<N>> {
        Site::boot(std::array::from_fn(|index| format!("web{}", index + 1)), Programs::Minimal)
    }

    pub fn boot(names: [String; N], programs: Programs) -> Option<Site<N>> {
        let root = clean_root().filter(|_| can_mount() && can_make_namespaces())?;
        let network = Network::new(N);
        let addresses = network.addresses();
        let hosts = std::array::from_fn(|index| {
            Host::boot(names[index].clone(), &root, addresses[index].1.as_ref().unwrap(), programs)
        });
        Some(Site { hosts, _network: network })
    }

    pub fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == name)
    }
}

/// What a host has installed besides keepfs.
#[derive(Clone, Copy, PartialEq)]
pub enum Programs {
    Minimal,
    /// All that this machine has.
    Borrowed,
}

/// A host with its own files, processes and name. Dropping it ends its processes and mounts.
pub struct Host {
    pub name: String,
    /// The process in whose namespaces commands run.
    pid: u32,
    _process: Background,
    _directory: TempDir,
}

impl Host {
    fn boot(name: String, root: &Path, namespace: &str, programs: Programs) -> Host {
        let programs = if programs == Programs::Borrowed { "borrowed" } else { "minimal" };
        let directory = tempfile::tempdir().unwrap();
        let (root, packages, scratch) = (quoted(root), quoted(&PACKAGES), quoted(directory.path()));
        let mut process = shell::background(&format!(
            "exec &> {scratch}/log
            echo $$ > {scratch}/pid
            ip -n {namespace} route add default dev eth0
            export debian={root} packages={packages} scratch={scratch} programs={programs}
            exec nsenter --net=/run/netns/{namespace} unshare --mount --uts --pid --kill-child \
                '{HERE}/boot.sh' bash -c 'hostname {name}; echo booted; sleep 1500 & wait'"
        ));
        let read = |file| fs::read_to_string(directory.path().join(file)).unwrap_or_default();
        eventually("the host boots", TIMEOUT, || {
            assert!(process.is_running(), "{}", read("log"));
            read("log").contains("booted")
        });
        let pid = read("pid").trim().parse().unwrap();
        let host = Host { name, pid, _process: process, _directory: directory };
        host.sh("cp systemctl.sh /usr/bin/systemctl; mkdir -p /run/systemd/system
            apt-get install -y ./keepfs_*-1_*.deb");
        host
    }

    pub fn try_sh(&self, script: &str) -> ScriptResult {
        let pid = self.pid;
        let script = shell_words::quote(script);
        let command = format!(
            "nsenter -t {pid} --mount --uts --net --pid=/proc/{pid}/ns/pid_for_children \
             env -i -C /root PATH=/usr/sbin:/usr/bin bash -euo pipefail -c {script}"
        );
        shell::try_sh(&command, TIMEOUT)
    }

    /// Runs a script that must succeed, in /root, and returns its output.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        let ran = self.try_sh(script);
        let log = || self.try_sh("tail -n 30 /var/log/keepfs").out;
        assert_eq!(ran.code, Some(0), "{}# {script}\n{ran:#?}\n{}", self.name, log());
        ran.out.trim_end().to_owned()
    }

    /// Runs a script that must fail with an error that contains `message`.
    #[track_caller]
    pub fn fails(&self, script: &str, message: &str) {
        let ran = self.try_sh(script);
        assert!(ran.code > Some(0) && ran.err.contains(message), "{script}\n{ran:#?}");
        println!("{}", ran.err.trim_end());
    }

    pub fn stop_daemon(&self) {
        self.sh("kill -INT $(cat /var/lib/keepfs/pid); flock /var/lib/keepfs/lock true
            while grep -qsx keepfs /proc/[0-9]*/comm; do sleep 0.1; done");
    }
}

/// Returns the command for further hosts from the output of `keepfs init`.
pub fn join_line(output: &str) -> Option<String> {
    let mut lines = output.lines().map(str::trim);
    lines.find(|line| line.starts_with("keepfs init --join")).map(str::to_owned)
}
