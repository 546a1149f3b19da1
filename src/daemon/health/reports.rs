//! Carries each replica's report to its peers, over a call that stays open.

use super::findings::{Findings, REPORT_LIFETIME, Report};
use crate::cluster::Cluster;
use crate::cluster::health::{DiskSpace, ListenerOffer, SharedSettings};
use crate::node::Node;
use crate::peers::identity::Role;
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::Call;
use crate::tree::ReplicaId;
use crate::util::statvfs::statvfs;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

const SERVICE: &str = "health";
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending side.
pub(super) struct Reporter {
    node: Node,
    listener: ListenerOffer,
    settings: SharedSettings,
    calls: BTreeMap<ReplicaId, Call>,
}

impl Reporter {
    pub fn new(node: Node, listener: ListenerOffer, settings: SharedSettings) -> Reporter {
        Reporter { node, listener, settings, calls: BTreeMap::new() }
    }

    /// Adds this replica's report to `findings`, and sends it to the reachable peers.
    pub fn report(&mut self, findings: &Findings) {
        let report = Report {
            disk: self.disk_space(),
            lost_mount: findings.lost_mount(),
            wrong_key_file: findings.wrong_key_file.lock().clone(),
            listener: Some(self.listener.clone()),
            settings: self.settings.clone(),
        };
        let text = serde_json::to_string(&report).expect("a report is plain data");
        findings.add_report(self.node.name(), report);

        let mut open = std::mem::take(&mut self.calls);
        for member in self.node.status().members.iter().filter(|it| it.reachable && !it.is_self) {
            let id = ReplicaId(member.id);
            // A peer refuses the call while it starts, or if it runs an earlier release.
            if let Ok(mut call) = open.remove(&id).map_or_else(|| self.dial(id), Ok)
                && call.send(&text).is_ok()
            {
                self.calls.insert(id, call);
            }
        }
    }

    fn dial(&self, peer: ReplicaId) -> io::Result<Call> {
        let mut call = self.node.bulk().call(peer, SERVICE)?;
        call.set_timeout(Some(SEND_TIMEOUT))?;
        Ok(call)
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        let stats = statvfs(self.node.data()).ok()?;
        let used = stats.f_blocks.saturating_sub(stats.f_bfree).saturating_mul(stats.f_frsize);
        let free = stats.f_bavail.saturating_mul(stats.f_frsize);
        Some(DiskSpace::new(self.node.name().to_owned(), used, free))
    }
}

/// Adds the peers' reports to `findings` for as long as that exists.
pub(super) fn accept(bulk: &Bulk, findings: Weak<Findings>) {
    let serve = move |mut call: Call| {
        let peer = call.subject()?;
        if peer.role != Role::Replica {
            return Err(io::Error::other("only a replica can report its health"));
        }

        call.set_timeout(Some(REPORT_LIFETIME))?;
        while let Ok(text) = call.receive::<String>()
            && let Some(findings) = findings.upgrade()
        {
            findings.add_report(&peer.name, serde_json::from_str(&text)?);
        }
        Ok(())
    };
    bulk.offer(SERVICE, Arc::new(serve));
}
