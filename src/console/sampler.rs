//! The thread that watches the change feed for all clients, and records the data of the plots.

use super::shared_tree::SharedTree;
use crate::cluster::Cluster;
use crate::cluster::activity::Activity;
use crate::error::Error;
use crate::tree::Zxid;
use crate::util::threads::ThreadGroup;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};
use tokio::sync::watch;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Ten minutes.
const SAMPLES_MAX: usize = 300;
/// The shortest time between two notifications of a change.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(100);

/// The sampler's results.
#[derive(Default)]
pub(super) struct Samples {
    /// The zxid of the local tree.
    pub zxid: watch::Sender<Zxid>,
    /// The oldest comes first.
    pub recent: Mutex<VecDeque<Sample>>,
}

/// The rates and mean latencies of one interval. A latency is `None` if nothing was measured.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Sample {
    time: String,
    /// Log entries of the whole cluster.
    entries_per_second: f64,
    /// Changes that were submitted on this host, and that the cluster has made or refused.
    changes_per_second: f64,
    change_seconds: Option<f64>,
    log_sync_seconds: Option<f64>,
}

/// The cumulative counters at one instant.
struct Reading {
    at: Instant,
    zxid: Zxid,
    /// A host without a session may be replaying old entries, which are not throughput.
    has_session: bool,
    activity: Activity,
}

impl Reading {
    fn take(cluster: &dyn Cluster) -> Reading {
        let has_session = cluster.session().is_some();
        let zxid = cluster.tree().zxid();
        Reading { at: Instant::now(), zxid, has_session, activity: cluster.activity() }
    }

    fn since(&self, earlier: &Reading) -> Sample {
        let (new, old) = (&self.activity, &earlier.activity);
        let rate = |count: u64| count as f64 / (self.at - earlier.at).as_secs_f64();
        let mean = |sum: Duration, count| (count > 0).then(|| sum.as_secs_f64() / count as f64);
        let entries = if earlier.has_session { self.zxid.saturating_sub(earlier.zxid) } else { 0 };
        let changes = new.decided.saturating_sub(old.decided);
        let syncs = new.log_syncs.saturating_sub(old.log_syncs);
        Sample {
            time: format!("{:.3}", jiff::Timestamp::now()),
            entries_per_second: rate(entries),
            changes_per_second: rate(changes),
            change_seconds: mean(new.decision_time.saturating_sub(old.decision_time), changes),
            log_sync_seconds: mean(new.log_sync_time.saturating_sub(old.log_sync_time), syncs),
        }
    }
}

/// The running thread. It stops on drop.
pub(super) struct Sampler {
    _threads: ThreadGroup,
}

impl Sampler {
    pub fn start(
        cluster: Arc<dyn Cluster>,
        samples: Arc<Samples>,
        tree: Arc<SharedTree>,
    ) -> Result<Sampler, Error> {
        let threads = ThreadGroup::default();
        let stopped = threads.shutdown().receiver().clone();
        threads.spawn("http-sampler", move || run(&*cluster, &samples, &tree, &stopped))?;
        Ok(Sampler { _threads: threads })
    }
}

struct ChannelWaker(Sender<()>);

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.try_send(());
    }
}

fn run(cluster: &dyn Cluster, samples: &Samples, tree: &SharedTree, stopped: &Receiver<()>) {
    let (wake, changed) = bounded(1);
    let waker = Waker::from(Arc::new(ChannelWaker(wake)));
    let mut previous = Reading::take(cluster);
    loop {
        let zxid = {
            let live = cluster.tree();
            cluster.wake_on_change(&waker);
            live.zxid()
        };
        samples.zxid.send_replace(zxid);
        tree.expire();
        if previous.at.elapsed() >= SAMPLE_INTERVAL {
            let reading = Reading::take(cluster);
            let mut recent = samples.recent.lock();
            if recent.len() == SAMPLES_MAX {
                recent.pop_front();
            }
            recent.push_back(reading.since(&previous));
            previous = reading;
        }
        if stopped.recv_timeout(NOTIFY_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        select! {
            recv(stopped) -> _ => return,
            recv(changed) -> _ => {}
            default(SAMPLE_INTERVAL.saturating_sub(previous.at.elapsed())) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_rates_and_means_of_its_interval() {
        let start = Instant::now();
        let reading = |seconds, zxid, changes, millis| Reading {
            at: start + Duration::from_secs(seconds),
            zxid,
            has_session: true,
            activity: Activity {
                decided: changes,
                decision_time: Duration::from_millis(millis),
                ..Activity::default()
            },
        };
        let (earlier, later) = (reading(0, 100, 10, 9000), reading(2, 300, 14, 10_000));
        let sample = later.since(&earlier);
        assert_eq!((sample.entries_per_second, sample.changes_per_second), (100.0, 2.0));
        assert_eq!((sample.change_seconds, sample.log_sync_seconds), (Some(0.25), None));
        let replaying = Reading { has_session: false, ..earlier };
        assert_eq!(later.since(&replaying).entries_per_second, 0.0);
    }
}
