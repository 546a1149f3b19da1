//! Dispatches the peer transport's events and requests to the node.

use super::api::tokens;
use super::queues::Job;
use super::shared::Shared;
use super::startup::lost_disk;
use super::{known_peers, observer_link};
use crate::peers::identity::Subject;
use crate::peers::wire::framed::Frames;
use crate::peers::{EnrollError, PeerHandler, Reason, TurnedAway};
use crate::replica::{Input, PeerMessage};
use crate::tree::{Incarnation, Level, Member, ReplicaId, Zxid};
use std::io;
use std::sync::Arc;

impl PeerHandler for Shared {
    fn received(&self, from: ReplicaId, messages: Vec<PeerMessage>) {
        self.queues.send_jobs_bounded([Job::Received { from, messages }]);
    }

    fn unreachable(&self, peer: ReplicaId) {
        let _ = self.queues.inbox.send(Job::Input(Input::Unreachable { peer }));
    }

    fn deserted(&self, peer: ReplicaId) {
        let _ = self.queues.inbox.send(Job::Input(Input::Deserted { peer }));
    }

    fn applied(&self) -> Zxid {
        self.tree.read().zxid()
    }

    fn join(
        &self,
        name: &str,
        address: &str,
        incarnation: Incarnation,
        level: Level,
    ) -> Result<Vec<Member>, String> {
        let (name, address) = (name.to_string(), address.to_string());
        let job = |reply| Job::AddMember { name, address, incarnation, level, reply };
        self.queues.change_members(job)
    }

    fn redeem(&self, token: u64, name: &str, joiner: u64) -> Result<(), EnrollError> {
        tokens::redeem(self, token, name, joiner)
    }

    fn admits_mounts(&self, token: u64) -> bool {
        self.tree.read().admits_mounts(token)
    }

    fn classify_denied_token(&self, token: u64) -> Reason {
        tokens::classify_denied(self, token)
    }

    fn reads_whole_tree(&self, token: u64) -> bool {
        let tree = self.tree.read();
        tree.admits_mounts(token) && tree.token_subtrees(token).is_none()
    }

    fn observe(self: Arc<Self>, mount: &Subject, key: u64, frames: Frames) -> io::Result<()> {
        observer_link::adopt(&self, mount, key, frames)
    }

    fn meet(&self, id: ReplicaId, incarnation: Incarnation, boot_id: u64) -> Result<(), String> {
        known_peers::record_peer(self, id, incarnation, boot_id)
    }

    fn remembered(&self, id: ReplicaId) -> u64 {
        self.services.identity.lock().heard.get(&id).copied().unwrap_or_default()
    }

    fn has_lived_through(&self, boot_id: u64) -> bool {
        self.services.boot_ids.contains(boot_id)
    }

    fn is_copy(&self, reason: &str) {
        self.fail_as_rejected(reason.to_string());
    }

    fn called_by_other_cluster(&self, caller: &str, cluster: u128) {
        lost_disk::handle_call(self, caller, cluster);
    }

    fn turned_away(&self, peer: ReplicaId, rejection: &TurnedAway) {
        known_peers::handle_rejection(self, peer, rejection);
    }
}
