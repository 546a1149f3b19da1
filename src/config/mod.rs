//! The daemon's settings.
//!
//! [`Config`] is loaded from four layers. In order of precedence, they are command-line flags,
//! `KEEPFS_<SETTING>` environment variables, the settings file and the defaults. Only this module
//! reads settings; the rest of the crate receives values.
//!
//! The commented sample file ([`sample`], `keepfs config`) is generated from the same declaration
//! as the struct. The `zookeeper` settings are validated too, but only the `keepfs` program uses
//! them.

mod daemon;
mod groups;
mod history;
mod http;
mod layers;
mod logging;
mod problems;
mod restarts;
mod schema;
mod units;
mod validate;
mod zookeeper;

pub(crate) use daemon::Examined;
pub(crate) use groups::DaemonConfig;
pub(crate) use history::HistoryConfig;
pub(crate) use http::HttpConfig;
pub(crate) use logging::{LogFormat, LoggingConfig};
pub(crate) use problems::Problems;
pub(crate) use restarts::RestartConfig;
pub(crate) use zookeeper::ZooKeeperConfig;

#[doc(hidden)]
pub use crate::compat::config::*;

pub use units::{Size, Span};

use crate::error::Error;
use crate::limits;
use crate::node::{NodeConfig, Program, Start, TOKEN_PREFIX};
use crate::tree::TreeLimits;
use schema::{Group, Setting, settings};
use serde::Serialize;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

settings! {
    /// The settings of one replica. Each field is the setting of the same name.
    pub struct Config;

    /// This replica's name in the cluster, also used as the host name of its session. 1 to 64
    /// letters, digits, dots, dashes or underscores. Default: the host name.
    name: Option<String> = None, example "\"web1\"";
    /// The data directory, which holds this replica's Raft log, Raft snapshots and backups. Every
    /// write waits for an fdatasync here, so a dedicated disk gives the lowest latency.
    /// `keepfs serve` requires it.
    data: Option<PathBuf> = None, example "\"/var/lib/keepfs\"";
    /// The HOST:PORT to listen on. Other replicas also connect to this address, unless `advertise`
    /// is set. `keepfs serve` requires it.
    listen: Option<String> = None, example "\"10.0.0.1:7411\"";
    /// The HOST:PORT at which other replicas reach this one. Set it if that differs from `listen`:
    /// with a wildcard address such as 0.0.0.0:7411, in a container, or behind NAT. Default:
    /// `listen`.
    advertise: Option<String> = None, example "\"10.0.0.1:7411\"";
    /// The file that holds the cluster key. It must be identical on every replica and have mode
    /// 0640 or less. `keepfs key` generates one. Default: `key` in the data directory, if it
    /// exists.
    key: Option<PathBuf> = None, example "\"/etc/keepfs.key\"";
    /// The initial members of a new cluster, each as NAME=HOST:PORT. Give all of them the same
    /// list. Needed only at the first start, and after all addresses have changed.
    bootstrap: Vec<String> = Vec::new(),
        example "[\"web1=10.0.0.1:7411\", \"web2=10.0.0.2:7411\", \"web3=10.0.0.3:7411\"]";
    /// The running cluster to join: the HOST:PORT of one or more members, or a single join token.
    /// Needed only at the first start.
    join: Vec<String> = Vec::new(), example "[\"10.0.0.1:7411\", \"10.0.0.2:7411\"]";
    /// The mount point of the tree. Without it, this replica votes and stores data but has no
    /// mount.
    mount: Option<PathBuf> = None, example "\"/keep\"";
    /// Mount options, separated by commas as in /etc/fstab: `ro`, `noexec`, `uid=`, `gid=`,
    /// `umask=` and `subtree=/DIR`. With `uid=`, `gid=` and `umask=`, every file is shown and
    /// checked with that owner, that group, and mode 0777 minus those bits. `subtree=` mounts only
    /// DIR. With `offline=fail`, reads fail while the host is offline; with `relaxed`, they never
    /// wait, and may be stale. Default: the whole tree, writable, with its real owners and modes.
    mount_options: Option<String> = None, example "\"ro,subtree=/app\"";
    /// Whether all users of this host can access the mount, subject to the usual permission checks.
    /// If false, only the user that runs keepfs can. A user other than root needs user_allow_other
    /// in /etc/fuse.conf. Default: true for root, false for others.
    allow_other: Option<bool> = None, example "true";
    /// Whether inotify watchers on this host get events for changes made on other hosts. While such
    /// changes arrive, searching for watchers uses up to 2 % of a core, and each watched change
    /// costs about 0.3 ms of CPU time.
    inotify: bool = true;
    /// The directory of the admin socket, NAME.sock, which commands such as `keepfs member` use.
    /// `control` in the data directory links to the socket. Default: /run/keepfs for root,
    /// $XDG_RUNTIME_DIR/keepfs for others, or the data directory if neither is available.
    run: Option<PathBuf> = None, example "\"/run/keepfs\"";
    /// How long an operation waits for the cluster before it fails with EROFS or ETIMEDOUT. A
    /// longer timeout rides out longer outages, but programs block for longer. 1s to 1h, and at
    /// least twice `election_timeout`, so that an ordinary leader change causes no errors.
    op_timeout: Span = Span::secs(10);
    /// How long a host may be silent before its session expires, which releases its locks and
    /// deletes its ephemeral entries. A shorter timeout frees a crashed host's locks sooner, but a
    /// pause or network fault is more likely to cost a live host its locks. 1s to 1h, and at least
    /// four times `election_timeout`, so that sessions survive a leader change.
    session_timeout: Span = Span::secs(10);
    /// How long a replica waits without hearing from a leader before it starts an election. Unless
    /// a majority misses the leader too, the wait is randomized up to twice this value. During an
    /// election, slow disks and each failed attempt extend it, up to 16 times. A shorter timeout
    /// speeds up failover, but risks needless elections. 100ms to 1m, and at least four times
    /// `heartbeat`, so that one late message causes no election. If `heartbeat` is over 125ms, the
    /// default is 1s.
    election_timeout: Span = Span::millis(500);
    /// The interval between an idle leader's heartbeats. A shorter interval allows a shorter
    /// `election_timeout`, but sends more messages. 10ms to 10s.
    heartbeat: Span = Span::millis(100);
    /// How long a write waits for a slow mount to drop the old data from its cache. After that,
    /// files that are already open or mapped there can show old data, but newly opened ones do not.
    /// A longer timeout lets such a mount delay writes more. 10ms to 10s, and at most `op_timeout`.
    visibility_timeout: Span = Span::millis(200);
    /// The maximum size of a file in the tree. Larger writes fail with EFBIG. Files are replicated
    /// through the Raft log, where one large entry delays all others. 4KiB to 16MiB. Read only when
    /// the cluster is bootstrapped; change it later with `keepfs limits`.
    max_file_size: Size = Size(limits::FILE_BYTES_DEFAULT);
    /// The maximum total size of the tree's file data, names and xattrs. Writes beyond it fail with
    /// ENOSPC. Every replica keeps the whole tree in memory. At least `max_file_size`. Read only
    /// when the cluster is bootstrapped; change it later with `keepfs limits`.
    max_tree_size: Size = Size(limits::TREE_BYTES_DEFAULT);
    /// The maximum number of files, directories and links. Creating more fails with ENOSPC. Each
    /// uses about 250 bytes of memory on every replica. At least 1000. Read only when the cluster
    /// is bootstrapped; change it later with `keepfs limits`.
    max_inodes: u64 = limits::INODES_DEFAULT;
    /// The interval in which every backup file on this replica is read and verified, a little at a
    /// time. A damaged file is repaired from a peer. A shorter interval finds damage sooner, but
    /// reads the disk more. New backups do not deduplicate against data that has not been verified
    /// within this interval. 1h to 365d.
    scrub: Span = Span::secs(30 * 86_400);
    /// How long this replica keeps the data of pruned backup snapshots. Within this period, an
    /// accidental or malicious prune can be undone, at the cost of disk space. It is also how long
    /// a replica may be offline before others take over its backup copies. 1s to 365d.
    grace: Span = Span::secs(7 * 86_400);
    /// This replica's failure domains, largest first: up to four names separated by slashes, such
    /// as a site and a rack. Backup copies are placed as far apart as these allow.
    location: Option<String> = None, example "\"paris/rack3\"";
    /// Where to keep an additional copy of all backups: an S3-compatible bucket, as
    /// `https://HOST/BUCKET[/PREFIX]`, or the absolute path of a directory on another disk. Give
    /// every replica the same bucket, but a directory only to those with its disk. Default: none.
    bucket: Option<String> = None, example "\"https://s3.example.org/backups/keepfs\"";
    /// The file with the credentials for `bucket`. It must have mode 0640 or less, and the lines
    /// AWS_ACCESS_KEY_ID=..., AWS_SECRET_ACCESS_KEY=... and AWS_REGION=... Default: the environment
    /// variables of those names, or the host's IAM role.
    bucket_credentials: Option<PathBuf> = None, example "\"/etc/keepfs-bucket.env\"";
    /// The HOST:PORT of the REST server through which stock `restic` and `rustic` can back up to
    /// this replica. A bare port accepts only local clients. `keepfs backup key restic NODE` shows
    /// how to connect. Default: no server.
    restic_listen: Option<String> = None, example "\"8000\"";
    /// A PEM file with the TLS certificate, chain and private key for `restic_listen`. Without it,
    /// the server accepts only local clients, because passwords would be sent in clear text.
    restic_certificate: Option<PathBuf> = None, example "\"/etc/keepfs-restic.pem\"";
    /// The filter for the log on standard error: error, warn, info, debug or trace, overall or per
    /// module ("info,keepfs::mount=debug"). Use raft=info for the details of each election.
    log: String = "info,raft=warn,raft_engine=error,rustic_core=error".to_owned();
}

/// The default path of the daemon's settings file.
pub const DEFAULT_FILE: &str = "/etc/keepfs.toml";

/// The `KEEPFS_` variables that are not settings. keepfs sets them for the commands that it runs,
/// or reads them in other subcommands.
const OTHER_VARIABLES: [&str; 8] =
    ["CONFIG", "PERSISTENT_MOUNT_DEFAULT", "CLUSTER", "TOKEN", "LOCK", "NODE", "EVENT", "PATH"];

/// Returns the names of the `KEEPFS_` variables that keepfs does not know. These are usually typos.
pub fn unknown_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<String> {
    let names = variables.filter_map(|(name, _)| name.into_string().ok());
    let is_unknown = |variable: &String| {
        variable.strip_prefix("KEEPFS_").is_some_and(|name| {
            let is_setting = layers::is_setting(&name.to_ascii_lowercase());
            !is_setting && !OTHER_VARIABLES.contains(&name)
        })
    };
    names.filter(is_unknown).collect()
}

/// The settings given on the command line, which override all other layers.
#[derive(Default)]
pub struct Flags(Table);

impl Flags {
    /// Overrides the setting `name` if `value` is `Some`.
    pub fn set<T: Serialize>(mut self, name: &'static str, value: Option<T>) -> Flags {
        if let Some(value) = value.and_then(|value| Value::try_from(value).ok()) {
            self.0.insert(name.to_owned(), value);
        }
        self
    }
}

impl Config {
    /// Returns the limits with which a new cluster starts.
    pub(crate) fn limits(&self) -> TreeLimits {
        TreeLimits {
            file_bytes: self.max_file_size.0,
            tree_bytes: self.max_tree_size.0,
            inodes: self.max_inodes,
        }
    }

    /// Calls [`Config::load`] with this process's environment. If `file` is `None`, reads the file
    /// that `KEEPFS_CONFIG` names, if any.
    pub fn of_process(file: Option<&Path>, flags: Flags) -> Result<Config, Error> {
        Ok(DaemonConfig::examine_process(file, flags)?.into_valid()?.core)
    }

    /// Like [`Config::of_process`], but falls back to [`DEFAULT_FILE`] if no file is named and that
    /// one exists.
    pub fn of_daemon(file: Option<&Path>, flags: Flags) -> Result<Config, Error> {
        Ok(DaemonConfig::examine_daemon(file, flags)?.into_valid()?.core)
    }

    /// Returns the names of the settings whose values differ in `other`.
    pub fn differences(&self, other: &Config) -> Vec<String> {
        self.changed_in(other)
    }

    /// Merges the defaults, `file`, `environment` and `flags`, in increasing order of precedence,
    /// and validates the result.
    ///
    /// # Errors
    /// [`Error::File`] if the file cannot be read. [`Error::Configuration`], listing every invalid
    /// setting, if validation fails.
    pub fn load(
        file: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
        flags: Flags,
    ) -> Result<Config, Error> {
        Ok(DaemonConfig::examine(file, environment, flags)?.into_valid()?.core)
    }

    /// Returns the replica's name, which defaults to [`host_name`].
    pub fn name(&self) -> String {
        self.name.clone().unwrap_or_else(host_name)
    }

    /// Returns whether other users can access the mount. The default is `true` only for root.
    pub fn allow_other(&self) -> bool {
        self.allow_other.unwrap_or_else(is_root)
    }

    /// Builds the configuration for starting a replica.
    ///
    /// # Errors
    /// Fails if `data` or `listen` is not set, or if `bootstrap` or the join token is malformed.
    pub fn node(&self) -> Result<NodeConfig, Error> {
        let missing = |setting: &str| {
            Error::Configuration(format!(
                "{setting} is not set: give --{setting} or set it in the file"
            ))
        };
        let members = self.initial_members().map_err(Error::Configuration)?;
        let start = match (members.is_empty(), self.join.is_empty()) {
            (false, _) => Start::Bootstrap(members),
            (true, false) => match &self.join[..] {
                [token] if token.starts_with(TOKEN_PREFIX) => Start::JoinByToken(token.parse()?),
                addresses => Start::Join(addresses.to_vec()),
            },
            (true, true) => Start::Existing,
        };
        Ok(NodeConfig {
            program: Program::this(),
            name: self.name(),
            data: self.data.clone().ok_or_else(|| missing("data"))?,
            listen: self.listen.clone().ok_or_else(|| missing("listen"))?,
            advertise: self.advertise.clone(),
            start,
            key: self.key.clone(),
            op_timeout: self.op_timeout.0,
            session_timeout: self.session_timeout.0,
            election_timeout: self.election_timeout.0,
            heartbeat: self.heartbeat.0,
            visibility_timeout: self.visibility_timeout.0,
            limits: self.limits(),
        })
    }
}

/// Returns the commented sample file, with the documentation and default of each [`Config`] field.
pub fn sample() -> String {
    let header = String::from(
        "# keepfs.toml: the settings of one keepfs replica.\n\
         #\n\
         # Every setting is commented out. The line above a value says whether it is the default\n\
         # or only an example. A flag overrides the environment (KEEPFS_OP_TIMEOUT=5s for\n\
         # op_timeout), and the environment overrides this file.\n",
    );
    header + &Config::sample()
}

/// Returns this host's name up to the first dot, or `keepfs` if it has none.
pub fn host_name() -> String {
    match crate::util::machine::full_name().split('.').next() {
        Some(name) if !name.is_empty() && name != "(none)" => name.to_owned(),
        _ => "keepfs".to_owned(),
    }
}

/// Returns the data directory that `keepfs up` uses for `mount`. Its name is derived from the mount
/// point.
///
/// # Errors
/// Fails for a user other than root if neither `XDG_DATA_HOME` nor `HOME` is set.
pub fn default_data(mount: &Path) -> Result<PathBuf, Error> {
    let home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/share"));
    let base = match is_root() {
        true => Some(PathBuf::from("/var/lib")),
        false => std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).or_else(home),
    };
    let base = base.ok_or_else(|| {
        Error::Configuration("neither XDG_DATA_HOME nor HOME is set: give --data DIR".into())
    })?;
    let name = mount.to_string_lossy().trim_matches('/').replace('/', "-");
    Ok(base.join("keepfs").join(name))
}

/// Returns the state directory in which `keepfs mount` keeps its certificate for `mount`.
///
/// # Errors
/// The same as for [`default_data`].
pub fn default_state(mount: &Path) -> Result<PathBuf, Error> {
    let mut path = default_data(mount)?.into_os_string();
    path.push(".mount");
    Ok(path.into())
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
