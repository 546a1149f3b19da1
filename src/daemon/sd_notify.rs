//! Readiness, status and watchdog notifications for systemd (`Type=notify`).
//!
//! The protocol is a datagram of `NAME=value` lines sent to `NOTIFY_SOCKET`. It is small enough to
//! implement here instead of depending on the `sd-notify` crate.

use crate::cluster::{Cluster, Status};
use crate::util::escape;
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

/// Minimum interval between status updates.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Sends notifications to the service manager. Does nothing if `NOTIFY_SOCKET` is unset.
pub struct ServiceNotifier {
    socket: Option<(UnixDatagram, SocketAddr)>,
    /// The watchdog timeout: systemd kills a daemon that sends no keep-alive for this long.
    watchdog: Option<Duration>,
    last_keepalive: Instant,
    last_status_check: Option<Instant>,
    status: String,
    is_ready: bool,
}

impl ServiceNotifier {
    /// Creates a notifier from the environment variables that systemd sets.
    pub fn from_env() -> ServiceNotifier {
        let text = |name| std::env::var(name).ok();
        let is_for_us =
            text("WATCHDOG_PID").is_none_or(|pid| pid == std::process::id().to_string());
        let micros = text("WATCHDOG_USEC").and_then(|micros| micros.parse().ok());
        ServiceNotifier {
            socket: std::env::var_os("NOTIFY_SOCKET").and_then(|name| open(&name)),
            watchdog: micros.filter(|_| is_for_us).map(Duration::from_micros),
            last_keepalive: Instant::now(),
            last_status_check: None,
            status: String::new(),
            is_ready: false,
        }
    }

    /// Reports readiness if each mount is current or offline, and a host with a quorum has its
    /// session. If not, a later tick does.
    pub fn ready(&mut self, cluster: &dyn Cluster) {
        let mounts = || cluster.mount_host().into_iter().flat_map(|host| host.0.mounts().all());

        let is_opening = cluster.has_quorum() && cluster.session().is_none();
        if !self.is_ready && !is_opening && mounts().all(|mount| mount.is_ready()) {
            self.is_ready = true;
            self.send("READY=1");
        }
    }

    /// Reports that shutdown has begun.
    pub fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=stopping");
    }

    /// Sends a watchdog keep-alive and a status update if they are due. Call it several times a
    /// second.
    ///
    /// `stalled_for` is the time since the thread that updates the tree last made progress.
    /// Keep-alives stop while that thread is stalled.
    pub fn tick(&mut self, cluster: &dyn Cluster, stalled_for: Duration) {
        if self.socket.is_none() {
            return;
        }
        self.ready(cluster);

        let timeout = self.watchdog.unwrap_or(Duration::MAX);
        if self.last_keepalive.elapsed() > timeout / 4 && stalled_for < timeout / 4 {
            self.send("WATCHDOG=1");
            self.last_keepalive = Instant::now();
        }
        if self.last_status_check.is_none_or(|at| at.elapsed() > STATUS_INTERVAL) {
            self.last_status_check = Some(Instant::now());
            let status = Status::examine(cluster);
            let mut line = summary(&status);
            if status.quorum {
                line.extend(
                    status.health.stalled_disks.iter().map(|it| format!("; {}", escape::line(it))),
                );
            }

            let offline = status.host.offline_mounts.iter();
            line.extend(offline.map(|it| format!("; {}", escape::line(it))));
            if line != self.status {
                self.send(&format!("STATUS={line}"));
                self.status = line;
            }
        }
    }

    fn send(&self, lines: &str) {
        if let Some((socket, manager)) = &self.socket
            && let Err(error) = socket.send_to_addr(lines.as_bytes(), manager)
        {
            log::debug!("cannot notify the service manager: {error}");
        }
    }
}

/// Creates a socket and resolves `name`, which is a path or `@` followed by an abstract name.
fn open(name: &OsStr) -> Option<(UnixDatagram, SocketAddr)> {
    let address = match name.as_bytes().split_first()? {
        (b'@', name) => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    };
    let opened = address.and_then(|address| Ok((UnixDatagram::unbound()?, address)));
    opened.inspect_err(|error| log::warn!("NOTIFY_SOCKET: {error}")).ok()
}

/// Returns the status line for `systemctl status`.
fn summary(status: &Status) -> String {
    let reachable =
        status.members.iter().filter(|member| member.is_self || member.reachable).count();
    let leader = status.leader.as_deref().unwrap_or("no replica");
    let all = status.members.len();
    match (&status.reason, status.quorum) {
        (_, true) if status.is_of_observer() => format!("{leader} leads; {}", status.role),
        (_, true) => format!("{leader} leads; {reachable} of {all} replicas reachable"),
        (Some(reason), false) => format!("no changes are possible: {}", reason.replace('\n', " ")),
        (None, false) => "no changes are possible".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifies_by_path_and_by_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("keepfs-test-{}", std::process::id());
        let listeners = [
            (UnixDatagram::bind(&path).unwrap(), path.clone().into_os_string()),
            (
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap(),
                format!("@{name}").into(),
            ),
        ];
        for (listener, name) in listeners {
            let (socket, manager) = open(&name).unwrap();
            socket.send_to_addr(b"READY=1", &manager).unwrap();
            let mut buffer = [0; 16];
            let length = listener.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"READY=1");
        }
    }
}
