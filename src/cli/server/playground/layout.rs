//! The directory layout of a playground.
//!
//! * `DIR/{a,b,...}`: the mounts.
//! * `DIR/.replicas/{a,b,...}`: each replica's data, `keepfs.log`, `pid` and `port`.
//! * `DIR/.replicas/key`: the cluster key.
//! * `DIR/.replicas/.http-port-{a,b,...}`: the last default HTTP ports.

use super::Args;
use crate::admin::find_mount;
use crate::cli::server::key;
use crate::daemon::default_address::Reservations;
use crate::disk::permissions;
use crate::error::Error;
use crate::mount::clear_dead;
use crate::node::{KEY_FILE, note_new_key};
use rustix::fs::FlockOperation;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// The directories of one playground, locked against other playgrounds until dropped.
pub struct Layout {
    pub data: PathBuf,
    pub replicas: Vec<Replica>,
    _lock: File,
}

/// The name, address and directories of one replica.
pub struct Replica {
    pub name: &'static str,
    pub address: String,
    pub data: PathBuf,
    pub mount: PathBuf,
    /// The address of the HTTP port.
    pub http: String,
    /// The address for ZooKeeper clients.
    pub zookeeper: Option<SocketAddr>,
}

impl Layout {
    /// Creates any missing directories and the key, and locks the data directory.
    pub fn open(args: &Args) -> Result<Layout, Error> {
        fs::create_dir_all(&args.dir).map_err(Error::file("create", &args.dir))?;
        let dir = find_mount::absolute(&args.dir)?;
        let data = args.data.clone().unwrap_or_else(|| dir.join(".replicas"));
        fs::create_dir_all(&data).map_err(Error::file("create", &data))?;
        let data = find_mount::absolute(&data)?;
        let lock = lock(&data)?;
        let has_new_key = key::create_if_missing(&data.join(KEY_FILE))?;
        let count = replica_count(&data, args.replicas.map(usize::from))?;
        let mut ports = Reservations::default();
        let mut replicas = Vec::new();
        for (name, index) in NAMES[..count].iter().zip(0..) {
            let local = |first: u16| SocketAddr::from(([127, 0, 0, 1], first + index));
            let own_data = data.join(name);
            permissions::create_directory(&own_data)?;
            if has_new_key {
                note_new_key(&own_data)?;
            }

            replicas.push(Replica {
                name,
                mount: find_mount::create_mount_point(&dir.join(name))?,
                address: ports.permanent(&own_data.join("port"))?,
                http: match args.http {
                    Some(first) => local(first).to_string(),
                    None => ports.replaceable(&data.join(format!(".http-port-{name}")))?,
                },
                zookeeper: args.zookeeper.map(local),
                data: own_data,
            });
        }
        Ok(Layout { replicas, data, _lock: lock })
    }

    /// Returns the value of `--key` for every replica.
    pub fn key(&self) -> PathBuf {
        self.data.join(KEY_FILE)
    }

    /// Returns the value of `--bootstrap` for every replica.
    pub fn bootstrap_list(&self) -> String {
        let member = |replica: &Replica| format!("{}={}", replica.name, replica.address);
        self.replicas.iter().map(member).collect::<Vec<_>>().join(",")
    }

    /// Returns the number of replicas as a phrase.
    pub fn count(&self) -> String {
        match self.replicas.len() {
            1 => "One replica".into(),
            many => format!("{many} replicas"),
        }
    }
}

/// Locks the data directory. The kernel releases the lock however the process exits.
fn lock(data: &Path) -> Result<File, Error> {
    let path = data.join("lock");
    let file = permissions::create(&path).map_err(Error::file("create", &path))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(_) => Err(Error::Other(format!(
            "a playground already runs on {}; stop it, or choose another directory",
            data.display()
        ))),
    }
}

/// Returns the number of replicas. An existing playground keeps its size, and a different
/// `requested` size is an error.
fn replica_count(data: &Path, requested: Option<usize>) -> Result<usize, Error> {
    let existing = NAMES.iter().take_while(|name| data.join(name).join("port").exists()).count();
    match requested {
        Some(requested) if existing != 0 && existing != requested => Err(Error::Other(format!(
            "{} holds a playground of {existing} replicas: start it with --replicas {existing}, or \
             choose another directory",
            data.display()
        ))),
        Some(requested) => Ok(requested),
        None if existing != 0 => Ok(existing),
        None => Ok(3),
    }
}

impl Replica {
    pub fn log(&self) -> PathBuf {
        self.data.join("keepfs.log")
    }

    /// Returns whether the data directory already belongs to a cluster.
    pub fn is_bootstrapped(&self) -> bool {
        self.data.join("identity").exists()
    }

    /// Removes a dead daemon's mount. Fails if a live daemon serves the mount point.
    pub fn clear_stale_mount(&self) -> Result<(), Error> {
        if !find_mount::is_mounted(&self.mount) {
            return Ok(());
        }
        if let Ok(status) = find_mount::status(&self.mount) {
            return Err(Error::Mount {
                path: self.mount.clone(),
                problem: format!("process {} has it mounted; stop that first", status.pid),
            });
        }
        clear_dead(&self.mount, None);
        Ok(())
    }

    /// Checks that the replica is mounted, knows a leader and can commit a write. The error says
    /// which of these failed.
    pub fn check_writable(&self) -> Result<(), String> {
        if !find_mount::is_mounted(&self.mount) {
            return Err("not mounted".into());
        }
        let status = find_mount::status(&self.mount).map_err(|error| error.to_string())?;
        if !status.quorum || status.leader.is_none() || status.session.is_none() {
            return Err(status.reason.unwrap_or_else(|| "no leader or no session".into()));
        }
        let mount = self.mount.clone();
        find_mount::with_timeout(&self.mount, move || touch(&mount))
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("cannot write: {error}"))
    }
}

/// Commits the least intrusive write: an update of the root's access time.
fn touch(mount: &Path) -> std::io::Result<()> {
    File::open(mount)?.set_times(fs::FileTimes::new().set_accessed(std::time::SystemTime::now()))
}
