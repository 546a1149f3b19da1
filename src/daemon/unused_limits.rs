//! Warns of `max_*` settings that are not in effect, because only a bootstrap reads them.

use crate::cluster::Cluster;
use crate::config::Config;
use crate::tree::TreeLimits;

/// The limits that the settings ask for, until they are compared with the cluster's.
pub(super) struct UnusedLimits(Option<TreeLimits>);

impl UnusedLimits {
    pub fn new(config: &Config) -> UnusedLimits {
        UnusedLimits(Some(config.limits()))
    }

    /// Compares the limits once, as soon as the tree is current.
    pub fn poll(&mut self, cluster: &dyn Cluster) {
        let Some(wanted) = self.0.take_if(|_| cluster.session().is_some()) else { return };
        let actual = cluster.tree().usage().limits;
        let default = Config::default().limits();

        let compare = |setting, flag, get: fn(&TreeLimits) -> u64| {
            let [wanted, actual, default] = [&wanted, &actual, &default].map(get);
            if wanted != actual && wanted != default {
                log::warn!(
                    "{setting} applies only to a new cluster, and this one's limit is {actual}: \
                     run `keepfs limits {flag} {wanted}`, or remove the setting"
                );
            }
        };
        compare("max_file_size", "--file-size", |it| it.file_bytes);
        compare("max_tree_size", "--tree-size", |it| it.tree_bytes);
        compare("max_inodes", "--inodes", |it| it.inodes);
    }
}
