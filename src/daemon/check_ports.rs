//! Tries a replica's listening addresses, for `keepfs serve --check`.

use crate::backup::rest::RestListener;
use crate::config::{DaemonConfig, Problems};
use crate::disk::{DataDirectory, seed};
use crate::util::terminal;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

/// A setting with an address to listen on.
struct Port {
    setting: &'static str,
    address: String,
    /// Whether it stays ZooKeeper's until the cut-over, if the cluster follows an ensemble.
    may_wait: bool,
}

/// Adds a problem for each address on which a start could not listen.
pub(super) fn check(all: &DaemonConfig, problems: &mut Problems) {
    let user = all.core.data.as_deref().map(DataDirectory::user_of);
    let is_running = matches!(user, Some(Ok(Some(_))));

    let mut taken = Vec::new();
    for port in ports(all) {
        let Port { setting, address, .. } = &port;
        if !problems.has(setting) {
            let tried = port.try_bind(&mut taken, is_running);
            problems
                .check(&[setting], tried.map_err(|why| format!("{setting} ({address}): {why}")));
        }
    }
}

fn ports(all: &DaemonConfig) -> Vec<Port> {
    let config = &all.core;
    let port = |setting, address| Port { setting, address, may_wait: false };
    let restic = config.restic_listen.as_deref().map(RestListener::full_address);

    let mut ports = Vec::from_iter(config.listen.clone().map(|address| port("listen", address)));
    ports.extend(all.http.listener().map(|listener| port("http", listener.address)));
    ports.extend(restic.map(|address| port("restic_listen", address)));

    // Only the tree tells whether the cluster follows an ensemble. A new, empty one does not.
    let has_tree =
        |data| seed::exists(data) || !matches!(DataDirectory::identity_in(data), Ok(None));
    let may_wait = !config.join.is_empty() || config.data.as_deref().is_some_and(has_tree);
    for (setting, address) in all.zookeeper.addresses() {
        ports.push(Port { setting, address: address.clone(), may_wait });
    }
    ports
}

impl Port {
    /// Binds and releases the address, and adds it to `taken`. While the replica `is_running`, a
    /// port in use counts as its own.
    fn try_bind(&self, taken: &mut Vec<SocketAddr>, is_running: bool) -> Result<(), String> {
        let sockets = Vec::from_iter(self.address.to_socket_addrs().map_err(|it| it.to_string())?);
        if sockets.iter().all(|own| taken.iter().any(|other| overlap(own, other))) {
            return Err("it needs a port of its own".into());
        }
        taken.extend(sockets.first());

        match TcpListener::bind(&sockets[..]) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                Err("this host has no such address".into())
            }
            Err(error) if error.kind() != ErrorKind::AddrInUse => Err(error.to_string()),
            Err(_) if is_running => Ok(()),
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
