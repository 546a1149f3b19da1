//! The parts of a daemon that the console uses.

use crate::backup_api::backups::Backups;
use crate::backup_api::streams::StreamStore;
use crate::cluster::Cluster;
use crate::peers::identity::Keyring;
use crate::peers::rpc::call::DialReplica;
use std::sync::Arc;
use std::time::Duration;

/// A running replica or observer.
pub(crate) struct Host {
    pub cluster: Arc<dyn Cluster>,
    pub backups: Arc<dyn Backups>,
    /// Validates backup strategies.
    pub streams: Arc<dyn StreamStore>,
    pub dial: Arc<DialReplica>,
    /// Returns the secrets that sign login tokens. They change when the cluster key is rotated.
    pub keyring: Box<dyn Fn() -> Keyring + Send + Sync>,
    /// Returns the time since the thread that updates the tree last ran.
    pub stalled_for: Box<dyn Fn() -> Duration + Send + Sync>,
}
