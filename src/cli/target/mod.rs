//! Selects how a subcommand reaches the tree: through a local mount, or directly with `--cluster`.
//!
//! With `--cluster`, the process enrolls if necessary and runs an observer without a mount for the
//! duration of the command.

pub(crate) mod agent;
pub(crate) mod queue;

use super::at::AtArgs;
use crate::client::{Files, Owner};
use crate::cluster::history::FullStatus;
use crate::config::{self, Config, Flags};
use crate::console::member_view::{Dial, MemberView};
use crate::error::Error;
use crate::node::{Program, Subtrees, TOKEN_PREFIX};
use crate::observer::state::State;
use crate::observer::{Observer, ObserverConfig, ObserverKind};
use crate::util::input;
use rustix::process::{getegid, geteuid};
use std::ffi::OsString;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of whether the observer has received the tree.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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

/// A connection to a cluster's tree that needs no mount.
#[derive(Clone)]
pub struct RemoteTree {
    pub files: Files,
    observer: Observer,
}

impl RemoteTree {
    /// Fails if the observer has stopped following the cluster.
    pub fn check(&self) -> Result<(), Error> {
        self.observer.check()
    }

    /// Closes the connection after a final request, and passes its `outcome` through.
    ///
    /// # Errors
    /// Fails if the request failed and the cluster refuses this host permanently.
    pub fn finish<T>(self, outcome: io::Result<T>) -> Result<io::Result<T>, Error> {
        let checked = if outcome.is_err() { self.check() } else { Ok(()) };
        self.leave();
        checked.map(|()| outcome)
    }

    /// Closes the connection and its session, if any. The session's locks are released when this
    /// returns.
    pub fn leave(self) {
        self.observer.stop();
    }
}

impl TargetArgs {
    /// Returns the token or addresses from `--cluster` or `KEEPFS_CLUSTER`, or `None` to use a
    /// mount.
    fn cluster(&self) -> Option<String> {
        let from_env = std::env::var("KEEPFS_CLUSTER").ok().filter(|set| !set.is_empty());
        self.cluster.clone().or(from_env).map(|cluster| input::pasted(&cluster).to_owned())
    }

    pub fn is_remote(&self) -> bool {
        self.cluster().is_some()
    }

    pub fn has_cluster_flag(&self) -> bool {
        self.cluster.is_some()
    }

    /// Returns the status of the cluster, with the members as its leader sees them.
    pub fn remote_status(&self) -> Result<FullStatus, Error> {
        let remote = self.connect(false)?;
        let mut full = FullStatus::of(&remote.observer);

        let observer = remote.observer.clone();
        let dial: Dial = Arc::new(move |replica, service| observer.call_replica(replica, service));
        if let Some(view) = MemberView::of_leader(&dial, &full.status) {
            view.apply_to(&mut full);
        }

        remote.leave();
        Ok(full)
    }

    /// Returns the path that the argument `path` stands for: see [`AtArgs::resolve`].
    pub fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        if self.is_remote() && self.at.given().is_some() {
            let message = "--at cannot be combined with --cluster or KEEPFS_CLUSTER";
            return Err(Error::Other(message.into()));
        }
        if self.is_remote() { Ok(path.to_owned()) } else { self.at.resolve(path) }
    }

    /// Returns the arguments that give a child process the same target. A token from the
    /// environment is not included, so that it does not appear in `ps`.
    pub fn arguments(&self) -> Vec<OsString> {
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

    /// Connects to the cluster, or returns `None` if the target is a mount.
    ///
    /// With a quorum, the tree is at least as recent as this call; otherwise a warning is printed.
    /// Set `writable` to get a session, which changes require.
    pub fn remote(&self, writable: bool) -> Result<Option<RemoteTree>, Error> {
        self.remote_at(writable, &[Path::new("/")])
    }

    /// Like [`TargetArgs::remote`], for a command that looks only at and below `paths`.
    pub fn remote_at(
        &self,
        writable: bool,
        paths: &[impl AsRef<Path>],
    ) -> Result<Option<RemoteTree>, Error> {
        if !self.is_remote() {
            return Ok(None);
        }
        let remote = self.connect_to(writable, subtrees_at(paths))?;
        if !remote.observer.has_caught_up() {
            super::print_error("the cluster has no quorum: the data may be stale");
        }
        Ok(Some(remote))
    }

    /// Like [`TargetArgs::remote`], for a command that writes, creates or removes `paths`.
    pub fn remote_to_change(
        &self,
        paths: &[impl AsRef<Path>],
    ) -> Result<Option<RemoteTree>, Error> {
        let mut paths = paths.iter().map(AsRef::as_ref);
        let directories = Vec::from_iter(paths.clone().map(|path| path.parent().unwrap_or(path)));
        let Some(remote) = self.remote_at(true, &directories)? else { return Ok(None) };

        // The replica looks for links only on the way to the directories.
        if paths.any(|path| remote.files.may_lead_out(path)) {
            remote.leave();
            return self.remote(true);
        }
        Ok(Some(remote))
    }

    /// Builds the observer's configuration for the selected cluster, enrolling first if necessary.
    pub fn observer_config(&self, kind: ObserverKind) -> Result<ObserverConfig, Error> {
        let flags = Flags::default().set("name", self.name.as_ref());
        let config = Config::of_process(None, flags)?;
        let cluster = self.cluster().unwrap_or_default();
        let state = match &self.state {
            Some(state) => state.clone(),
            None => config::default_data(Path::new("client"))?,
        };
        load_observer_config(&cluster, &config, &state, kind)
    }

    /// Starts an observer and blocks until it has the tree. Set `writable` to get a session.
    pub fn connect(&self, writable: bool) -> Result<RemoteTree, Error> {
        self.connect_to(writable, None)
    }

    fn connect_to(&self, writable: bool, wanted: Option<Subtrees>) -> Result<RemoteTree, Error> {
        let kind = if writable { ObserverKind::Process } else { ObserverKind::Reader };
        let config = self.observer_config(kind)?;
        let observer = match wanted {
            Some(wanted) => {
                Observer::start_narrow(config, wanted.paths().map(String::from).collect())?
            }
            None => Observer::start(config)?,
        };

        while !observer.wait_until_ready(POLL_INTERVAL)? {}
        let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
        let owner = Owner { uid, gid, umask: umask() };
        Ok(RemoteTree { files: Files::new(Arc::new(observer.clone()), owner), observer })
    }
}

/// Returns the subtrees at `paths`, or `None` if one is the root or may lead anywhere.
fn subtrees_at(paths: &[impl AsRef<Path>]) -> Option<Subtrees> {
    let plain = |path: &Path| {
        let names = path.components().filter_map(|component| match component {
            Component::Normal(name) => Some(name.to_str()),
            Component::ParentDir => Some(None),
            _ => None,
        });
        Some(names.collect::<Option<Vec<_>>>()?.join("/")).filter(|path| !path.is_empty())
    };
    paths.iter().map(|path| plain(path.as_ref())).collect::<Option<Vec<_>>>().map(Subtrees::new)
}

/// Returns this process's umask.
fn umask() -> u32 {
    let mask = rustix::process::umask(rustix::fs::Mode::empty());
    rustix::process::umask(mask);
    mask.as_raw_mode()
}

/// Builds an observer's configuration from `cluster`, which is a token or a list of addresses. The
/// certificate is stored in `state`, which any number of processes can share.
fn load_observer_config(
    cluster: &str,
    config: &Config,
    state: &Path,
    kind: ObserverKind,
) -> Result<ObserverConfig, Error> {
    let token = cluster.starts_with(TOKEN_PREFIX).then(|| cluster.parse()).transpose()?;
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
