//! Carries each replica's report to its peers, over a call that stays open.

use super::findings::{Findings, REPORT_LIFETIME, Report};
use super::host_problems::Lookout;
use crate::cluster::health::{BlockedLink, ClonedHost, DiskSpace, ListenerOffer, SharedSettings};
use crate::cluster::{Cluster, MemberStatus};
use crate::daemon::notify::Notifier;
use crate::node::Node;
use crate::peers::identity::Role;
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, Endpoint, Json};
use crate::tree::ReplicaId;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

const SERVICE: Endpoint<Json<Report>, ()> = Endpoint::new("health", Duration::from_secs(1));

/// The sending side.
pub(super) struct Reporter {
    node: Node,
    listener: ListenerOffer,
    settings: SharedSettings,
    notifier: Arc<Notifier>,
    lookout: Lookout,
    calls: BTreeMap<ReplicaId, Call>,
}

impl Reporter {
    pub fn new(
        node: Node,
        listener: ListenerOffer,
        settings: SharedSettings,
        notifier: Arc<Notifier>,
    ) -> Reporter {
        Reporter {
            node,
            listener,
            settings,
            notifier,
            lookout: Lookout::default(),
            calls: BTreeMap::new(),
        }
    }

    /// Adds this replica's report to `findings`, and sends it to the reachable peers.
    pub fn report(&mut self, findings: &Findings) {
        let mut peers = self.node.status().members;
        peers.retain(|member| !member.is_self);
        let applied = self.node.tree().zxid();

        self.lookout.poll(&self.node);

        let report = Report {
            blocked_links: peers.iter().flat_map(|peer| self.blocked_links(peer)).collect(),
            applied: Some(applied),
            clones: peers
                .iter()
                .filter_map(|it| self.clone_of(it))
                .chain(findings.clones())
                .collect(),
            disk: self.disk_space(),
            lost_mount: findings.lost_mount(),
            wrong_key_file: findings.wrong_key_file.lock().clone(),
            key_ids: self.node.bulk().keyring().ids(),
            listener: Some(self.listener.clone()),
            settings: self.settings.clone(),
            notify_route: self.notifier.route(),
            failed_notifications: self.notifier.failing(),
            host_problems: [self.lookout.problems.clone(), findings.host_problems.all()].concat(),
        };
        findings.add_report(self.node.name(), report.clone());
        let report = Json(report);

        let mut open = std::mem::take(&mut self.calls);
        for member in peers.iter().filter(|it| it.reachable) {
            let id = ReplicaId(member.id);
            if !self.node.peers().can_send_to(id) {
                continue;
            }

            let sent = match open.remove(&id) {
                Some(mut call) => call.send(&report).map(|()| call),
                None => SERVICE.open(|service| self.node.bulk().call(id, service), &report),
            };
            // A peer refuses the call while it starts.
            self.calls.extend(sent.map(|call| (id, call)));
        }
    }

    fn blocked_links(&self, peer: &MemberStatus) -> Vec<BlockedLink> {
        let link = |from: &str, to: &str| BlockedLink { from: from.into(), to: to.into() };
        let can_send = self.node.peers().can_send_to(ReplicaId(peer.id));

        let inbound = (!peer.reachable).then(|| link(&peer.name, self.node.name()));
        inbound.into_iter().chain((!can_send).then(|| link(self.node.name(), &peer.name))).collect()
    }

    fn clone_of(&self, peer: &MemberStatus) -> Option<ClonedHost> {
        let machine = self.node.peers().duplicates().get(&ReplicaId(peer.id))?.to_string();
        Some(ClonedHost { machine, original: peer.name.clone(), is_replica: true })
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        let disk = DiskSpace::of(self.node.name().to_owned(), self.node.data())?;
        let spool = disk.filling.then(|| size_of_files(&self.node.data().join("backup/spool")));
        Some(DiskSpace { spool_bytes: spool.filter(|it| *it > 0), ..disk })
    }
}

fn size_of_files(directory: &Path) -> u64 {
    let walk = ignore::WalkBuilder::new(directory).standard_filters(false).build();
    walk.filter_map(|it| it.ok()?.metadata().ok())
        .filter(|it| it.is_file())
        .map(|it| it.len())
        .sum()
}

/// Adds the peers' reports to `findings` for as long as that exists.
pub(super) fn accept(bulk: &Bulk, findings: Weak<Findings>) {
    let serve = move |mut call: Call| {
        let peer = call.subject()?;
        if peer.role != Role::Replica {
            return Err(io::Error::other("only a replica can report its health"));
        }

        call.set_timeout(Some(REPORT_LIFETIME))?;
        while let Ok(Json(report)) = call.receive()
            && let Some(findings) = findings.upgrade()
        {
            findings.add_report(&peer.name, report);
        }
        Ok(())
    };
    bulk.offer(SERVICE.name, Arc::new(serve));
}
