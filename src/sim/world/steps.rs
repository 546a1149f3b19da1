//! Asserts the steps of the safety argument, on what a replica receives, sends and answers.
//!
//! A step that fails needs further bad luck before a client notices, so these find far more than
//! the checks of the clients' results.

use super::{Packet, World};
use crate::replica::{Answer, ClientId, PeerMessage};
use crate::sim::check::mutual_exclusion::Lease;
use crate::sim::check::rounds::RoundRequest;
use crate::sim::process::BarrierStart;
use crate::tree::{Command, ReplicaId};
use raft::eraftpb::{Entry, Message, MessageType};

impl World {
    /// Notes a message that `packet.to` is about to handle. `raft` is its decoded form, if any.
    pub(super) fn note_arrival(&mut self, packet: &Packet, raft: Option<&Message>) {
        let from = self.hosts[packet.from].id;
        let Some(running) = &mut self.hosts[packet.to].running else { return };

        match (&packet.message, raft) {
            (PeerMessage::KeepAlive { sessions, sent }, _) => {
                let request = RoundRequest::KeepAlive { from, sent: *sent };
                running.rounds.record_request(request, self.now);
                sessions.iter().for_each(|session| self.expiry.record_sign(*session, self.now));
            }
            (PeerMessage::Forward(proposals), _) => {
                for proposal in proposals {
                    if let Command::MoveSession { session, .. } = proposal.command {
                        self.expiry.record_sign(session, self.now);
                    }
                }
            }
            (PeerMessage::Visible { .. }, _) => {
                running.reports_sent_at.insert(packet.from, packet.sent_at);
            }
            (_, Some(raft)) if raft.get_msg_type() == MessageType::MsgReadIndex => {
                running.rounds.record_request(read_index(raft), self.now);
            }
            (_, Some(raft)) if raft.get_msg_type() == MessageType::MsgHeartbeatResponse => {
                if running.replica.leads() && running.replica.status().term == raft.term {
                    running.rounds.record_answer(from, packet.sent_at);
                }
                self.count_answers(packet.to);
            }
            _ => {}
        }
    }

    /// Updates the time since which a majority has confirmed a leader.
    pub(super) fn count_answers(&mut self, host: usize) {
        let id = self.hosts[host].id;
        let running = self.hosts[host].running.as_mut();
        let Some(running) = running.filter(|running| running.replica.leads()) else { return };

        running.rounds.count(id, running.tree.members(), self.now);
        self.confirmed_at = self.confirmed_at.max(running.rounds.confirmed_at);
    }

    /// Checks what a message promises, as it leaves `host`.
    pub(super) fn check_departure(&mut self, host: usize, to: ReplicaId, message: &PeerMessage) {
        let Some(running) = &self.hosts[host].running else { return };
        let disk = &self.hosts[host].disk;
        let raft = super::drive::decode(message);

        let broken = match (message, &raft) {
            (PeerMessage::KeepAliveAck { sent, .. }, _) => {
                let request = RoundRequest::KeepAlive { from: to, sent: *sent };
                (!running.rounds.has_confirmed(&request))
                    .then_some("acknowledges a keep-alive by answers from before its arrival")
            }
            (_, Some(raft)) if !raft.reject => match raft.get_msg_type() {
                MessageType::MsgReadIndexResp
                    if !running.rounds.has_confirmed(&read_index(raft)) =>
                {
                    Some("confirms a round by answers from before its arrival")
                }
                MessageType::MsgAppendResponse if !disk.backs_ack(raft.term, raft.index) => {
                    Some("acknowledges an entry that is not on its disk")
                }
                MessageType::MsgRequestVoteResponse if !disk.backs_vote(raft.term, raft.to) => {
                    Some("casts a vote that is not on its disk")
                }
                _ => None,
            },
            _ => None,
        };

        if let Some(broken) = broken {
            self.checker.violation(self.now, format!("h{host} {broken}"));
        }
    }

    /// Checks that an entry is on a majority of disks when the first host applies it, and so before
    /// any reply. A disk that has since been lost or rolled back counts with what it had.
    pub(super) fn check_durability(&mut self, host: usize, committed: &[Entry]) {
        let known = self.checker.last_committed();

        for entry in committed.iter().filter(|entry| entry.index > known) {
            let stores = |id| self.hosts.iter().any(|it| it.id == id && it.has_stored(entry));
            if !self.voters.commit(entry, stores) {
                let message =
                    format!("h{host} commits {} without a majority of disks", entry.index);
                self.checker.violation(self.now, message);
            }
        }
    }

    pub(super) fn note_barrier(&mut self, host: usize, id: u64) {
        let start = BarrierStart { at: self.now, committed: self.checker.last_committed() };
        if let Some(running) = &mut self.hosts[host].running {
            running.barriers.insert(id, start);
        }
    }

    /// Checks the answer to request `id`, if that is a barrier.
    pub(super) fn check_barrier(&mut self, host: usize, id: u64, answer: &Answer) {
        let Some(running) = &mut self.hosts[host].running else { return };
        let Some(start) = running.barriers.remove(&id).filter(|_| answer.is_ok()) else { return };

        if self.confirmed_at < start.at {
            let message = format!("h{host} confirms a round by answers from before its barrier");
            self.checker.violation(self.now, message);
        }
        if running.tree.zxid() < start.committed {
            let message = format!("h{host} passes a barrier without entry {}", start.committed);
            self.checker.violation(self.now, message);
        }
    }

    /// Tells the checker for how long the host's clients rely on their locks.
    pub(super) fn note_session_lease(&mut self, host: usize) {
        let running = self.hosts[host].running.as_ref();
        let Some(running) = running.filter(|running| running.is_mounted) else { return };
        let Some(session) = running.replica.session(ClientId::OWN) else { return };

        let until = self.hosts[host].clock.time_of(running.replica.session_deadline(ClientId::OWN));
        self.checker.renew_lease(self.now, host, Lease { session, until });
    }
}

fn read_index(message: &Message) -> RoundRequest {
    RoundRequest::ReadIndex { context: message.entries[0].data.to_vec() }
}
