//! Chooses the settings of a new replica, or checks the flags against existing settings.

use super::args::{Args, DEFAULT_PORT};
use super::error::InitError;
use crate::config::{self, Config, DEFAULT_FILE, Flags};
use crate::daemon::{check_settings, loopback};
use crate::error::Error;
use crate::node::check_reachable;
use crate::peers::identity::Token;
use std::iter;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};

pub(super) const KEY_PATH: &str = "/etc/keepfs.key";
/// The port of the console and the health endpoints, on loopback.
const HTTP_PORT: &str = "7480";
/// Addresses that are reserved for documentation, so that only a default route leads to them.
const DISTANT_ADDRESSES: [&str; 2] = ["203.0.113.1:9", "[2001:db8::1]:9"];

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
    key: &'static str,
    http: &'static str,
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
            key: KEY_PATH,
            http: HTTP_PORT,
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
            .set("join", self.join.as_ref());
        let config = Config::load(None, iter::empty(), flags)?;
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
    let config = Config::load(Some(Path::new(DEFAULT_FILE)), iter::empty(), Flags::default())?;
    check_flag("name", &args.name, &Some(config.name()))?;
    check_flag("listen", &args.listen, &config.listen)?;
    check_flag("advertise", &args.advertise, &config.advertise)?;
    check_flag("data", &absolute(&args.data), &config.data)?;
    check_flag("mount", &absolute(&args.mount), &config.mount)?;
    Ok(config)
}

fn check_flag<T: PartialEq>(
    name: &'static str,
    given: &Option<T>,
    stored: &Option<T>,
) -> Result<(), InitError> {
    if given.is_none() || given == stored { Ok(()) } else { Err(InitError::OtherSetting(name)) }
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
        socket.connect(peer).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}
