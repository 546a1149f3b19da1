//! Shortens the next start of an observer that has no cache.
//!
//! Such an observer fetches the newest snapshot of any replica and replays the log after it. That
//! log can be as large as the tree, and takes several times as long as the snapshot.

use super::Observer;
use crate::cluster::Cluster;
use crate::peers::rpc::observer::PREPARE_RESTART;
use crate::util::threads;

impl Observer {
    /// Has each replica with a long log write a snapshot, and waits a limited time for that. The
    /// observer keeps serving meanwhile.
    pub(crate) fn prepare_restart(&self) {
        let replays_log =
            self.running.shared.config.cache.is_none() && !self.tree().is_projection();
        if !replays_log || !self.has_quorum() {
            return;
        }

        let replicas = Vec::from_iter(self.tree().members().iter().map(|member| member.id));
        std::thread::scope(|scope| {
            for replica in replicas {
                let dial = move |service: &str| self.call_replica(replica, service);
                let ask = move || {
                    if let Err(error) = PREPARE_RESTART.call(dial, &()) {
                        log::debug!("replica {replica} has not prepared a snapshot: {error}");
                    }
                };
                if let Err(error) = threads::spawn_scoped(scope, "prepare-restart", ask) {
                    log::warn!("{error}");
                }
            }
        });
    }
}
