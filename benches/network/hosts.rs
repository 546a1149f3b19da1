//! `keepfs` processes with the default settings, whose advertised addresses may be proxies.

use crate::support::cluster::{Cluster, quoted};
use crate::support::{KEEPFS, detach, eventually, key, shell};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A replica's addresses and network namespace.
#[derive(Clone)]
pub struct Endpoint {
    pub listen: String,
    pub advertise: String,
    pub namespace: Option<String>,
}

/// The running hosts. Host N is named `hN`, and the replicas come first.
pub struct Hosts {
    processes: Vec<Child>,
    directory: tempfile::TempDir,
}

impl Hosts {
    pub fn start(endpoints: Vec<Endpoint>) -> Hosts {
        let mut hosts = Hosts { processes: Vec::new(), directory: tempfile::tempdir().unwrap() };
        let member =
            |(host, endpoint): (usize, &Endpoint)| format!("h{host}={}", endpoint.advertise);
        let bootstrap = endpoints.iter().enumerate().map(member).collect::<Vec<_>>().join(",");
        for (host, endpoint) in endpoints.iter().enumerate() {
            key::write_key(&hosts.data(host));
            let mut command = Command::new("nsenter");
            command.args(endpoint.namespace.iter().map(|name| format!("--net=/run/netns/{name}")));
            command.env("KEEPFS_NOTIFY", "off");
            command.arg(Cluster::chosen_program()).args(["serve", "--bootstrap", &bootstrap]);
            command.args(["--listen", &endpoint.listen, "--advertise", &endpoint.advertise]);
            hosts.spawn(command.arg("--data").arg(hosts.data(host)).arg("--mount"));
        }
        (0..endpoints.len()).for_each(|host| hosts.wait_for_session(host));
        hosts
    }

    /// Starts an observer and returns its host number.
    pub fn add_observer(&mut self) -> usize {
        let token =
            shell::sh(&format!("{KEEPFS} token --role mount --at {}", quoted(&self.data(0))));
        let host = self.count();
        let mut command = Command::new(Cluster::chosen_program());
        self.spawn(command.args(["mount", token.trim(), "--state"]).arg(self.data(host)));
        self.wait_for_session(host);
        host
    }

    fn spawn(&mut self, command: &mut Command) {
        let host = self.count();
        command.arg(self.mount(host)).args(["--name", &format!("h{host}")]);
        command.env("KEEPFS_RUN", self.directory.path().join("run"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.processes.push(command.spawn().unwrap());
    }

    fn wait_for_session(&self, host: usize) {
        let has_session = || !self.status(host)["session"].is_null();
        eventually(&format!("host {host} has a session"), Duration::from_secs(60), has_session);
    }

    pub fn count(&self) -> usize {
        self.processes.len()
    }

    pub fn mount(&self, host: usize) -> PathBuf {
        self.directory.path().join(format!("h{host}"))
    }

    fn data(&self, host: usize) -> PathBuf {
        self.mount(host).with_extension("data")
    }

    fn status(&self, host: usize) -> serde_json::Value {
        let text = fs::read(self.mount(host).join(".keepfs/status.json")).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Returns the number of the host whose name ends the status field `field`.
    fn named_in(&self, host: usize, field: &str) -> usize {
        let status = self.status(host);
        status[field].as_str().unwrap().rsplit_once('h').unwrap().1.parse().unwrap()
    }

    pub fn leader(&self) -> usize {
        self.named_in(0, "leader")
    }

    pub fn followed_by(&self, observer: usize) -> usize {
        self.named_in(observer, "role")
    }

    pub fn term(&self) -> u64 {
        self.status(0)["term"].as_u64().unwrap()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        (0..self.count()).for_each(|host| detach(&self.mount(host)));
    }
}
