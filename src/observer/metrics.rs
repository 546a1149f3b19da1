//! An observer's metrics page.

use super::shared::{Shared, Upstream};
use super::status::{self, tree_age_secs};
use crate::cluster::activity::Activity;
use crate::cluster::health::{KeyDifference, OtherKey};
use crate::cluster::metrics::HostState;
use crate::session::signals::Silence;
use crate::util::prometheus::Page;
use std::sync::atomic::Ordering;

pub fn activity(shared: &Shared) -> Activity {
    let upstream = shared.upstream.lock().clone();
    let measure = |upstream: Upstream| Some((upstream.replica, upstream.writer.round_trip()?));
    let mut common = shared.metrics.host.activity(upstream.and_then(measure).into_iter().collect());

    for (peer, silence) in shared.peers_down.lock().iter() {
        common.health.unreachable_replicas.push(peer.0);
        if *silence == Silence::MissedRotation {
            let difference = KeyDifference::Older;
            common.health.other_keys.push(OtherKey { member: peer.0, difference });
        }
    }
    Activity { disks: status::disk_health(shared), ..common }
}

/// Renders the metrics in the Prometheus text format.
pub fn render(shared: &Shared) -> String {
    let view = shared.seen.lock().clone();
    let mut page = Page::new("keepfs");
    page.counter(
        "replicas_followed_total",
        "Times this observer started following a replica.",
        view.moves,
    );
    page.gauge("is_following", "1 while a replica is followed.", u8::from(view.replica.is_some()));
    if let Some(age) = tree_age_secs(shared) {
        page.gauge("tree_age_seconds", "Time since the tree was last known to be current.", age);
    }
    page.gauge("waiting_proposals", "Proposals from this host that await a reply.", view.waiting);
    page.gauge("inbox_length", "Jobs queued for the observer's event loop.", shared.inbox.len());
    let (zxid, usage) = {
        let tree = shared.tree.read();
        (tree.zxid(), tree.usage())
    };
    page.gauge("applied_index", "Last index applied to the tree.", zxid);
    page.gauge("tree_inodes", "Inodes in the tree.", usage.inodes);
    page.gauge("tree_bytes", "Bytes of data, names and xattrs in the tree.", usage.bytes);
    let relayed_bytes = shared.relayed_bytes.load(Ordering::Relaxed);
    page.counter("fed_bytes_total", "Bytes of entries received from a relay.", relayed_bytes);
    let failures = shared.metrics.failures.load(Ordering::Relaxed);
    page.counter("failures_total", "Changes that failed or whose outcome is unknown.", failures);
    let (status, activity) = (&status::gather(shared), activity(shared));
    let (program, tree) = (&shared.config.program, &shared.tree);
    shared.metrics.host.finish(page, HostState { status, program, tree, activity })
}
