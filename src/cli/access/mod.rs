//! Selects how a subcommand reaches the tree: through a local mount, or directly with `--cluster`.
//!
//! Commands on files get a [`FileAccess`], jobs a [`JobAccess`], and the others a [`TreeAccess`].
//! Each has an implementation for both ways. With `--cluster`, the process enrolls if necessary and
//! runs an observer without a mount (`remote`). For a job, another process does that (`agent`).

pub(crate) mod agent;
mod file_access;
mod job_access;
mod mounted_files;
mod mounted_jobs;
mod mounted_put;
mod mounted_removal;
mod mounted_tree;
mod needs;
pub mod offline;
mod remote;
mod replicas;
mod tree_access;
pub mod watch;
pub mod watchers;

pub use file_access::{FileAccess, Stat};
pub(crate) use job_access::SHARED_DIRECTORY_MODE;
pub use job_access::{Attribute, JobAccess, OpenLock};
pub use tree_access::{Destination, LockListing, PastPath, ServedInode, TreeAccess};

use super::at::AtArgs;
use crate::admin::find_mount;
use crate::client::Detail;
use crate::cluster::Status;
use crate::config::{self, Config, Flags};
use crate::error::Error;
use crate::node::{Program, TOKEN_PREFIX};
use crate::observer::state::State;
use crate::observer::{ObserverConfig, ObserverKind};
use crate::util::input;
use mounted_tree::MountedTree;
use needs::Needs;
use remote::RemoteTree;
use replicas::Replicas;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Options of the subcommands that also work without a mount.
#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct TargetArgs {
    #[command(flatten)]
    pub at: AtArgs,
    /// Connect to this cluster instead of using a mount; paths are then relative to the root of its
    /// tree [default: $KEEPFS_CLUSTER].
    #[arg(long, value_name = "TOKEN|HOST:PORT,...")]
    cluster: Option<String>,
    /// Directory for the certificate used with --cluster [default: /var/lib/keepfs/client for root,
    /// else $XDG_DATA_HOME/keepfs/client].
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Name under which this host enrolls with a --cluster token [default: the host name].
    #[arg(long = "name", id = "host_name", value_name = "HOST")]
    name: Option<String>,
}

/// The way to the tree through this host's mounts.
struct Mounts;

impl TargetArgs {
    /// Returns the token or addresses from `--cluster` or `KEEPFS_CLUSTER`, or `None` to use a
    /// mount.
    fn cluster(&self) -> Option<String> {
        let from_env = std::env::var("KEEPFS_CLUSTER").ok().filter(|set| !set.is_empty());
        self.cluster.clone().or(from_env).map(|cluster| input::pasted(&cluster).to_owned())
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.cluster().is_some()
    }

    /// Returns the path that the argument `path` stands for: see [`AtArgs::resolve`].
    pub fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        if self.is_remote() && self.at.given().is_some() {
            let message = "--at cannot be combined with --cluster or KEEPFS_CLUSTER";
            return Err(Error::Other(message.into()));
        }
        if self.is_remote() { Ok(path.to_owned()) } else { self.at.resolve(path) }
    }

    /// Like [`TargetArgs::resolve`], with [`AtArgs::resolve_unless_mounted`].
    pub fn resolve_unless_mounted(&self, path: &Path) -> Result<PathBuf, Error> {
        if self.is_remote() { Ok(path.to_owned()) } else { self.at.resolve_unless_mounted(path) }
    }

    /// Resolves all but the last name of a path, which must be below the root of the tree.
    pub fn resolve_entry(&self, path: &Path) -> Result<PathBuf, Error> {
        let path = self.resolve(path)?;
        if self.is_remote() {
            return Ok(path);
        }
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Err(Error::file("use", path)(ErrorKind::InvalidFilename.into()));
        };
        let parent = find_mount::resolved(&Path::new(".").join(parent))?;
        let entry = parent.join(name);

        match find_mount::containing(&parent) {
            Some(_) => Ok(entry),
            None if find_mount::is_mounted(&entry) => {
                Err(Error::Other(format!("{} is the mount point itself", path.display())))
            }
            None => Err(find_mount::outside(&path)),
        }
    }

    /// Selects the mount that a path argument is in: see [`AtArgs::select_mount`].
    pub fn select_mount(&mut self, mount: PathBuf) -> Result<(), Error> {
        if self.has_cluster() {
            let message =
                format!("a path in {} cannot be combined with --cluster", mount.display());
            return Err(Error::Other(message));
        }
        self.at.select_mount(mount)
    }

    /// Returns the path of the tree's root.
    pub fn root(&self) -> Result<PathBuf, Error> {
        if self.is_remote() { Ok("/".into()) } else { self.at.mount() }
    }

    /// Fails if `path` is not in the tree. It need not exist.
    pub fn check_inside(&self, path: &Path) -> Result<(), Error> {
        if self.is_remote() { Ok(()) } else { find_mount::resolve_in_mount(path).map(drop) }
    }

    /// Returns the arguments that give a child process the same target. A token from the
    /// environment is not included, so that it does not appear in `ps`.
    fn arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = Vec::new();
        if let Some(cluster) = &self.cluster {
            arguments.extend(["--cluster".into(), cluster.into()]);
        }
        if let Some(state) = &self.state {
            arguments.extend(["--state".into(), state.into()]);
        }
        if let Some(name) = &self.name {
            arguments.extend(["--name".into(), name.into()]);
        }
        arguments
    }

    /// Returns access for a command that reads no more than `detail` of `paths`.
    pub fn to_read(
        &self,
        paths: &[impl AsRef<Path>],
        detail: Detail,
    ) -> Result<Box<dyn FileAccess>, Error> {
        if !self.is_remote() {
            return Ok(Box::new(Mounts));
        }
        let needs = Needs::of(paths, detail);
        Ok(Box::new(RemoteTree::connect(self, ObserverKind::Reader, &needs)?.warn_if_stale()))
    }

    /// Returns access for a command that writes, creates or removes `paths`, and reads no more than
    /// `detail` of them.
    pub fn to_change(&self, paths: &[&Path], detail: Detail) -> Result<Box<dyn FileAccess>, Error> {
        if !self.is_remote() {
            return Ok(Box::new(Mounts));
        }
        Ok(Box::new(RemoteTree::to_change(self, paths, detail, &[])?.warn_if_stale()))
    }

    /// Returns access for a job that locks `paths`. Fails if that takes longer than `timeout`.
    pub fn to_lock(
        &self,
        paths: &[PathBuf],
        timeout: Option<Duration>,
    ) -> Result<Arc<dyn JobAccess>, Error> {
        if !self.is_remote() {
            return Ok(Arc::new(Mounts));
        }
        Ok(Arc::new(agent::Agent::start(self, paths, timeout)?))
    }

    /// Returns why `--cluster` gets no session now. Fails if a later attempt would fail too.
    pub(crate) fn connection_error(
        &self,
        timeout: Option<Duration>,
    ) -> Result<Option<Error>, Error> {
        match self.observer_config(ObserverKind::Process) {
            // A replica hangs up on a token that is not authentic.
            Err(Error::Network { source, .. }) if source.kind() == ErrorKind::UnexpectedEof => {
                return Ok(None);
            }
            Err(error @ Error::Network { .. }) => return Ok(Some(error)),
            enrolled => drop(enrolled?),
        }

        let agent = match self.to_lock(&[], timeout) {
            Ok(agent) => agent,
            Err(refusal @ Error::Refused(_)) => return Err(refusal),
            Err(error) => return Ok(Some(error)),
        };

        let root = agent.open(Path::new("/"), None)?;
        let has_quorum = root.status().ok().flatten().is_some_and(|status| status.quorum);
        Ok((!has_quorum).then(|| Error::Other("no quorum".into())))
    }

    pub fn tree(&self) -> Box<dyn TreeAccess + '_> {
        if self.is_remote() {
            Box::new(Replicas { site: self })
        } else {
            Box::new(MountedTree { at: &self.at })
        }
    }

    /// Like [`TargetArgs::tree`], but `--at` overrides a cluster, as it does for `backup`.
    pub fn tree_unless_at(&self) -> Box<dyn TreeAccess + '_> {
        if self.at.given().is_some() { Box::new(MountedTree { at: &self.at }) } else { self.tree() }
    }

    /// Returns the status of the cluster that `--cluster` names. `KEEPFS_CLUSTER` does not count:
    /// scripts that set it for other commands rely on hearing of this host.
    pub fn cluster_status(&self) -> Result<Option<Status>, Error> {
        self.cluster.is_some().then(|| Replicas { site: self }.status()).transpose()
    }

    /// Returns the value of `--state`, unless a cluster is named too.
    pub fn state_alone(&self) -> Option<&Path> {
        self.state.as_deref().filter(|_| !self.is_remote())
    }

    pub fn has_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Builds the observer's configuration for the selected cluster, enrolling first if necessary.
    fn observer_config(&self, kind: ObserverKind) -> Result<ObserverConfig, Error> {
        let flags = Flags::default().set("name", self.name.as_ref());
        let config = Config::of_process(None, flags)?;
        let cluster = self.cluster().unwrap_or_default();
        let state = match &self.state {
            Some(state) => state.clone(),
            None => config::default_data(Path::new("client"))?,
        };
        load_observer_config(&cluster, &config, &state, kind)
    }
}

/// Builds an observer's configuration from `cluster`, which is a token or a list of addresses. The
/// certificate is stored in `state`, which any number of processes can share.
fn load_observer_config(
    cluster: &str,
    config: &Config,
    state: &Path,
    kind: ObserverKind,
) -> Result<ObserverConfig, Error> {
    // Taken for an address, a token in quotes would appear in messages.
    let token = cluster.contains(TOKEN_PREFIX).then(|| cluster.parse()).transpose()?;
    let (certificate, saved) = State::visit(state, token.as_ref(), &config.name())?;
    let given = match token {
        Some(token) => token.addresses,
        None => cluster.split(',').map(str::to_owned).collect(),
    };
    let replicas = saved.into_iter().chain(given).collect();
    Ok(base_observer_config(config, Arc::new(certificate), replicas, kind, state))
}

/// Builds an observer's configuration with the timeouts of `config`, no cache and no relay.
pub fn base_observer_config(
    config: &Config,
    certificate: Arc<crate::peers::identity::MountCertificate>,
    replicas: Vec<String>,
    guest: ObserverKind,
    data: &Path,
) -> ObserverConfig {
    ObserverConfig {
        certificate,
        replicas,
        program: crate::daemon::PROGRAM.get().cloned().unwrap_or_else(Program::this),
        guest,
        op_timeout: config.op_timeout.0,
        session_timeout: config.session_timeout.0,
        visibility_timeout: config.visibility_timeout.0,
        cache: None,
        feeds: None,
        data: data.to_owned(),
    }
}
