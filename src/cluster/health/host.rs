//! The facts that only one host knows, and that concern only it.

use super::replaced_subtrees::ReplacedSubtree;
use super::unsafe_locks::UnsafeLock;
use super::unsaved_files::{OpenDraft, OversizedFile, UnsavedFile, UnstoredFile};
use super::{ClosedListener, OfflineMount, SignaledProcess};
use serde::{Deserialize, Serialize};

/// No report takes these from another host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostFacts {
    /// The path of the daemon's binary, if that was replaced after the daemon started.
    pub newer_binary: Option<String>,
    /// Whether this replica has stopped for good, as on a full disk. The status's `reason` is then
    /// its error.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replica_stopped: bool,
    pub offline_mounts: Vec<OfflineMount>,
    /// Whether this host has long been waiting for changes that the cluster has committed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_behind: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaced_subtrees: Vec<ReplacedSubtree>,
    pub signaled_processes: Vec<SignaledProcess>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsafe_locks: Vec<UnsafeLock>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsaved_files: Vec<UnsavedFile>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unstored_files: Vec<UnstoredFile>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oversized_files: Vec<OversizedFile>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub open_drafts: Vec<OpenDraft>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_listener: Option<ClosedListener>,
    /// Why the replicas refuse to run the backups that this observer offers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_backups: Option<String>,
    /// Whether one of the cluster's `lost_mounts` is this daemon's.
    #[serde(skip)]
    pub is_own_mount_lost: bool,
}
