//! The three servers of keepfs and of ZooKeeper, behind one interface.

use super::worker::{Setup, content};
use super::{UNREAD, WATCHED};
use crate::support::cluster::{Cluster, quoted};
use crate::support::zookeeper::{Client, Ensemble, Mode, UPSTREAM_HEAP};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A token has at most this many uses below feature level 5.
const HOSTS_PER_TOKEN: usize = 64;

type Writer = Box<dyn FnMut(&[u8])>;

pub trait System {
    fn pids(&self) -> Vec<u32>;

    /// Returns a function that overwrites the file at `path` on the leader.
    fn writer(&self, path: &'static str) -> Writer;

    /// Describes the `count` clients of worker number `worker`.
    fn setup(&self, worker: usize, count: usize) -> Setup;

    /// Kills the leader, starts it again, and waits until it serves.
    fn restart_leader(&mut self);
}

pub struct Keepfs {
    cluster: Cluster,
    /// The command that issues a token, without its number of uses.
    issue_token: String,
    at_once: usize,
}

impl Keepfs {
    pub fn start(program: &Path, token_args: &str, at_once: usize) -> Keepfs {
        let cluster = Cluster::start_as(program, 3, &[]);
        let at = quoted(&cluster.replicas[0].data);
        let issue_token = format!("{} token --at {at} --role mount {token_args}", quoted(program));
        let keepfs = Keepfs { cluster, issue_token, at_once };

        for file in [WATCHED, UNREAD].map(|path| keepfs.on_leader(path)) {
            fs::create_dir(file.parent().unwrap()).unwrap();
            fs::write(file, content(0)).unwrap();
        }
        keepfs
    }

    /// Stops a replica in order, starts it again, and waits until all serve.
    pub fn restart(&mut self, index: usize) {
        self.cluster.replicas[index].stop();
        self.cluster.run(&[index]);
        self.cluster.wait_ready();
    }

    fn on_leader(&self, path: &str) -> PathBuf {
        self.cluster.path(self.cluster.leader(0), path.trim_start_matches('/'))
    }
}

impl System for Keepfs {
    fn pids(&self) -> Vec<u32> {
        self.cluster.replicas.iter().map(|replica| replica.pid()).collect()
    }

    fn writer(&self, path: &'static str) -> Writer {
        let file = File::options().write(true).open(self.on_leader(path)).unwrap();
        Box::new(move |data| file.write_all_at(data, 0).unwrap())
    }

    fn setup(&self, worker: usize, count: usize) -> Setup {
        let issue = |_| self.cluster.sh(&format!("{} --uses {HOSTS_PER_TOKEN}", self.issue_token));
        let tokens = (0..count.div_ceil(HOSTS_PER_TOKEN)).map(issue);
        let tokens = tokens.flat_map(|token| std::iter::repeat_n(token, HOSTS_PER_TOKEN));

        Setup::Keepfs {
            name_prefix: format!("w{worker}"),
            tokens: tokens.take(count).collect(),
            at_once: self.at_once,
        }
    }

    fn restart_leader(&mut self) {
        let leader = self.cluster.leader(0);
        self.cluster.replicas[leader].kill();
        self.cluster.run(&[leader]);
        self.cluster.wait_ready();
    }
}

pub struct ZooKeeper(Ensemble);

impl ZooKeeper {
    pub fn start() -> ZooKeeper {
        let ensemble = Ensemble::start(3, "", &UPSTREAM_HEAP);
        let mut client = Client::connect(&ensemble.addresses[0]);

        for path in [WATCHED, UNREAD] {
            client.create(path.rsplit_once('/').unwrap().0, &[], Mode::Persistent);
            client.create(path, &content(0), Mode::Persistent);
        }
        ZooKeeper(ensemble)
    }
}

impl System for ZooKeeper {
    fn pids(&self) -> Vec<u32> {
        self.0.servers.iter().map(|server| server.pid()).collect()
    }

    fn writer(&self, path: &'static str) -> Writer {
        let mut client = Client::connect(&self.0.addresses[self.0.leader()]);
        Box::new(move |data| _ = client.set(path, data))
    }

    fn setup(&self, _: usize, count: usize) -> Setup {
        Setup::ZooKeeper { addresses: self.0.addresses.clone(), count }
    }

    fn restart_leader(&mut self) {
        let leader = self.0.leader();
        self.0.servers[leader].kill();
        self.0.servers[leader].restart();
        self.0.wait_ready();
    }
}
