//! The facts that any host with the whole tree can read from it.

use super::full_tree::FullTree;
use crate::cluster::following::FollowStatus;
use crate::cluster::{BackupAdvice, Cluster};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A process without the whole tree takes these from a replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TreeFacts {
    /// Whether the cluster was made from a copy, for a trial.
    pub rehearsal: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub following: Option<FollowStatus>,
    pub tree_percent: BTreeMap<FullTree, u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub full_tree: Vec<FullTree>,
    /// The former replicas whose places no voter has taken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub vacancies: Vec<String>,
    /// The snapshot of a lost cluster's tree, while it awaits its restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_tree: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backup_advice: Vec<BackupAdvice>,
    #[serde(skip)]
    pub unlisted_advice: Vec<BackupAdvice>,
}

impl TreeFacts {
    pub fn of(cluster: &dyn Cluster) -> TreeFacts {
        let following = FollowStatus::of(cluster);

        let tree = cluster.tree();
        TreeFacts {
            rehearsal: tree.is_rehearsal(),
            following,
            tree_percent: FullTree::percentages(&tree),
            full_tree: FullTree::of(&tree),
            vacancies: tree.vacancies(),
            lost_tree: tree.lost_tree(),
            backup_advice: BackupAdvice::read(&tree),
            unlisted_advice: BackupAdvice::read_file(&tree, BackupAdvice::UNLISTED),
        }
    }
}
