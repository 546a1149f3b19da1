//! Finds the paths whose watchers' commands have failed.
//!
//! It examines 16,384 watchers, and reports 64 paths with up to eight hosts each.

use super::failed_jobs::scan_directory;
use super::fingerprint::Fingerprint;
use crate::cluster::Cluster;
use crate::tree::Tree;
use crate::tree::watchers::{self, Watcher};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most records that are examined. Every user can add some.
const WATCHERS_MAX: usize = 16_384;
/// The most paths that are reported, and the most hosts that are named for each.
const PATHS_MAX: usize = 64;
const HOSTS_MAX: usize = 8;

/// One finding stands for all watchers of a path, because a bad change breaks them all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailedWatchers {
    /// `None` unless every user may see it, as every user may read the status.
    pub path: Option<String>,
    /// The first hosts by name.
    hosts: Vec<String>,
    host_count: usize,
}

/// Returns a value that changes whenever a record does.
pub(crate) fn fingerprint(tree: &Tree) -> Fingerprint {
    Fingerprint::of(tree, watchers::directory(tree), WATCHERS_MAX, ())
}

pub(crate) fn find(cluster: &dyn Cluster) -> Vec<FailedWatchers> {
    let mut failed = scan_directory(cluster, watchers::DIRECTORY, WATCHERS_MAX, Watcher::read);
    failed.retain(|it| it.record.progress.code.is_some_and(|code| code != 0));
    // Other users cannot crowd out root's paths.
    failed.sort_by_key(|it| it.uid);

    let mut by_path: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for Watcher { host, record, .. } in failed {
        if by_path.len() < PATHS_MAX || by_path.contains_key(&record.path) {
            by_path.entry(record.path).or_default().insert(host);
        }
    }

    let describe = |(path, hosts): (String, BTreeSet<String>)| {
        let tree = cluster.tree();
        let visible = watchers::visible_length(&tree, &path, |it| tree.has_mode_bits(it, 0o055));
        FailedWatchers {
            path: (visible == path.len()).then_some(path),
            host_count: hosts.len(),
            hosts: hosts.into_iter().take(HOSTS_MAX).collect(),
        }
    };
    by_path.into_iter().map(describe).collect()
}

impl FailedWatchers {
    pub const REMEDY: &str = "correct or undo the last change there; `keepfs watchers` lists all \
                              results, and the log of a watcher has its command's error";
}

impl fmt::Display for FailedWatchers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.as_deref().unwrap_or("a private path");
        write!(f, "the command that watches {path} failed on {}", self.hosts.join(", "))?;

        match self.host_count.saturating_sub(self.hosts.len()) {
            0 => Ok(()),
            others => write!(f, " and {others} more"),
        }
    }
}
