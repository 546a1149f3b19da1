//! An in-process cluster with real FUSE mounts. It starts in about a second.

use super::eventually;
use super::host::HostKind;
use keepfs::cluster::Cluster;
use keepfs::mount::{Mount, MountConfig, MountHandle};
use keepfs::node::{Node, NodeConfig, Program, TokenTerms};
use keepfs::observer::{Observer, ObserverConfig, ObserverKind};
use keepfs::peers::redeem_mount;
use keepfs::tree::LEVEL;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The file size limit of these clusters, in bytes.
pub const FILE_BYTES: u64 = 1 << 20;

/// The timeouts of a cluster.
#[derive(Clone, Copy)]
struct Timeouts {
    operation: Duration,
    session: Duration,
}

impl Timeouts {
    /// Returns the shipped ones, unless the plan says that the test waits for a timeout.
    fn planned() -> Timeouts {
        if super::plan::has_short_timeouts() {
            return SHORT;
        }

        let defaults = super::node::defaults();
        Timeouts { operation: defaults.op_timeout.0, session: defaults.session_timeout.0 }
    }
}

/// For tests that wait for a timeout to pass.
const SHORT: Timeouts =
    Timeouts { operation: Duration::from_secs(3), session: Duration::from_secs(6) };
const NAMES: [&str; 3] = ["a", "b", "c"];

/// In-process replicas with one mount each, served by the replica or by an observer. Dropping it
/// unmounts, then stops the nodes.
pub struct Mounted {
    mounts: Vec<Option<MountHandle>>,
    nodes: Vec<Node>,
    observers: Vec<Observer>,
    directory: TempDir,
}

impl Mounted {
    /// Starts `count` replicas (at most three), and waits until their mounts are writable.
    pub fn start(count: usize) -> Mounted {
        Mounted::start_on(HostKind::Replica, count)
    }

    pub(super) fn start_on(host: HostKind, count: usize) -> Mounted {
        let timeouts = Timeouts::planned();
        // `RUST_LOG=info cargo test -- --nocapture` shows the nodes' logs.
        let _ = env_logger::try_init();
        let directory = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
        // Some tests access the mounts as other users.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let addresses = (0..count).map(|_| super::free_address());
        let initial_members: Vec<(String, String)> =
            NAMES.iter().map(|name| name.to_string()).zip(addresses).collect();
        let nodes: Vec<Node> = (0..count)
            .map(|index| {
                Node::start(config(directory.path(), &initial_members, index, timeouts)).unwrap()
            })
            .collect();

        // A scoped token needs it.
        eventually("the feature level is the latest", Duration::from_secs(30), || {
            nodes[0].tree().level() == LEVEL
        });

        let observer_count = if host == HostKind::Observer { count } else { 0 };
        let set_timeouts = |config: &mut ObserverConfig| {
            config.op_timeout = timeouts.operation;
            config.session_timeout = timeouts.session;
        };
        let observers =
            NAMES[..observer_count].iter().map(|name| observe(&nodes[0], name, set_timeouts));
        let observers = observers.collect();
        let mut mounted = Mounted { mounts: Vec::new(), nodes, observers, directory };
        for index in 0..count {
            mounted.mounts.push(None);
            mounted.mount(index);
        }
        for index in 0..count {
            eventually("the mount is writable", Duration::from_secs(30), || {
                fs::write(mounted.root(index).join(format!("ready-{index}")), "").is_ok()
            });
            eventually("the feature level is the latest", Duration::from_secs(30), || {
                mounted.client(index).tree().level() == LEVEL
            });
            host.assert_serves(&mounted.root(index));
        }
        mounted
    }

    /// Returns a path on the local disk, outside all mounts.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the mount point of host `index`.
    pub fn root(&self, index: usize) -> PathBuf {
        self.directory.path().join(NAMES[index])
    }

    /// Creates a directory with mode 0777, and returns its path on each mount.
    pub fn fresh(&self, name: &str) -> Vec<PathBuf> {
        let paths: Vec<PathBuf> =
            (0..self.nodes.len()).map(|index| self.root(index).join(name)).collect();
        fs::create_dir(&paths[0]).unwrap();
        fs::set_permissions(&paths[0], fs::Permissions::from_mode(0o777)).unwrap();
        paths
    }

    /// Returns the node or observer that serves mount `index`.
    pub fn client(&self, index: usize) -> Arc<dyn Cluster> {
        match self.observers.get(index) {
            Some(observer) => Arc::new(observer.clone()),
            None => Arc::new(self.nodes[index].clone()),
        }
    }

    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    /// Starts an observer without a mount, and waits until it has the tree.
    pub fn observer(&self, name: &str) -> Observer {
        observe(&self.nodes[0], name, |_| {})
    }

    /// Unmounts host `index`. Its node keeps running.
    pub fn unmount(&mut self, index: usize) {
        drop(self.mounts[index].take());
    }

    /// Mounts host `index` again after [`Mounted::unmount`].
    pub fn mount(&mut self, index: usize) {
        let config = MountConfig::new(self.root(index));
        self.mounts[index] = Some(Mount::start(self.client(index), config).unwrap());
    }

    /// Unmounts host `index`, and stops its node and observer.
    pub fn stop(&mut self, index: usize) {
        drop(self.mounts[index].take());
        self.observers.get(index).into_iter().for_each(Observer::stop);
        self.nodes[index].stop();
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.mounts.clear();
        self.observers.iter().for_each(Observer::stop);
        self.nodes.iter().for_each(Node::stop);
    }
}

/// Starts an observer of `node`'s cluster with a new token, and waits until it has the tree.
/// `configure` can change the default settings.
pub fn observe(node: &Node, name: &str, configure: impl FnOnce(&mut ObserverConfig)) -> Observer {
    let terms = TokenTerms { mount: true, name: None, uses: 1, life: 3600 * 1_000_000_000 };
    let mut issued = None;
    eventually("the cluster issues a token", Duration::from_secs(30), || {
        issued = node.issue_token(terms.clone()).ok();
        issued.is_some()
    });
    let token = issued.unwrap();

    let timeouts = Timeouts::planned();
    let mut config = ObserverConfig {
        certificate: Arc::new(redeem_mount(&token, name).unwrap()),
        replicas: token.addresses,
        program: Program::this(),
        guest: ObserverKind::Mount,
        op_timeout: timeouts.operation,
        session_timeout: timeouts.session,
        visibility_timeout: super::node::defaults().visibility_timeout.0,
        cache: None,
        feeds: None,
        data: "/nowhere".into(),
    };
    configure(&mut config);
    let observer = Observer::start(config).unwrap();
    eventually("the observer has the tree", Duration::from_secs(30), || {
        observer.wait_until_ready(Duration::from_millis(10)).unwrap()
    });
    observer
}

fn config(
    directory: &Path,
    initial_members: &[(String, String)],
    index: usize,
    timeouts: Timeouts,
) -> NodeConfig {
    let data = directory.join("data").join(NAMES[index]);
    NodeConfig {
        op_timeout: timeouts.operation,
        session_timeout: timeouts.session,
        visibility_timeout: super::node::defaults().visibility_timeout.0,
        ..super::node::founder(NAMES[index], &data, initial_members)
    }
}
