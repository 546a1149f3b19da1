//! Tries a replica's listening addresses, for `keepfs serve --check`.

use crate::backup::rest::RestListener;
use crate::config::{Config, Problems};
use crate::disk::{DataDirectory, seed};
use crate::procfs;
use crate::util::terminal;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A setting with an address to listen on.
struct Port {
    setting: &'static str,
    address: String,
    /// Whether it stays ZooKeeper's until the cut-over, if the cluster follows an ensemble.
    may_wait: bool,
}

/// The ports of the replica that runs on the data directory. A restart frees them.
enum OwnPorts {
    Known(Vec<u16>),
    /// Its process cannot be inspected, so any port may be its own.
    Hidden,
}

impl OwnPorts {
    fn of(data: &Path) -> OwnPorts {
        let Ok(Some(pid)) = DataDirectory::user_of(data) else {
            return OwnPorts::Known(Vec::new());
        };

        if let Ok(pid) = pid.parse()
            && let Ok(lock) = data.join("lock").metadata()
            && let Some(ports) = procfs::listening_ports(pid, lock.ino())
        {
            return OwnPorts::Known(ports);
        }
        OwnPorts::Hidden
    }

    fn may_include(&self, address: &SocketAddr) -> bool {
        match self {
            OwnPorts::Known(ports) => ports.contains(&address.port()),
            OwnPorts::Hidden => true,
        }
    }
}

/// Adds a problem for each address on which a start could not listen.
pub(super) fn check(config: &Config, problems: &mut Problems) {
    let own = config.data.as_deref().map_or(OwnPorts::Known(Vec::new()), OwnPorts::of);

    let mut taken = Vec::new();
    for port in ports(config) {
        let Port { setting, address, .. } = &port;
        if !problems.has(setting) {
            let tried = port.try_bind(&mut taken, &own);
            problems
                .check(&[setting], tried.map_err(|why| format!("{setting} ({address}): {why}")));
        }
    }
}

fn ports(config: &Config) -> Vec<Port> {
    let port = |setting, address| Port { setting, address, may_wait: false };
    let restic = config.restic_listen.as_deref().map(RestListener::full_address);

    let mut ports = Vec::from_iter(config.listen.clone().map(|address| port("listen", address)));
    ports.extend(config.http_listener().map(|listener| port("http", listener.address)));
    ports.extend(restic.map(|address| port("restic_listen", address)));

    // Only the tree tells whether the cluster follows an ensemble. A new, empty one does not.
    let has_tree =
        |data| seed::exists(data) || !matches!(DataDirectory::identity_in(data), Ok(None));
    let may_wait = !config.join.is_empty() || config.data.as_deref().is_some_and(has_tree);
    for (setting, address) in config.zookeeper_addresses() {
        ports.push(Port { setting, address: address.clone(), may_wait });
    }
    ports
}

impl Port {
    /// Binds and releases the address, and adds it to `taken`.
    fn try_bind(&self, taken: &mut Vec<SocketAddr>, own: &OwnPorts) -> Result<(), String> {
        let sockets = Vec::from_iter(self.address.to_socket_addrs().map_err(|it| it.to_string())?);
        if sockets.iter().all(|one| taken.iter().any(|other| overlap(one, other))) {
            return Err("it needs a port of its own".into());
        }
        taken.extend(sockets.first());

        match TcpListener::bind(&sockets[..]) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                Err("this host has no such address".into())
            }
            Err(error) if error.kind() != ErrorKind::AddrInUse => Err(error.to_string()),
            Err(_) if sockets.iter().any(|socket| own.may_include(socket)) => Ok(()),
            Err(_) if self.may_wait => {
                terminal::print_error(format_args!(
                    "{} is in use; that is right only while the cluster follows ZooKeeper",
                    self.address
                ));
                Ok(())
            }
            Err(_) => Err("the port is in use".into()),
        }
    }
}

fn overlap(one: &SocketAddr, other: &SocketAddr) -> bool {
    let covers = |wide: &SocketAddr, narrow: &SocketAddr| {
        wide.ip() == narrow.ip()
            || wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4())
    };
    one.port() != 0 && one.port() == other.port() && (covers(one, other) || covers(other, one))
}
