//! Renders a node's metrics in the Prometheus text format.

use super::status;
use crate::cluster::MemberStatus;
use crate::cluster::activity::Activity;
use crate::cluster::health::HealthSource;
use crate::cluster::metrics::HostState;
use crate::node::Node;
use crate::node::metrics::Metrics;
use crate::node::shared::Shared;
use crate::util::prometheus::Page;
use std::sync::Weak;

impl Node {
    /// Includes the findings of `source` in the status for as long as it exists.
    pub(crate) fn set_health_source(&self, source: Weak<dyn HealthSource>) {
        self.shared().published.metrics.host.set_health_source(source);
    }

    /// Returns `None` until the daemon has started its health monitor.
    pub(crate) fn health_source(&self) -> Option<std::sync::Arc<dyn HealthSource>> {
        self.shared().published.metrics.host.health_source()
    }

    #[cfg(feature = "testing")]
    pub(crate) fn refresh_health(&self) {
        self.shared().published.metrics.host.refresh_health();
    }
}

pub fn activity(shared: &Shared) -> Activity {
    let Metrics { host, syncs, .. } = &shared.published.metrics;
    let members = shared.tree.read().members().to_vec();
    // A connection to a silent member stays open for a while, with its last measurement.
    let reachable = members.iter().filter(|member| status::is_reachable(shared, member));
    let round_trips = reachable
        .filter_map(|member| Some((member.id, shared.services.peers.round_trip(member.id)?)));

    let mut common = host.activity(round_trips.collect());
    common.host.replica_stopped = shared.failed().is_some();
    common.health.other_keys = status::other_keys(shared);

    let disks = status::disk_health(shared);
    Activity { log_syncs: syncs.0.count(), log_sync_time: syncs.0.sum(), disks, ..common }
}

pub fn render(shared: &Shared) -> String {
    let metrics = &shared.published.metrics;
    let mut page = Page::new("keepfs");
    let status = &status::gather(shared, &shared.own_client);
    add_counters(&mut page, metrics);
    add_gauges(&mut page, shared);
    add_members(&mut page, &status.members);
    let (program, tree) = (&shared.config.program, &shared.tree);
    metrics.host.finish(page, HostState { status, program, tree, activity: activity(shared) })
}

fn add_members(page: &mut Page, members: &[MemberStatus]) {
    let mut gauge = |name, help, value: fn(&MemberStatus) -> Option<f64>| {
        let values = members.iter().filter_map(|member| Some((&*member.name, value(member)?)));
        page.gauges(name, help, "member", values);
    };
    gauge("member_up", "1 for this replica, and for a member that it hears from.", |member| {
        Some(member.reachable.into())
    });
    gauge("member_lag_entries", "On the leader: log entries that a member lacks.", |member| {
        Some(member.behind? as f64)
    });
    gauge("member_clock_offset_seconds", "A member's clock minus the median clock.", |member| {
        member.clock_off_secs
    });
}

fn add_counters(page: &mut Page, metrics: &Metrics) {
    page.counter("commands_total", "Changes submitted on this replica.", metrics.submitted.get());
    page.counter("replies_total", "Changes that took effect.", metrics.replies.get());
    page.counter("refusals_total", "Changes that the tree rejected.", metrics.refusals.get());
    page.counter(
        "failures_total",
        "Changes that failed or whose outcome is unknown.",
        metrics.failures.get(),
    );
    page.counter("entries_applied_total", "Log entries applied.", metrics.entries_applied.get());
    page.counter(
        "batches_applied_total",
        "Batches of entries applied.",
        metrics.batches_applied.get(),
    );
    let help = "Time to append and sync one batch of the log.";
    metrics.syncs.0.render(page, "log_sync_seconds", help);
    page.counter(
        "snapshots_written_total",
        "Raft snapshots written.",
        metrics.snapshots_written.get(),
    );
    page.counter("snapshots_sent_total", "Snapshots sent to peers.", metrics.snapshots_sent.get());
    page.counter(
        "snapshots_restored_total",
        "Snapshots that replaced the tree.",
        metrics.snapshots_restored.get(),
    );
}

fn add_gauges(page: &mut Page, shared: &Shared) {
    let status = shared.published.status.lock().clone();
    page.gauge("term", "Raft term.", status.term);
    page.gauge("is_leader", "1 on the leader.", u8::from(status.role == "leader"));
    page.gauge("commit_index", "Last index known to be committed.", status.commit);
    page.gauge("applied_index", "Last index applied to the tree.", status.applied);
    page.gauge("log_first_index", "First index of the log.", status.log_first);
    page.gauge("log_last_index", "Last index of the log.", status.log_last);
    let log_bytes = shared.services.disk().map_or(0, |disk| disk.bytes());
    page.gauge("log_bytes", "Size of the log's files.", log_bytes);
    let stalled = shared.disk_stall().map_or(0, |stall| stall.seconds);
    page.gauges(
        "disk_stalled_seconds",
        "Age of the oldest unfinished log write, or 0 if that is under a second.",
        "data",
        std::iter::once((&*shared.data.to_string_lossy(), stalled)),
    );
    page.gauge(
        "waiting_proposals",
        "Changes submitted on this replica that await a reply.",
        status.waiting,
    );
    page.gauge("inbox_length", "Jobs queued for the Raft thread.", shared.queues.inbox.len());
    page.gauge("persist_length", "Writes queued for the log.", shared.queues.persist.len());
    page.gauge(
        "observers",
        "Observers connected to this replica.",
        shared.queues.send_queues.count(),
    );
    page.gauge("peer_queue_length", "Messages queued for peers.", shared.services.peers.queued());
    let (usage, sessions) = {
        let tree = shared.tree.read();
        (tree.usage(), tree.session_count())
    };
    page.gauge("sessions", "Live sessions.", sessions);
    page.gauge("tree_inodes", "Inodes in the tree.", usage.inodes);
    page.gauge("tree_inodes_max", "Limit on inodes in the tree.", usage.limits.inodes);
    page.gauge("tree_bytes", "Bytes of data, names and xattrs in the tree.", usage.bytes);
    page.gauge("tree_bytes_max", "Limit on bytes in the tree.", usage.limits.tree_bytes);
    page.gauge("tree_orphans", "Unlinked inodes that are still open.", usage.orphans);
}
