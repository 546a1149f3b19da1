//! The state of the members, as the leader sees it.
//!
//! Only the leader knows each follower's lag, and an observer knows only the replica that it
//! follows. Other hosts therefore ask the leader, in the background and only while they have
//! clients.

use crate::cluster::activity::Activity;
use crate::cluster::disk_stalls::DiskStall;
use crate::cluster::health::Health;
use crate::cluster::{Cluster, MemberStatus, Status};
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, DialReplica, Endpoint, Json};
use crate::tree::ReplicaId;
use crate::util::threads;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SERVICE: Endpoint<(), Json<MemberView>> = Endpoint::new("members", AGE_MAX);
/// The shortest time between two calls to the leader.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long the request that starts a call waits for it.
const FETCH_WAIT: Duration = Duration::from_millis(300);
/// The age at which the leader's view is replaced by the local one.
const AGE_MAX: Duration = Duration::from_secs(5);

/// One host's view of the members.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MemberView {
    pub host: String,
    /// Whether the host has connections to all members, which an observer does not.
    pub is_complete: bool,
    pub members: Vec<MemberStatus>,
    /// By the member's id.
    pub round_trips: BTreeMap<u64, Duration>,
    pub stalled_disks: Vec<DiskStall>,
    pub health: Health,
}

impl MemberView {
    fn local(cluster: &dyn Cluster, status: &Status) -> MemberView {
        let Activity { round_trips, disks, health, .. } = cluster.activity();
        MemberView {
            is_complete: !status.is_of_observer(),
            host: status.name.clone(),
            members: status.members.clone(),
            round_trips: round_trips.into_iter().map(|(id, time)| (id.0, time)).collect(),
            stalled_disks: disks.stalls,
            health,
        }
    }

    /// Asks the leader in `status`. Returns `None` if it does not answer.
    pub fn of_leader(dial: &DialReplica, status: &Status) -> Option<MemberView> {
        let leader = status.members.iter().find(|it| Some(&it.name) == status.leader.as_ref())?;
        MemberView::fetch(dial, ReplicaId(leader.id)).ok()
    }

    /// Adds to `status` what its host cannot know of the members.
    pub fn apply_to(&self, status: &mut Status) {
        if status.is_of_observer() {
            let health = self.health.clone();
            status.health = Health { stalled_disks: self.stalled_disks.clone(), ..health };
            status.members.clone_from(&self.members);
            return;
        }

        // A replica keeps its own view of the links, or it would miss a cut between two followers.
        for member in &mut status.members {
            let seen = self.members.iter().find(|it| it.id == member.id);
            member.behind = member.behind.or(seen.and_then(|it| it.behind));
        }
    }

    fn fetch(dial: &DialReplica, replica: ReplicaId) -> io::Result<MemberView> {
        Ok(SERVICE.call(|service| dial(replica, service), &())?.0)
    }
}

/// Offers a replica's view to the consoles of other hosts.
pub(crate) fn offer(bulk: &Bulk, cluster: Arc<dyn Cluster>) {
    let serve =
        move |mut call: Call| call.send(&Json(MemberView::local(&*cluster, &cluster.status())));
    bulk.offer(SERVICE.name, Arc::new(serve));
}

/// The leader's latest view.
#[derive(Default)]
pub(super) struct MemberViewCache {
    latest: Mutex<Latest>,
    fetched: Condvar,
    /// The ids of the members that this host could reach at the last request.
    reachable: Mutex<Vec<u64>>,
}

#[derive(Default)]
struct Latest {
    /// `None` if the last call failed.
    view: Option<MemberView>,
    /// The end of the last call.
    at: Option<Instant>,
    is_fetching: bool,
}

impl Latest {
    fn age(&self) -> Duration {
        self.at.map_or(Duration::MAX, |at| at.elapsed())
    }
}

impl MemberViewCache {
    /// Returns a recent view of the leader in `status`, or else this host's own.
    pub fn get(
        self: &Arc<Self>,
        cluster: &dyn Cluster,
        dial: &Arc<DialReplica>,
        status: &Status,
    ) -> MemberView {
        self.expire_if_reachability_changed(status);

        let leader = status.members.iter().find(|it| Some(&it.name) == status.leader.as_ref());
        let remote = leader.filter(|leader| status.quorum && !leader.is_self);
        let view = remote.and_then(|leader| self.of_leader(dial, leader));
        let local = MemberView::local(cluster, status);
        match view {
            // A replica hears of these itself.
            Some(view) if local.is_complete => {
                MemberView { stalled_disks: local.stalled_disks, health: local.health, ..view }
            }
            Some(view) => view,
            None => local,
        }
    }

    /// Keeps the cached view from showing a member as up after this host has seen it go.
    fn expire_if_reachability_changed(&self, status: &Status) {
        let current =
            Vec::from_iter(status.members.iter().filter(|it| it.reachable).map(|it| it.id));
        let mut previous = self.reachable.lock();
        if *previous != current {
            *previous = current;
            self.latest.lock().at = None;
        }
    }

    fn of_leader(
        self: &Arc<Self>,
        dial: &Arc<DialReplica>,
        leader: &MemberStatus,
    ) -> Option<MemberView> {
        let mut latest = self.latest.lock();
        if !latest.is_fetching && latest.age() >= FETCH_INTERVAL {
            let (cache, dial, id) = (self.clone(), dial.clone(), ReplicaId(leader.id));
            let fetch = move || {
                let view = MemberView::fetch(&*dial, id).ok();
                *cache.latest.lock() =
                    Latest { view, at: Some(Instant::now()), is_fetching: false };
                cache.fetched.notify_all();
            };
            latest.is_fetching = threads::spawn_child("http-members", fetch).is_ok();
            self.fetched.wait_for(&mut latest, FETCH_WAIT);
        }
        latest.view.clone().filter(|view| view.host == leader.name && latest.age() < AGE_MAX)
    }
}
