//! The listener's part of its host's metrics page.

use super::socket::Hub;
use crate::cluster::Cluster;
use crate::cluster::metrics::MetricSource;
use crate::util::prometheus::Page;
use crate::zookeeper::monitoring::Statistics;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The interval between updates. Counting the watches visits every connection that has one.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// A recent copy of the gateway's totals, so that a scrape and the clients never wait for each
/// other.
pub(super) struct Metrics {
    totals: Mutex<Statistics>,
    connections_max: usize,
}

impl Metrics {
    pub fn register(cluster: &dyn Cluster, connections_max: usize) -> Arc<Metrics> {
        let metrics = Arc::new(Metrics { totals: Mutex::default(), connections_max });
        cluster.add_metrics(Arc::<Metrics>::downgrade(&metrics));
        metrics
    }

    /// Keeps the copy current until the runtime is dropped.
    pub async fn update(self: Arc<Self>, hub: Arc<Mutex<Hub>>) {
        loop {
            let totals = hub.lock().gateway.totals();
            *self.totals.lock() = totals;
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    }
}

impl MetricSource for Metrics {
    fn render(&self) -> String {
        let Statistics { is_serving, connection_count, watch_count, outstanding, .. } =
            *self.totals.lock();
        let mut page = Page::new("keepfs_zookeeper");
        page.gauge("is_serving", "1 while clients can open sessions.", u8::from(is_serving));
        page.gauge("connections", "Client connections to this host.", connection_count);
        page.gauge("connections_max", "Limit on client connections.", self.connections_max);
        page.gauge("watches", "Watches of this host's clients.", watch_count);
        page.gauge("outstanding_requests", "Requests that await a reply.", outstanding);
        page.finish()
    }
}
