//! Debian's ZooKeeper on loopback.

use super::super::cluster::Settings;
use super::super::needs::needs;
use super::super::server::Server;
use super::super::{eventually, free_port, has_programs};
use super::{WAIT_TIMEOUT, leader_among, server_mode};
use parking_lot::Mutex;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";

/// JVM options that trade peak speed for a quick start and little memory. The last prevents a
/// warning on standard output when JVMs in different PID namespaces have the same process id.
pub const QUICK_START: [&str; 4] =
    ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"];

/// The JVM option of ZooKeeper's own start script.
pub const UPSTREAM_HEAP: [&str; 1] = ["-Xmx1000m"];

/// Debian's settings, with long sessions, any number of clients and TTL znodes.
const SETTINGS: &str = "\
tickTime=2000
initLimit=10
syncLimit=5
maxSessionTimeout=3600000
maxClientCnxns=0
extendedTypesEnabled=true
admin.enableServer=false
clientPortAddress=127.0.0.1
";

/// The client addresses of all the servers that this process has started.
pub(super) static ADDRESSES: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub fn has_zookeeper() -> bool {
    needs("libzookeeper-java", Path::new(ZOOKEEPER_JAR).exists()) && has_programs(&["java"])
}

/// ZooKeeper servers and their temporary directory. Dropping it kills them.
pub struct Ensemble {
    pub servers: Vec<Server>,
    /// The servers' client addresses.
    pub addresses: Vec<String>,
    dir: tempfile::TempDir,
}

/// The addresses of a server of an ensemble.
struct Member {
    id: usize,
    quorum: String,
    /// The proxy through which the others reach `quorum`, if any.
    proxy: Option<String>,
    election_port: u16,
}

impl Member {
    fn new(id: usize) -> Member {
        let quorum = format!("127.0.0.1:{}", free_port());
        let proxy = super::super::delay::between_servers(&quorum);
        Member { id, quorum, proxy, election_port: free_port() }
    }

    /// Returns its line in the `zoo.cfg` of the server `reader`.
    fn line_for(&self, reader: usize) -> String {
        let quorum = self.proxy.as_ref().filter(|_| reader != self.id).unwrap_or(&self.quorum);
        format!("server.{}={quorum}:{}\n", self.id, self.election_port)
    }
}

impl Ensemble {
    /// Starts one server for a test. `settings` are further lines of its `zoo.cfg`.
    pub fn standalone(settings: &str) -> Ensemble {
        Ensemble::start(1, settings, &QUICK_START)
    }

    /// Starts `count` servers, and waits until all serve.
    pub fn start(count: usize, settings: &str, jvm_options: &[&str]) -> Ensemble {
        Ensemble::start_in(&[], count, settings, jvm_options)
    }

    /// Like [`Ensemble::start`], with further environment variables.
    pub fn start_in(
        environment: Settings,
        count: usize,
        settings: &str,
        jvm_options: &[&str],
    ) -> Ensemble {
        Ensemble::start_prepared(environment, count, settings, jvm_options, |_| {})
    }

    /// Like [`Ensemble::start_in`], after `prepare` has filled the `dataDir` of each server.
    pub fn start_prepared(
        environment: Settings,
        count: usize,
        settings: &str,
        jvm_options: &[&str],
        prepare: impl Fn(&Path),
    ) -> Ensemble {
        let dir = tempfile::Builder::new().prefix("keepfs-zookeeper-").tempdir().unwrap();
        let mut ensemble = Ensemble { servers: Vec::new(), addresses: Vec::new(), dir };
        let members = Vec::from_iter((1..=count).filter(|_| count > 1).map(Member::new));
        let class_path = std::env::var("KEEPFS_TEST_ZOOKEEPER").unwrap_or(ZOOKEEPER_JAR.into());

        for index in 0..count {
            let members: String = members.iter().map(|member| member.line_for(index + 1)).collect();
            let (data, config, port) = (ensemble.data(index), ensemble.config(index), free_port());
            fs::create_dir(&data).unwrap();
            fs::write(data.join("myid"), format!("{}\n", index + 1)).unwrap();
            prepare(&data);
            let own = format!("dataDir={}\nclientPort={port}\n", data.display());
            fs::write(&config, [SETTINGS, &own, &members, settings].concat()).unwrap();
            let mut command = Command::new("java");
            command.envs(environment.iter().copied());
            command.args(jvm_options).args(["-cp", &class_path]);
            command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(&config);
            ensemble.servers.push(Server::start(command, &data.join("log")).unwrap());
            ensemble.addresses.push(format!("127.0.0.1:{port}"));
        }
        ADDRESSES.lock().extend(ensemble.addresses.clone());

        ensemble.wait_ready();
        ensemble
    }

    pub fn wait_ready(&self) {
        eventually("ZooKeeper serves", WAIT_TIMEOUT, || {
            self.addresses.iter().all(|address| server_mode(address).is_some())
        });
    }

    /// Waits until all servers serve, and returns the index of the leader.
    pub fn leader(&self) -> usize {
        let mut leader = None;
        eventually("ZooKeeper has a leader", WAIT_TIMEOUT, || {
            leader = leader_among(&self.addresses);
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Returns the `dataDir` of a server.
    pub fn data(&self, index: usize) -> PathBuf {
        self.dir.path().join(index.to_string())
    }

    /// Returns the path of a server's `zoo.cfg`.
    pub fn config(&self, index: usize) -> PathBuf {
        self.data(index).join("zoo.cfg")
    }
}
