//! The mounts that a replica's daemon serves.
//!
//! The primary mount comes from the `mount` setting and uses the host's session. Extra mounts are
//! requested by mount(8), and each has its own session.

use crate::backup::Backup;
use crate::backup_api::snapshots::SnapshotStore;
use crate::backup_api::streams::StreamStore;
use crate::cluster::Cluster;
use crate::cluster::kept_session::{KeepsSession, KeptSession};
use crate::cluster::mount_host::LostLock;
use crate::config::Config;
use crate::error::Error;
use crate::mount::keeper::{MountRequest, Predecessor, Predecessors};
use crate::mount::options::Options;
use crate::mount::{JobRegistry, Mount, MountConfig, MountHandle, Persistence, change_flags};
use crate::node::{Node, NodeClient};
use crate::util::escape;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The set of mounts that this daemon serves.
pub struct ServedMounts {
    node: Node,
    backup: Arc<Backup>,
    inotify: bool,
    /// How long requests wait for the next daemon. `None` unless the mounts are persistent.
    patience: Option<Duration>,
    lost_lock: LostLock,
    state: Mutex<MountsState>,
}

#[derive(Default)]
struct MountsState {
    /// The mount from the settings, with its current options.
    primary: Option<(MountHandle, Options)>,
    /// The mounts requested by mount(8), oldest first.
    extra: Vec<MountHandle>,
    /// The clients of the extra mounts, by session name.
    clients: BTreeMap<Vec<u8>, Weak<NodeClient>>,
    /// Set at shutdown, after which no extra mount can be added.
    closed: bool,
}

/// Longest mount point used verbatim as a session name, in bytes. A longer one is hashed.
const NAME_BYTES_MAX: usize = 200;

impl ServedMounts {
    pub fn new(
        node: &Node,
        backup: &Arc<Backup>,
        config: &Config,
        is_persistent: bool,
        lost_lock: LostLock,
    ) -> Arc<ServedMounts> {
        Arc::new(ServedMounts {
            node: node.clone(),
            backup: Arc::clone(backup),
            inotify: config.inotify,
            patience: is_persistent.then_some(config.op_timeout.0),
            lost_lock,
            state: Mutex::default(),
        })
    }

    /// Starts the primary mount, and takes over the mounts of the previous daemon.
    pub fn start_all(&self, config: &Config, predecessors: Predecessors) -> Result<(), Error> {
        self.apply_config(config, predecessors.primary)?;

        for predecessor in predecessors.extra {
            let request = predecessor.request().expect("an extra mount was requested").clone();
            if let Err(error) = self.add(request, Some(predecessor)) {
                log::error!("{error}");
            }
        }
        Ok(())
    }

    /// Starts the primary mount if one is configured, or applies changed flags to it if it is
    /// already mounted.
    pub fn apply_config(
        &self,
        config: &Config,
        predecessor: Option<Predecessor>,
    ) -> Result<(), Error> {
        let Some(point) = &config.mount else { return Ok(()) };
        let options = options(config)?;
        self.sweep();
        let mut served = self.state.lock();
        if let Some((_, now)) = &mut served.primary {
            return update_flags(point, now, options);
        }
        let mount =
            self.start(Arc::new(self.node.clone()), point, options.clone(), None, predecessor)?;
        served.primary = Some((mount, options));
        Ok(())
    }

    /// Adds an extra mount with its own session. Returns once it is mounted.
    pub fn add(
        &self,
        request: MountRequest,
        predecessor: Option<Predecessor>,
    ) -> Result<(), Error> {
        let point = &request.point.clone();
        let mut options = request.options().map_err(Error::Other)?;
        // The process that lent the trigger has exited since.
        options.trigger.take_if(|_| predecessor.is_some());

        // Drop a lazily unmounted predecessor first. It would share its spool with the new mount.
        let is_predecessor = |mount: &mut MountHandle| {
            mount.mountpoint() == point && !super::find_mount::is_mounted(point)
        };
        let predecessors: Vec<_> = self.state.lock().extra.extract_if(.., is_predecessor).collect();
        drop(predecessors);

        let client = self.client(point, predecessor.as_ref().and_then(|it| it.session));
        if predecessor.is_none() && client.has_quorum() {
            // The mount is ready when `mount` returns.
            let _ = client.wait_for_session();
        }

        let mount = self.start(client, point, options, Some(request), predecessor)?;
        let mut served = self.state.lock();
        if served.closed {
            return Err(Error::Other("the daemon is stopping".into()));
        }
        served.extra.push(mount);
        log::info!("mounted at {}", point.display());
        Ok(())
    }

    /// Returns the resolved mount point of the primary mount.
    pub fn primary_point(&self) -> Option<PathBuf> {
        self.state.lock().primary.as_ref().map(|(mount, _)| mount.mountpoint().to_owned())
    }

    /// Returns the mount points that show the whole tree, the primary one first.
    pub fn root_points(&self) -> Vec<PathBuf> {
        let served = self.state.lock();
        let mounts = served.primary.iter().map(|(mount, _)| mount).chain(&served.extra);
        let is_root =
            |point: &PathBuf| super::find_mount::root_mount(point).as_ref() == Some(point);
        mounts.map(|mount| mount.mountpoint().to_owned()).filter(is_root).collect()
    }

    /// Attaches a client for the mount at `point`.
    ///
    /// The session is named after the mount point, so opening it ends a session that a killed
    /// daemon left behind. If a live client has that name, `+` is appended; otherwise it would lose
    /// its locks.
    fn client(&self, point: &Path, kept: Option<KeptSession>) -> Arc<NodeClient> {
        let mut name = match point.as_os_str().as_bytes() {
            name if name.len() <= NAME_BYTES_MAX => name.to_vec(),
            name => format!("{:08x}", crc32fast::hash(name)).into_bytes(),
        };
        let clients = &mut self.state.lock().clients;
        clients.retain(|_, client| client.strong_count() > 0);
        while clients.contains_key(&name) {
            name.push(b'+');
        }
        let client = Arc::new(self.node.attach_resuming(&name, kept));
        clients.insert(name, Arc::downgrade(&client));
        client
    }

    fn start(
        &self,
        client: Arc<dyn KeepsSession>,
        point: &Path,
        options: Options,
        request: Option<MountRequest>,
        predecessor: Option<Predecessor>,
    ) -> Result<MountHandle, Error> {
        super::find_mount::check_not_nested(point, self.node.data())?;
        let mut config = mount_config(point, options, self.inotify);
        config.streams = Some(Arc::clone(&self.backup) as Arc<dyn StreamStore>);
        config.snapshots = Some(Arc::clone(&self.backup) as Arc<dyn SnapshotStore>);
        config.roll = Some(JobRegistry::within(self.node.data()));
        config.spool = Some(self.node.data().join("backup/spool"));

        let Some(patience) = self.patience else {
            return Mount::start_with(client, config, self.lost_lock);
        };
        let state = self.node.data().to_owned();
        Persistence { client, state, patience, request }.mount(config, self.lost_lock, predecessor)
    }

    /// Drops the mounts that were unmounted externally. The daemon keeps running, because a replica
    /// votes even without a mount.
    pub fn sweep(&self) {
        let mut served = self.state.lock();
        served.primary.iter_mut().for_each(|(mount, _)| mount.settle());
        served.extra.iter_mut().for_each(MountHandle::settle);
        let primary = served.primary.take_if(|(mount, _)| mount.has_left());
        let extra: Vec<MountHandle> =
            served.extra.extract_if(.., |mount| mount.has_left()).collect();
        drop(served);
        if let Some((mount, _)) = primary {
            let point = mount.mountpoint().display();
            log::warn!(
                "{point} was unmounted from outside; the replica keeps running; send SIGHUP or \
                 run `mount -t keepfs` to mount it again"
            );
            drop(mount);
        }
        drop(extra);
    }

    /// Stops every mount by passing it to `stop`, and rejects further extra mounts.
    pub fn shutdown(&self, stop: fn(MountHandle)) {
        self.sweep();
        let mut served = self.state.lock();
        served.closed = true;
        let (extra, primary) = (std::mem::take(&mut served.extra), served.primary.take());
        drop(served);
        // Stop the primary mount last, because the others may be inside it.
        extra.into_iter().rev().chain(primary.map(|(mount, _)| mount)).for_each(stop);
    }
}

/// Builds the configuration of a mount. `inotify` enables events for other hosts' changes, unless
/// `options` disable them.
pub fn mount_config(point: &Path, options: Options, inotify: bool) -> MountConfig {
    let mut config = MountConfig::new(point);
    config.replayer = (inotify && !options.no_inotify).then(|| "/proc/self/exe".into());
    config.options = options;
    config
}

/// Remounts `point` with `requested` and updates `current`. Fails if anything but the kernel's
/// mount flags differs.
pub fn update_flags(point: &Path, current: &mut Options, requested: Options) -> Result<(), Error> {
    if requested.lasting() != current.lasting() || requested.source != current.source {
        return Err(Error::Configuration(format!(
            "mount_options: {}",
            fixed_option_message(point)
        )));
    }
    if requested != *current {
        change_flags(point, &requested).map_err(Error::file("remount", point))?;
        *current = requested;
    }
    Ok(())
}

/// Returns the message for an attempt to change an option that is fixed while mounted.
pub fn fixed_option_message(point: &Path) -> String {
    let point = escape::argument(point);
    format!("only ro and noexec can change while it is mounted; `umount {point}` first")
}

/// Parses the mount options in the settings.
pub fn options(config: &Config) -> Result<Options, Error> {
    options_with(config, &[])
}

/// Parses the mount options in the settings, followed by those in `given`. Unknown options are
/// rejected.
pub fn options_with(config: &Config, given: &[String]) -> Result<Options, Error> {
    let setting = if config.mount_options.is_some() { "mount_options: " } else { "" };
    let refuse = |problem| Error::Configuration(format!("{setting}{problem}"));
    let text = Vec::from_iter(config.mount_options.iter().chain(given).cloned()).join(",");
    let options: Options = text.parse().map_err(refuse)?;
    options.refuse_others().map_err(refuse)?;
    if options.remount {
        return Err(refuse("remount is for mount(8): `mount -o remount,ro DIR`".into()));
    }
    Ok(Options { allow_other: options.allow_other.or(config.allow_other), ..options })
}
