//! Chooses the settings of a new replica, or checks the flags against existing settings.

use super::args::{Args, DEFAULT_PORT};
use super::error::InitError;
use crate::cluster::mount_host::LostLock;
use crate::config::{self, Config, DEFAULT_FILE, Flags};
use crate::daemon::{check_settings, loopback};
use crate::error::Error;
use crate::node::check_reachable;
use crate::peers::identity::Token;
use std::iter;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

pub(super) const KEY_PATH: &str = "/etc/keepfs.key";
/// The port of the console and the health endpoints, on loopback.
const HTTP_PORT: &str = "7480";
/// Addresses that are reserved for documentation, so that only a default route leads to them.
const DISTANT_ADDRESSES: [&str; 2] = ["203.0.113.1:9", "[2001:db8::1]:9"];

// The steps that change a setting of an existing replica.
const CHANGE_SETTING: &str = "stop keepfs, edit that file";
const CHANGE_ADDRESS: &str =
    "check that any other replicas have a quorum without this one, stop keepfs, edit that file";
const CHANGE_DATA: &str = "stop keepfs, move the data directory, edit that file";

/// The contents of a new settings file.
///
/// It has no `bootstrap`: with that, a first host that lost its disk would create a second cluster,
/// and grant the same locks again.
#[derive(serde::Serialize)]
pub(super) struct NewSettings {
    name: String,
    listen: String,
    advertise: Option<String>,
    data: PathBuf,
    mount: PathBuf,
    persistent_mount: bool,
    lost_lock: LostLock,
    key: &'static str,
    http: String,
    join: Option<Vec<String>>,
}

impl NewSettings {
    pub fn choose(args: &Args, token: Option<&Token>) -> Result<NewSettings, Error> {
        let absolute = |given: &Option<PathBuf>, default: &str| {
            let path = given.as_deref().unwrap_or(Path::new(default));
            std::path::absolute(path).map_err(Error::file("find", path))
        };
        Ok(NewSettings {
            name: args.name.clone().unwrap_or_else(config::host_name),
            listen: args.listen.clone().map_or_else(|| default_address(token), Ok)?,
            advertise: args.advertise.clone(),
            data: absolute(&args.data, "/var/lib/keepfs")?,
            mount: absolute(&args.mount, "/keep")?,
            persistent_mount: true,
            lost_lock: LostLock::Stop,
            key: KEY_PATH,
            http: args.http.clone().unwrap_or_else(|| HTTP_PORT.to_owned()),
            join: token.map(|token| token.addresses.clone()),
        })
    }

    /// Checks the settings and the paths that they name. Changes nothing.
    pub fn validate(&self) -> Result<Config, Error> {
        let flags = Flags::default()
            .set("name", Some(&self.name))
            .set("listen", Some(&self.listen))
            .set("advertise", self.advertise.as_ref())
            .set("data", Some(&self.data))
            .set("mount", Some(&self.mount))
            .set("key", Some(self.key))
            .set("http", Some(&self.http))
            .set("join", self.join.as_ref());
        let config = load(None, flags)?;
        check_reachable(self.advertise.as_ref().unwrap_or(&self.listen))
            .map_err(Error::Configuration)?;
        loopback::check(&config.node()?)?;
        check_settings::check_paths(&config)?;
        if self.mount.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(InitError::MountPointInUse(self.mount.clone()).into());
        }
        Ok(config)
    }

    pub fn to_toml(&self) -> Result<String, Error> {
        let text = toml::to_string(self).map_err(|why| Error::Configuration(why.to_string()))?;
        Ok(format!("# Written by `keepfs init`. `keepfs config` describes all settings.\n{text}"))
    }
}

/// Reads the settings as the service does, without this shell's environment. Fails if a flag
/// contradicts them.
pub(super) fn load_existing(args: &Args) -> Result<Config, Error> {
    let absolute = |path: &Option<PathBuf>| std::path::absolute(path.as_ref()?).ok();
    let config = load(Some(Path::new(DEFAULT_FILE)), Flags::default())?;
    check_name(args, &config)?;
    check_flag("name", &args.name, &Some(config.name()), CHANGE_SETTING)?;
    check_flag("listen", &args.listen, &config.listen, CHANGE_ADDRESS)?;
    check_flag("advertise", &args.advertise, &config.advertise, CHANGE_ADDRESS)?;
    check_flag("data", &absolute(&args.data), &config.data, CHANGE_DATA)?;
    check_flag("mount", &absolute(&args.mount), &config.mount, CHANGE_SETTING)?;
    let given = load(None, Flags::default().set("http", args.http.as_ref()))?;
    check_flag("http", &http_address(&given), &http_address(&config), CHANGE_SETTING)?;
    Ok(config)
}

fn load(file: Option<&Path>, flags: Flags) -> Result<Config, Error> {
    Config::load(file, iter::empty(), flags)
}

fn http_address(config: &Config) -> Option<String> {
    config.http_listener().map(|listener| listener.address)
}

/// Binds the HTTP port, if there is one, to prove that the daemon can.
pub(super) fn reserve_http(config: &Config) -> Result<Option<TcpListener>, InitError> {
    let Some(address) = http_address(config) else { return Ok(None) };
    TcpListener::bind(&address).map(Some).map_err(|source| InitError::Http { address, source })
}

/// Fails if the flag or the settings name another replica than the data directory does.
fn check_name(args: &Args, config: &Config) -> Result<(), Error> {
    let node = config.node()?;
    match check_settings::stored_name(&node.data)? {
        Some(stored) if args.name.iter().chain([&node.name]).any(|name| *name != stored) => {
            Err(InitError::OtherName { stored, data: node.data }.into())
        }
        _ => Ok(()),
    }
}

fn check_flag<T: PartialEq>(
    name: &'static str,
    given: &Option<T>,
    stored: &Option<T>,
    steps: &'static str,
) -> Result<(), InitError> {
    let agrees = given.is_none() || given == stored;
    if agrees { Ok(()) } else { Err(InitError::OtherSetting { name, steps }) }
}

fn default_address(token: Option<&Token>) -> Result<String, InitError> {
    let host = match token {
        None => DISTANT_ADDRESSES.into_iter().find_map(source_address).ok_or(InitError::NoAddress),
        Some(Token { addresses, .. }) => {
            let found = addresses.iter().find_map(|address| source_address(address));
            found.ok_or_else(|| InitError::NoRoute(addresses.join(", ")))
        }
    };
    Ok(SocketAddr::new(host?, DEFAULT_PORT).to_string())
}

/// Returns this host's address on the route to `peer`. Connecting a UDP socket sends no packet.
fn source_address(peer: &str) -> Option<IpAddr> {
    peer.to_socket_addrs().ok()?.find_map(|peer| {
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        if peer.is_ipv6() {
            prefer_stable_source(&socket);
        }

        socket.connect(peer).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

/// With privacy extensions the kernel prefers a temporary address, which is gone after a reboot or
/// a week. Each is derived from a stable address, which it chooses with this option.
fn prefer_stable_source(socket: &UdpSocket) {
    let preference = libc::IPV6_PREFER_SRC_PUBLIC;
    let value = (&raw const preference).cast();
    let length = size_of_val(&preference) as libc::socklen_t;
    let option = libc::IPV6_ADDR_PREFERENCES;

    // SAFETY: the descriptor is open, and `value` points to `length` bytes during the call.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IPV6, option, value, length) };
}
