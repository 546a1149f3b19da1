//! Connects an observer to its HTTP port.

use super::key;
use crate::backup::inspect::RemoteBackups;
use crate::backup::remote::Remote;
use crate::console::Host;
use crate::daemon::http::KEY_FILE;
use crate::error::Error;
use crate::observer::Observer;
use crate::peers::identity::Keyring;
use std::path::Path;
use std::sync::Arc;

/// Returns the console's view of an observer. Creates the key of its login tokens in `state`.
pub fn observer_host(
    observer: &Observer,
    streams: Arc<Remote>,
    state: &Path,
) -> Result<Host, Error> {
    let key_file = state.join(KEY_FILE);
    key::create_if_missing(&key_file)?;
    let keyring = Keyring::read(&key_file)?;
    let watched = observer.clone();
    let caller = observer.clone();
    let dial = Arc::new(move |service: &str| caller.call(service));
    let dialer = observer.clone();
    Ok(Host {
        cluster: Arc::new(observer.clone()),
        streams,
        backups: Arc::new(RemoteBackups::new(dial)),
        dial: Arc::new(move |replica, service| dialer.call_replica(replica, service)),
        keyring: Box::new(move || keyring.clone()),
        stalled_for: Box::new(move || watched.silent_for()),
    })
}
