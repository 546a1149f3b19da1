//! Keeps the tree current or reports that it is not: probes, failover, readiness and the status.

use super::Driver;
use crate::observer::shared::{ClusterView, LinkEvent, LowLevel, Readiness};
use crate::peers::rpc::observer::{Request, Standing};
use crate::session::signals::BarrierId;
use crate::tree::ReplicaId;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

/// A replica whose applied index has not grown for this many nanoseconds has finished replaying its
/// log.
const REPLAYED_AFTER: u64 = 1_000_000_000;

impl Driver {
    /// Handles the replica's periodic status report.
    pub(super) fn handle_status(&mut self, status: Standing) {
        let now = self.now;
        if status.leader != self.cluster_status.leader {
            self.client.leader_changed();
            // Not for the first report of a connection: that leader may be the same one.
            if status.term > self.cluster_status.term {
                self.breaker.reset();
            }
        }
        if status.applied != self.cluster_status.applied {
            self.replica_advanced_at = now;
        }
        self.no_quorum_since =
            if status.quorum { None } else { self.no_quorum_since.or(Some(now)) };
        self.health.report(status.quorum, now);
        self.stall.set_target(status.applied);
        self.cluster_status = status;
        self.check_health(now);
        self.publish_status();
    }

    pub(super) fn handle_link_event(&mut self, event: LinkEvent) {
        match event {
            // Keep-alives go on, because the replica may only be slow.
            LinkEvent::Silent => {
                self.health.fall_silent();
                self.cluster_status.quorum = false;
                self.cluster_status.reason = Some("the followed replica does not answer".into());
                self.no_quorum_since.get_or_insert(self.now);

                self.check_health(self.now);
                self.publish_status();
            }
            LinkEvent::Downloading if self.shared.has_bad_data.load(Ordering::Relaxed) => {}
            LinkEvent::Downloading => {
                self.deadlines.record_progress(self.now);
                self.health.excuse_probe();
                self.stall.excuse(self.published);
                self.shared.metrics.host.mounts.on_download();
            }
            // The replica works, so it is the connection that has failed.
            LinkEvent::Confirmed if self.health.is_silent() => {
                self.upstream.iter().for_each(|upstream| upstream.close());
            }
            LinkEvent::Confirmed => {
                self.health.confirm(self.now);
                self.failover = None;
            }
        }
    }

    /// Lengthens the deadlines of the requests, if the log or an upload has advanced. The replica's
    /// log counts too, because a projection gets only some of its entries.
    pub(super) fn track_progress(&mut self, now: u64) {
        let upstream = self.upstream.as_ref().filter(|_| !self.callbacks.is_empty());
        let is_uploading = upstream.is_some_and(|upstream| upstream.take_upload());
        self.deadlines.record_progress(if is_uploading { now } else { self.replica_advanced_at });

        // A reason despite a quorum is an outage of the disks.
        let can_commit = self.cluster_status.quorum && self.cluster_status.reason.is_none();
        if can_commit && !self.health.is_unresponsive(now) && !self.stall.is_stalled() {
            self.deadlines.record_quorum(now);

            // The mount's barriers wait behind an upload as they do behind a download.
            if is_uploading {
                self.shared.metrics.host.mounts.on_download();
            }
        }
    }

    /// Repeats the proposals that the replica may have lost on their way to the leader.
    pub(super) fn handle_peer_up(&mut self, peer: ReplicaId) {
        self.shared.peers_down.lock().remove(&peer);

        if self.cluster_status.leader.is_none_or(|leader| leader == peer) {
            self.client.reconnected();
        }
    }

    /// Sends a barrier if the replica has to prove that it reaches a quorum.
    pub(super) fn probe(&mut self) {
        if self.health.take_probe(self.now) {
            self.request(&Request::Barrier { id: BarrierId::PROBE.encode() });
            // The two then stay in step, and one packet answers both.
            self.client.hasten_keep_alive();
        }
    }

    /// Runs a search for a better replica for as long as the followed one is suspect.
    pub(super) fn check_health(&mut self, now: u64) {
        let Some(upstream) = self.upstream.as_ref().filter(|_| self.health.is_suspect(now)) else {
            self.failover = None;
            return;
        };
        if self.failover.is_none() {
            let grace = Duration::from_nanos(self.health.grace());
            self.failover = upstream.start_failover(&self.shared, grace).ok();
        }
    }

    /// Checks that the tree advances, and the mount if there is one.
    pub(super) fn check_stall(&mut self, now: u64) {
        let is_mounted = self.mount.is_some() && self.subscriber.is_some();
        let shown = if is_mounted { self.shared.poll_visible() } else { self.published };
        self.stall.check(shown, now, self.shared.config.session_timeout.as_nanos() as u64);
    }

    /// Publishes the status at once if `published` has just reached the connection's barrier.
    pub(super) fn check_caught_up(&mut self) {
        if !self.has_caught_up && self.health.has_caught_up(self.published) {
            self.has_caught_up = true;
            self.publish_status();
        }
    }

    /// Publishes the status, the readiness and the tree's age for other threads.
    pub(super) fn publish_status(&self) {
        let (now, mut status) = (self.now, self.cluster_status.clone());
        let replica = self.upstream.as_ref().map(|upstream| upstream.replica());
        let has_quorum = status.quorum && !self.health.is_unresponsive(now);
        let low_level = LowLevel::of(&self.shared.tree.read()).filter(|_| self.has_caught_up);
        let is_usable = self.has_caught_up && low_level.is_none();
        let is_current = replica.is_some() && has_quorum && is_usable && !self.stall.is_stalled();
        let matches_replica = status.applied > 0 && self.published >= status.applied;
        if status.quorum && !is_current {
            let reason = if self.stall.is_stalled() {
                "this host is stuck and shows no new changes"
            } else if has_quorum {
                "this host is catching up with the cluster"
            } else {
                "the followed replica gets no answer from a quorum"
            };
            let reason = low_level.map_or(reason.to_owned(), |it| it.to_string());
            status.quorum = false;
            status.reason.get_or_insert(reason);
        }
        if is_current && matches_replica {
            *self.shared.current_at.lock() = Some(SystemTime::now());
        }
        let mut view = self.shared.seen.lock();
        let replica_changed = replica != view.replica || view.since == 0;
        let since = if replica_changed { now } else { view.since };
        let moves = view.moves + u64::from(replica_changed && replica.is_some());
        let leader_changed = replica_changed || status.leader != view.status.leader;
        let leader_since = if leader_changed { now } else { view.leader_since };
        let waiting = self.client.waiting();
        let has_lost_quorum = view.status.quorum && !status.quorum;
        let low_since = view.low_level.map_or(now, |(_, since)| since);
        let low_level = low_level.filter(|_| has_quorum).map(|level| (level, low_since));
        let deadlines = self.deadlines;
        *view = ClusterView {
            status,
            replica,
            since,
            leader_since,
            waiting,
            deadlines,
            moves,
            low_level,
        };
        drop(view);
        if has_lost_quorum {
            self.shared.metrics.host.mounts.on_quorum_lost();
        }

        let has_replayed = now >= self.replica_advanced_at + REPLAYED_AFTER;
        if is_current {
            self.shared.set_readiness(Readiness::Current);
        } else if replica.is_some() && !has_quorum && matches_replica && has_replayed {
            self.shared.set_readiness(Readiness::Unconfirmed);
        }
    }
}
