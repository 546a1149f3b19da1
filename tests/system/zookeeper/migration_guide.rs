//! Runs the commands of `docs/operations/migrate-from-zookeeper.md`. Each host is a directory.

use crate::support::cluster::quoted;
use crate::support::server::Server;
use crate::support::shell::{self, Background, try_sh};
use crate::support::transcript::matches;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, eventually, free_port, send};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PAGE: &str = include_str!("../../../docs/operations/migrate-from-zookeeper.md");
const SETTINGS: &str = "etc/keepfs.toml";

/// A line that the guide has the operator type, and the output that it shows.
struct Step {
    prompt: &'static str,
    command: &'static str,
    shown: Vec<&'static str>,
}

fn steps(heading: &str) -> Vec<Step> {
    let section = PAGE.split("\n## ").find(|it| it.starts_with(heading)).unwrap();
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("console\n"));

    let mut steps = Vec::<Step>::new();
    for line in blocks.flat_map(str::lines) {
        match line.split_once("# ") {
            Some((prompt, command)) => steps.push(Step { prompt, command, shown: Vec::new() }),
            None => steps.last_mut().unwrap().shown.push(line),
        }
    }
    assert!(!steps.is_empty());
    steps
}

/// ZooKeeper's hosts.
struct Site {
    replicas: Vec<Option<Server>>,
    /// The running `keepfs zookeeper cut-over`.
    cut_over: Option<Background>,
    ensemble: Ensemble,
    /// The port that stands for 7411, 7412 and so on.
    replication_ports: Vec<u16>,
    dir: tempfile::TempDir,
}

impl Site {
    fn new(ensemble: Ensemble) -> Site {
        let hosts = 0..ensemble.servers.len();
        let site = Site {
            replicas: hosts.clone().map(|_| None).collect(),
            cut_over: None,
            replication_ports: hosts.clone().map(|_| free_port()).collect(),
            ensemble,
            dir: tempfile::tempdir().unwrap(),
        };

        for host in hosts {
            fs::create_dir_all(site.path(host, "etc/zookeeper")).unwrap();
            fs::create_dir_all(site.path(host, "var/lib")).unwrap();
            for link in ["etc/zookeeper/conf", "var/lib/zookeeper"] {
                symlink(site.ensemble.data(host), site.path(host, link)).unwrap();
            }
        }
        site
    }

    fn path(&self, host: usize, path: &str) -> PathBuf {
        self.dir.path().join(format!("zk{}/{path}", host + 1))
    }

    /// Runs the steps of a section, in which the same host is the leader throughout.
    fn follow(&mut self, heading: &str) {
        let all = 0..self.replicas.len();
        let leader = if all.len() > 1 { self.ensemble.leader() } else { 0 };

        for step in steps(heading) {
            let is_addressed = |host: &usize| match step.prompt {
                "zk1" => *host == 0,
                "others" => *host != 0,
                "leader" => *host == leader,
                "followers" => *host != leader,
                "all" => true,
                prompt => panic!("unknown prompt {prompt}"),
            };
            let mut hosts = Vec::from_iter(all.clone().filter(is_addressed));
            if step.prompt == "followers" {
                // The cut-over names its own host last.
                hosts.sort_by_key(|host| *host == 0);
            }

            for host in hosts {
                eprintln!("zk{}# {}", host + 1, step.command);
                self.run(host, leader, &step);
            }
        }
    }

    fn run(&mut self, host: usize, leader: usize, step: &Step) {
        let script = self.script(host, leader, step.command);
        let shown = format!("{}...", step.shown.join("\n"));
        match step.command {
            "systemctl enable --now keepfs" => self.start_keepfs(host),
            "systemctl disable --now keepfs" => self.stop_keepfs(host),
            "systemctl enable --now zookeeper" => self.ensemble.servers[host].restart(),
            "systemctl disable --now zookeeper" => self.stop_zookeeper(host, leader),
            "editor /etc/keepfs.toml" => self.apply_comments(host),
            "keepfs status" => self.wait_for_status(&script, &shown),
            "keepfs zookeeper cut-over --wait" => {
                let log = quoted(&self.path(0, "cut-over.log"));
                let script = format!("{{ {script}; echo \"exit $?\"; }} > {log} 2>&1");
                self.cut_over = Some(shell::background(&format!("set +e\n{script}")));
                self.wait_for_cut_over(&shown);
            }
            _ => {
                let output = shell::sh(&script);
                assert!(matches(&shown, &output), "{output}");
            }
        }
    }

    /// Returns a command with its paths in the hosts' directories.
    fn script(&self, host: usize, leader: usize, command: &str) -> String {
        let translate = |word: &str| match word.split_once('/') {
            Some(("", path)) => quoted(&self.path(host, path)),
            Some(("zk1:", path)) => quoted(&self.path(0, path)),
            Some(("leader:", path)) => quoted(&self.path(leader, path)),
            _ => match word {
                "keepfs" => KEEPFS.to_owned(),
                "scp" => "cp".to_owned(),
                "zookeeper:" => "$(id -u)".to_owned(),
                "status" | "cut-over" => {
                    format!("{word} --at {}", quoted(&self.path(host, "var/lib/keepfs")))
                }
                _ => word.to_owned(),
            },
        };
        Vec::from_iter(command.split(' ').map(translate)).join(" ")
    }

    /// Makes the changes that the comments of the first host's settings list for `host`.
    fn apply_comments(&self, host: usize) {
        let path = self.path(host, SETTINGS);
        let text = fs::read_to_string(&path).unwrap();
        let (_, comments) = text.split_once(&format!("# server.{} ", host + 1)).unwrap();
        let listed = comments.lines().skip(1).map_while(|line| line.strip_prefix("#   "));

        // On real hosts, these two are the same everywhere.
        let data = format!("data = {:?}", self.path(host, "var/lib/keepfs"));
        let clients = format!("zookeeper = {:?}", self.ensemble.addresses[host]);

        let mut settings: toml::Table = text.parse().unwrap();
        for line in listed.chain([&*data, &*clients]) {
            settings.extend(line.parse::<toml::Table>().unwrap());
        }
        fs::write(path, settings.to_string()).unwrap();
    }

    fn start_keepfs(&mut self, host: usize) {
        let path = self.path(host, SETTINGS);
        let mut text = fs::read_to_string(&path).unwrap();
        for (usual, port) in (7411..).zip(&self.replication_ports) {
            text = text.replace(&format!(":{usual}\""), &format!(":{port}\""));
        }
        fs::write(&path, text).unwrap();

        let mut command = Command::new(KEEPFS);
        command.args(["serve", "--config"]).arg(path).env("KEEPFS_RUN", self.path(host, "run"));
        self.replicas[host] = Some(Server::start(command, &self.path(host, "log")).unwrap());
    }

    fn stop_keepfs(&mut self, host: usize) {
        let mut replica = self.replicas[host].take().unwrap();
        send(replica.pid(), libc::SIGTERM);
        eventually("keepfs stops", WAIT_TIMEOUT, || replica.has_exited());
    }

    fn stop_zookeeper(&mut self, host: usize, leader: usize) {
        if self.cut_over.is_some() && host == leader {
            self.wait_for_cut_over("keepfs: ZooKeeper has no quorum any more...");
        } else if self.cut_over.is_some() {
            self.wait_for_cut_over(&format!("keepfs: ready: stop server.{} ...", host + 1));
        }
        self.ensemble.servers[host].kill();
    }

    /// Waits until the status is the shown one, and all replicas vote.
    fn wait_for_status(&self, script: &str, shown: &str) {
        let members = script.replace(" status ", " member list ");
        eventually("keepfs follows", WAIT_TIMEOUT, || {
            // Digests come with writes, such as that of a new session.
            Client::connect(&self.ensemble.addresses[0]);

            let status = try_sh(script, WAIT_TIMEOUT);
            let voters = try_sh(&members, WAIT_TIMEOUT).out.matches("voter").count();
            status.code == Some(0) && matches(shown, &status.out) && voters == self.replicas.len()
        });
    }

    /// Waits until the last line of `keepfs zookeeper cut-over` is the shown one.
    fn wait_for_cut_over(&self, shown: &str) {
        eventually(&format!("cut-over says {shown}"), WAIT_TIMEOUT, || {
            let output = fs::read_to_string(self.path(0, "cut-over.log")).unwrap_or_default();
            let last = output.lines().last().unwrap_or_default();
            assert!(matches(shown, last) || !last.starts_with("exit "), "{output}");
            matches(shown, last)
        });
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let print = |log: &Path| eprintln!("{}", fs::read_to_string(log).unwrap_or_default());
        if std::thread::panicking() {
            (0..self.replicas.len()).for_each(|host| print(&self.path(host, "log")));
            print(&self.path(0, "cut-over.log"));
        }
    }
}

/// Returns a client that holds `/lock` and has written `/config`.
fn lock_holder(address: &str) -> Client {
    let mut client =
        Client::connect_with(address, &Handshake::with_timeout(Duration::from_secs(600)));
    client.create("/lock", b"", Mode::Ephemeral);
    client.create("/config", b"first", Mode::Persistent);
    client
}

/// Resumes the session on each server, and checks that it has its lock and its last write.
fn assert_moved(client: Client, ensemble: &Ensemble, config: &[u8]) -> Client {
    ensemble.wait_ready();
    for address in &ensemble.addresses {
        let mut moved = client.resume_at(address);
        assert_eq!(moved.sync().get("/config"), config);
        assert!(moved.stat("/lock").is_some());
    }

    client.resume_at(&ensemble.addresses[0])
}

#[test]
fn an_ensemble_moves_to_keepfs_and_back() {
    if !has_zookeeper() {
        return;
    }
    let mut site = Site::new(Ensemble::start(3, "", &QUICK_START));
    let mut client = lock_holder(&site.ensemble.addresses[0]);

    site.follow("Follow the ensemble");
    client.set("/config", b"followed");
    site.follow("Cut over");
    site.wait_for_cut_over("exit 0");
    site.cut_over = None;
    let mut client = assert_moved(client, &site.ensemble, b"followed");

    client.set("/config", b"written to keepfs");
    site.follow("Go back");
    assert_moved(client, &site.ensemble, b"written to keepfs").set("/config", b"back");
}

#[test]
fn a_standalone_server_moves_with_an_outage() {
    if !has_zookeeper() {
        return;
    }
    let mut site = Site::new(Ensemble::standalone(""));
    let client = lock_holder(&site.ensemble.addresses[0]);

    site.follow("Move with an outage");
    assert_moved(client, &site.ensemble, b"first").set("/config", b"moved");
}
