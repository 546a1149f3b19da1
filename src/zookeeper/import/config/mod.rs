//! Reads `zoo.cfg`. Each of its settings is translated, reported as ignored, or refused.

mod certificates;
mod differences;
mod families;
mod jvm_options;
mod listener;
mod logins;
mod properties;
mod render;
mod scripts;
mod servers;
mod unsupported;

pub(crate) use families::IpStack;
pub(crate) use jvm_options::split as split_jvm_options;

use super::Progress;
use super::convert::Inventory;
use super::files::{Directories, VERSION_DIRECTORY};
use crate::error::Error;
use crate::limits::{FILE_BYTES_MAX, REPLICAS_MAX};
use crate::tree::znodes::Scheme;
use crate::util::escape;
use crate::zookeeper::members::Member;
use crate::zookeeper::settings::Settings;
use listener::Translator;
use properties::{Properties, Property};
use servers::{Address, LOOPBACK, Server};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The port on which keepfs usually replicates.
const REPLICATION_PORT: u16 = 7411;

/// What to read in place of the files that `zoo.cfg` leads to.
#[derive(Default)]
pub(crate) struct Overrides {
    /// It stands for `dataLogDir` too, unless `zoo.cfg` names a separate one.
    pub snapshots: Option<PathBuf>,
    pub logs: Option<PathBuf>,
    /// Whether the directories may be on another host, because only `myid` is read.
    pub may_be_absent: bool,
    /// The command line of the server, which replaces the scripts.
    pub jvm_arguments: Option<Vec<String>>,
}

/// The settings of one ZooKeeper server.
#[derive(Debug)]
pub(crate) struct ZooConfig {
    pub directories: Directories,
    pub listener: Settings,
    /// This server's entry in the ensemble, if it has one.
    own: Option<Server>,
    others: Vec<Server>,
    /// Whether the quorum port is open on all interfaces.
    listens_everywhere: bool,
    pub has_sasl_provider: bool,
    has_admin_server: bool,
    /// The IP versions that ZooKeeper used, as far as they are known.
    stack: IpStack,
    /// All settings as they were read.
    lines: Vec<Property>,
}

impl ZooConfig {
    /// Reads `path`, its dynamic configuration file and the JVM options beside it. Warns about
    /// each ignored setting.
    pub fn read(
        path: &Path,
        overrides: &Overrides,
        progress: &dyn Progress,
    ) -> Result<ZooConfig, Error> {
        let mut properties = Properties::default();
        properties.load(path)?;
        if let Some(dynamic) = properties.take("dynamicConfigFile") {
            // ZooKeeper writes the file next to zoo.cfg, so a copy of both has it there.
            let named = resolve(path, &dynamic, "");
            let sibling = path.with_file_name(named.file_name().unwrap_or_default());
            properties.load(if !named.exists() && sibling.is_file() {
                &sibling
            } else {
                &named
            })?;
        }
        jvm_options::add_to(&mut properties, path, overrides.jvm_arguments.as_deref(), progress)?;

        let lines = properties.all();
        let directories = take_directories(path, &mut properties, overrides)?;
        let mut others = Server::take_all(&mut properties)?;
        if others.iter().filter(|server| !server.is_observer).count() > REPLICAS_MAX {
            progress.warn(&format!("at most {REPLICAS_MAX} servers vote; make the rest observers"));
        }
        for id in others.iter().filter(|server| server.has_alternatives).map(|server| server.id) {
            progress.warn(&format!("server.{id} has several addresses; keepfs uses the first"));
        }
        let publish_addresses = publishes_addresses(&others, &properties);

        let id = if others.is_empty() { None } else { directories.server_id()? };
        let own = others.iter().position(|it| Some(it.id) == id).map(|at| others.remove(at));
        if own.is_none() && !others.is_empty() && !overrides.may_be_absent {
            progress.warn("the server.N settings are ignored: no myid file names one of them");
        }

        let mut listener =
            Translator { properties: &mut properties, progress }.settings(own.as_ref())?;
        listener.publish_addresses = publish_addresses;
        let stack = match properties.take_flag("java.net.preferIPv4Stack") {
            true => IpStack::Ipv4Only,
            false => IpStack::Dual,
        };
        let has_admin_server = properties.take("admin.enableServer").is_none_or(|it| it.is_true());
        let listens_everywhere = properties.take_flag("quorumListenOnAllIPs");

        let rest = properties.take_all("");
        report_unsupported(&rest, progress)?;
        let has_sasl_provider = rest.iter().any(|it| unsupported::is_provider(it, "SASL"));
        Ok(ZooConfig {
            directories,
            listener,
            own,
            others,
            listens_everywhere,
            has_sasl_provider,
            has_admin_server,
            stack,
            lines,
        })
    }

    /// Returns the key and value of each setting.
    pub fn lines(&self) -> impl Iterator<Item = (&str, &str)> {
        self.lines.iter().map(|line| (line.key.as_str(), line.value.as_str()))
    }

    /// Returns this server's id in the ensemble, if it is known.
    pub fn own_id(&self) -> Option<u64> {
        self.own.as_ref().map(|own| own.id)
    }

    pub fn own_quorum_port(&self) -> Option<u16> {
        self.own.as_ref().map(|own| own.quorum.port)
    }

    /// Makes the replicas use keepfs's own port, because ZooKeeper keeps its quorum ports.
    pub fn leave_quorum_ports(&mut self) {
        let mut servers = Vec::from_iter(self.own.iter_mut().chain(&mut self.others));
        servers.sort_by_key(|server| server.id);

        // Members that share a host take consecutive ports.
        let mut next_ports = BTreeMap::new();
        for server in servers {
            let port = next_ports.entry(server.quorum.host.clone()).or_insert(REPLICATION_PORT);
            server.quorum.port = *port;
            *port = port.saturating_add(1);
        }
    }

    /// Returns all servers of the ensemble, or the standalone one.
    pub fn members(&self) -> Vec<Member> {
        let secure = self.listener.tls.as_ref().map(|tls| &tls.address);
        let clients = self.listener.address.as_ref().or(secure).and_then(|it| Address::parse(it));
        let servers = Vec::from_iter(self.own.iter().chain(&self.others));

        // Servers on different hosts usually have the same `clientPort`.
        let member = |server: &&Server| {
            let neighbours = servers.iter().filter(|it| it.quorum.host == server.quorum.host);
            let is_own = self.own.as_ref().is_some_and(|own| own.id == server.id);
            let is_alone = neighbours.count() == 1;
            let usual = clients.as_ref().filter(|it| is_own || is_alone && it.is_wildcard());
            server.member(server.clients.as_ref().or(usual))
        };
        if servers.is_empty() {
            let clients = clients.as_ref().map(|address| address.reached_on(LOOPBACK));
            return vec![Member { id: 0, is_voter: true, quorum: None, election: None, clients }];
        }
        servers.iter().map(member).collect()
    }

    /// Fits the addresses to this host, which has the IP versions of `stack`. Warns about what
    /// worked on it with ZooKeeper and will not with keepfs.
    pub fn adapt_to_host(&mut self, stack: IpStack, progress: &dyn Progress) {
        if self.stack == IpStack::Dual {
            self.stack = stack;
        }
        if self.stack == IpStack::Separate {
            progress.warn(
                "net.ipv6.bindv6only is set, so keepfs cannot accept IPv4 and IPv6 on one port; \
                 for IPv6, clear it and replace 0.0.0.0 with [::] in the settings",
            );
        }
        let secure = self.listener.tls.as_mut().map(|tls| &mut tls.address);
        for address in self.listener.address.iter_mut().chain(secure) {
            *address = self.stack.equivalent(address, progress);
        }

        if let Some(tls) = &self.listener.tls {
            certificates::check(tls, progress);
        }
        if self.has_admin_server {
            progress.warn(
                "keepfs has no AdminServer, which ZooKeeper starts by default; point its users at \
                 the four-letter words or the metrics",
            );
        }
    }

    /// Adds the settings that the data shows to have been given as JVM options. Warns about the
    /// limits and permissions that are stricter than ZooKeeper's.
    pub fn adapt_to(&mut self, inventory: &Inventory, progress: &dyn Progress) {
        differences::report(inventory, &self.listener, progress);

        let listener = &mut self.listener;
        listener.ttl_nodes |= inventory.has_ttl_znodes;
        if inventory.largest_data_bytes > listener.max_request_bytes as u64 {
            let bytes = (2 * inventory.largest_data_bytes).min(FILE_BYTES_MAX);
            listener.max_request_bytes = bytes as usize;
            progress.warn(&format!(
                "a znode has {} bytes, so jute.maxbuffer must have been raised; check that \
                 zookeeper_max_request_size ({bytes}) is as large",
                inventory.largest_data_bytes
            ));
        }
        let mut schemes = inventory.schemes.iter().chain(&listener.required_schemes);
        if self.has_sasl_provider || schemes.any(|scheme| *scheme == Scheme::Sasl) {
            progress.warn(
                "SASL is in use: copy the users of the JAAS file to a file that \
                 zookeeper_sasl_users names, as NAME=PASSWORD without `user_` and quotes, or set \
                 zookeeper_keytab to its keyTab",
            );
        }
    }
}

/// Returns whether ZooKeeper lists client addresses in `/zookeeper/config`. It lists those of the
/// `server.N` settings, unless it runs standalone.
fn publishes_addresses(servers: &[Server], properties: &Properties) -> bool {
    let may_be_standalone = properties.get("standaloneEnabled").is_none_or(Property::is_true);
    let is_ensemble = servers.len() > 1 || !may_be_standalone;
    is_ensemble && servers.iter().any(|server| server.clients.is_some())
}

/// Returns the directories of the server whose `zoo.cfg` or `dataDir` is `path`.
pub(crate) fn directories_at(path: &Path) -> Result<Directories, Error> {
    if path.is_dir() {
        let snapshots = version_directory(path, "--logs")?;
        return Ok(Directories { logs: snapshots.clone(), snapshots });
    }

    let mut properties = Properties::default();
    properties.load(path)?;
    take_directories(path, &mut properties, &Overrides::default())
}

fn take_directories(
    config: &Path,
    properties: &mut Properties,
    overrides: &Overrides,
) -> Result<Directories, Error> {
    let mut take = |key| properties.take(key).map(|it| resolve(config, &it, VERSION_DIRECTORY));
    let (snapshots, logs) = (take("dataDir"), take("dataLogDir"));
    let logs = overrides.logs.clone().or(logs.filter(|logs| Some(logs) != snapshots.as_ref()));
    let snapshots = overrides.snapshots.clone().or(snapshots).ok_or_else(|| {
        Error::Configuration(format!("{} does not set dataDir; give --snapshots", config.display()))
    })?;
    if overrides.may_be_absent && !snapshots.exists() {
        let absent = snapshots.join(VERSION_DIRECTORY);
        return Ok(Directories { snapshots: absent.clone(), logs: absent });
    }

    Ok(Directories {
        snapshots: version_directory(&snapshots, "--snapshots")?,
        logs: version_directory(logs.as_ref().unwrap_or(&snapshots), "--logs")?,
    })
}

/// Returns the absolute path of `version-2` in `directory`, which may also be that subdirectory.
fn version_directory(directory: &Path, flag: &str) -> Result<PathBuf, Error> {
    let mut path = directory.join(VERSION_DIRECTORY);
    if directory.ends_with(VERSION_DIRECTORY) && !path.exists() {
        path.pop();
    }
    path.metadata().and_then(|_| std::path::absolute(&path)).map_err(|error| {
        Error::Configuration(escape::message(format!(
            "cannot find ZooKeeper's data in {}: {error}; if it is elsewhere, give {flag} DIR",
            path.display()
        )))
    })
}

/// Returns the path in a property. A relative one starts at ZooKeeper's working directory, which is
/// unknown: the first of this process's, that of `config` and its parent where `child` exists.
fn resolve(config: &Path, property: &Property, child: &str) -> PathBuf {
    let bases = [PathBuf::new(), config.with_file_name(""), config.with_file_name("..")];
    let exists = |path: &PathBuf| path.join(child).components().as_path().exists();
    let found = bases.iter().map(|base| base.join(&property.value)).find(exists);
    found.unwrap_or_else(|| PathBuf::from(&property.value))
}

/// Warns about each ignored setting, and fails with a list of the refused ones.
fn report_unsupported(properties: &[Property], progress: &dyn Progress) -> Result<(), Error> {
    let mut refusals = Vec::new();
    for property in properties {
        if let Some(reason) = unsupported::reason_to_refuse(property) {
            refusals.push(property.message(format!("is refused: {reason}")));
        } else {
            let reason = unsupported::reason_to_ignore(property);
            progress.warn(&property.message(format!("is ignored: {reason}")));
        }
    }
    if refusals.is_empty() {
        return Ok(());
    }
    refusals.push("to do without a refused setting, remove it from a copy of the file".into());
    Err(Error::Configuration(refusals.join("; ")))
}
