//! Runs the HTTP port of a replica or an observer, and publishes its URL for `keepfs console`.

use crate::backup::Backup;
use crate::config::Config;
use crate::console::{Attachment, Host, Listener, Phase};
use crate::disk::permissions;
use crate::error::Error;
use crate::node::Node;
use std::path::Path;
use std::sync::Arc;

/// The file in a data or state directory that holds the console's URL. It is empty if the port has
/// neither TLS nor a loopback address.
pub const URL_FILE: &str = "console.url";
/// The file in an observer's state directory that holds the key of its login tokens.
pub const KEY_FILE: &str = "console.key";

/// The daemon's HTTP port. It does nothing if `http` is not set.
pub struct HttpPort(Option<Listener>);

/// Keeps a host attached to the port until it is dropped.
pub struct HttpService(Option<Attachment>);

impl HttpPort {
    pub fn open(config: &Config) -> Result<HttpPort, Error> {
        config.http_listener().as_ref().map(Listener::open).transpose().map(HttpPort)
    }

    /// Serves the host that `host` returns, and writes [`URL_FILE`] into `directory`.
    pub fn attach(
        &self,
        directory: &Path,
        host: impl FnOnce() -> Result<Host, Error>,
    ) -> Result<HttpService, Error> {
        let path = directory.join(URL_FILE);
        let Some(listener) = &self.0 else {
            // An earlier run may have had a port.
            let _ = std::fs::remove_file(path);
            return Ok(HttpService(None));
        };
        let attachment = listener.attach(host()?)?;
        let line = listener.url().map(|url| format!("{url}\n")).unwrap_or_default();
        permissions::replace_file(&path, line.as_bytes()).map_err(Error::file("write", &path))?;
        Ok(HttpService(Some(attachment)))
    }
}

impl HttpService {
    pub fn enter(&self, phase: Phase) {
        self.0.iter().for_each(|attachment| attachment.enter(phase));
    }
}

/// Returns the console's view of a replica.
pub(super) fn replica_host(node: &Node, backup: &Arc<Backup>) -> Host {
    let (bulk, watched) = (node.bulk().clone(), node.clone());
    let dialer = bulk.clone();
    Host {
        cluster: Arc::new(node.clone()),
        backups: backup.clone(),
        streams: backup.clone(),
        dial: Arc::new(move |replica, service| dialer.call(replica, service)),
        keyring: Box::new(move || bulk.keyring()),
        stalled_for: Box::new(move || watched.silent_for()),
    }
}
