//! The daemon's settings.
//!
//! [`Config`] is loaded from four layers. In order of precedence, they are command-line flags,
//! `KEEPFS_<SETTING>` environment variables, the settings file and the defaults. Only this module
//! reads settings; the rest of the crate receives values.
//!
//! The commented sample file ([`sample`], `keepfs config`) is generated from the same declaration
//! as the struct.

mod daemon;
mod history;
mod http;
mod layers;
mod problems;
mod schema;
mod settings;
mod units;
mod validate;
mod zookeeper;

pub(crate) use daemon::Examined;
pub(crate) use problems::Problems;

pub use crate::cluster::mount_host::LostLock;
pub use settings::{Config, LogFormat};
pub use units::{Size, Span};

use crate::error::Error;
use crate::node::{NodeConfig, Program, Start, TOKEN_PREFIX};
use crate::tree::TreeLimits;
use serde::Serialize;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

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
            let is_setting = Config::has(&name.to_ascii_lowercase());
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
    fn has(name: &str) -> bool {
        Config::SETTINGS.iter().any(|setting| setting.name == name)
    }

    /// Returns the settings that have a value.
    fn table(&self) -> Table {
        Table::try_from(self).expect("settings are a TOML table")
    }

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
        Config::examine_process(file, flags)?.into_valid()
    }

    /// Like [`Config::of_process`], but falls back to [`DEFAULT_FILE`] if no file is named and that
    /// one exists.
    pub fn of_daemon(file: Option<&Path>, flags: Flags) -> Result<Config, Error> {
        Config::examine_daemon(file, flags)?.into_valid()
    }

    /// Returns the names of the settings whose values differ in `other`.
    pub fn differences(&self, other: &Config) -> Vec<String> {
        let own = self.table();
        let others = other.table();

        let names = Config::SETTINGS.iter().map(|setting| setting.name);
        names.filter(|name| own.get(*name) != others.get(*name)).map(str::to_owned).collect()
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
        Config::examine(file, environment, flags)?.into_valid()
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

    let defaults = Config::default().table();
    Config::SETTINGS.iter().fold(header, |text, setting| text + &setting.entry(&defaults))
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
