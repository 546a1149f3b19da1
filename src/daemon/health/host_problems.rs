//! Carries the problems that only one host can see to a replica, whose report has them for the one
//! that notifies the operator. A host without such problems sends nothing.

use crate::cluster::notifications::Facts;
use crate::cluster::{Cluster, Status};
use crate::daemon::notify::notices;
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, Dial, Endpoint, Json};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SERVICE: Endpoint<Json<Vec<Facts>>, ()> =
    Endpoint::new("host-problems", Duration::from_secs(2));
/// How often a host looks for its problems, and passes them on.
const INTERVAL: Duration = Duration::from_secs(10);
const LIFETIME: Duration = Duration::from_secs(25);
/// The most observers whose problems one replica carries. The others wait for a place.
const HOSTS_MAX: usize = 32;

/// The problems that observers have left with this replica, and when.
#[derive(Default)]
pub(super) struct HostProblems(Mutex<BTreeMap<String, (Instant, Vec<Facts>)>>);

impl HostProblems {
    fn set(&self, host: String, problems: Vec<Facts>) {
        let mut hosts = self.0.lock();
        hosts.remove(&host);

        if hosts.len() < HOSTS_MAX && !problems.is_empty() {
            hosts.insert(host, (Instant::now(), problems));
        }
    }

    pub fn all(&self) -> Vec<Facts> {
        let mut hosts = self.0.lock();
        hosts.retain(|_, (at, _)| at.elapsed() < LIFETIME);
        hosts.values().flat_map(|(_, problems)| problems.clone()).collect()
    }

    /// Takes the problems of the observers that call this replica.
    pub fn accept(self: Arc<Self>, bulk: &Bulk) {
        let serve = move |mut call: Call| {
            let Json(problems) = SERVICE.accept(&mut call)?;
            let host = call.subject()?.name;

            let problems = notices::relayed(&host, problems);
            self.set(host, problems);
            call.send(&())
        };
        bulk.offer_to_all(SERVICE.name, Arc::new(serve));
    }
}

/// Looks for this host's problems from time to time.
#[derive(Default)]
pub(super) struct Lookout {
    looked_at: Option<Instant>,
    pub problems: Vec<Facts>,
}

impl Lookout {
    /// Returns whether it has looked again.
    pub fn poll(&mut self, cluster: &dyn Cluster) -> bool {
        if self.looked_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return false;
        }
        self.looked_at = Some(Instant::now());

        self.problems = notices::of_this_host(&Status::examine(cluster));
        true
    }

    /// Passes an observer's problems on. A replica of the last release refuses the call.
    pub fn tell(&mut self, cluster: &dyn Cluster, dial: &Dial) {
        let had_problems = !self.problems.is_empty();

        if self.poll(cluster)
            && (had_problems || !self.problems.is_empty())
            && cluster.has_quorum()
            && let Err(error) = SERVICE.call(&**dial, &Json(self.problems.clone()))
        {
            log::debug!("cannot pass on this host's problems: {error}");
        }
    }
}
