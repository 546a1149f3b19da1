//! The requests that the driver sends to the replica.

use super::Driver;
use crate::peers::rpc::observer::Request;
use crate::session::READ_LEASE;
use crate::session::signals::BarrierId;
use crate::tree::{BASE_LEVEL, Proposal, SessionId, Zxid};
use std::sync::atomic::Ordering;

/// Maximum bytes of proposals in one frame. A larger proposal is sent alone.
const FRAME_BYTES: usize = 1 << 20;

impl Driver {
    /// Sends the first request of a connection.
    pub(super) fn send_follow(&mut self) {
        let (after, relaxed) = (self.published, self.shared.config.guest.is_relaxed());
        // Name the session even while it is moving: its earlier changes are, or will become,
        // visible on this replica's mounts.
        let session = self.client.sessions().last();
        self.request(&Request::Follow { after, session, relaxed });
    }

    /// Sends all requests that are due.
    pub(super) fn send_requests(&mut self) {
        self.report_visible();
        if self.upstream.is_none() || self.shared.has_failed() {
            return;
        }
        self.probe();
        self.send_barriers();
        // Moving the session would renew it too.
        if self.cluster_status.leader.is_some() && !self.stall.is_stalled() {
            self.propose();
            self.keep_alive();
            self.keep_moving_session_alive();
        }
    }

    /// Sends one request, or drops it if there is no connection.
    pub(super) fn request(&mut self, request: &Request) {
        let Some(upstream) = &self.upstream else { return };
        if let Err(error) = upstream.request(request) {
            log::debug!("cannot send a request to the replica: {error}");
            // The link thread sees the close and looks for another replica.
            upstream.close();
        }
    }

    /// Reports the visible index, if it has advanced and writers are waiting for it.
    fn report_visible(&mut self) {
        let invalidated: Zxid = self.shared.poll_visible().min(self.published);
        let zxid = self.unanswered_names.limit(invalidated);
        let is_strict = !self.shared.config.guest.is_relaxed();
        if is_strict
            && zxid > self.reported_visible
            && self.awaited > self.reported_visible
            && self.upstream.is_some()
        {
            self.reported_visible = zxid;
            self.request(&Request::Visible { zxid });
        }
    }

    /// Sends the unanswered barriers that were not sent on this connection yet.
    fn send_barriers(&mut self) {
        let Some(connection) = self.upstream.as_ref().map(|line| line.number()) else { return };
        let stays = self.shared.leaving.load(Ordering::Relaxed) != connection;
        let barriers = self.barriers.iter_mut();
        let unsent = barriers
            .filter(|(_, barrier)| barrier.up_to.is_none() && barrier.connection != connection);
        let ids: Vec<u64> = unsent
            .map(|(id, barrier)| {
                barrier.connection = connection;
                let asks_for_lease = barrier.is_lease && self.now < barrier.since + READ_LEASE;
                BarrierId { request: *id, has_lease: asks_for_lease && stays }.encode()
            })
            .collect();
        ids.into_iter().for_each(|id| self.request(&Request::Barrier { id }));
    }

    fn propose(&mut self) {
        let now = self.now;
        let mut frames: Vec<(usize, Vec<Proposal>)> = Vec::new();
        let mut add = |proposal: &Proposal| {
            let size = proposal.weight();
            match frames.last_mut() {
                Some((bytes, frame)) if *bytes + size <= FRAME_BYTES => {
                    *bytes += size;
                    frame.push(proposal.clone());
                }
                _ => frames.push((size, vec![proposal.clone()])),
            }
        };
        self.session_command(now).iter().for_each(&mut add);
        // In another history, an inode's number can name another file.
        if !self.history.is_pending() {
            self.client.hand_over(self.cluster_status.term, now, false, &mut add);
        }
        for (_, frame) in frames {
            self.request(&Request::Propose(frame));
        }
    }

    /// Returns the proposal that opens the session or moves it to this replica, if one is due.
    fn session_command(&mut self, now: u64) -> Option<Proposal> {
        let replica = self.upstream.as_ref()?.replica();
        // The mount needs the commands of the base level, so no session opens or moves below it.
        if self.shared.tree.read().level() < BASE_LEVEL {
            return None;
        }

        if self.client.is_resuming() {
            self.client.find_kept(&self.shared.tree.read(), now);
        }

        let command = self.client.session_command(replica, self.published, now)?;
        Some(Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command })
    }

    /// The leader ignores these keep-alives until it has applied the move, so they are frequent.
    fn keep_moving_session_alive(&mut self) {
        let Some(session) = self.client.moving() else { return };

        if self.now >= self.moving_keep_alive_at {
            self.moving_keep_alive_at = self.now + self.health.interval() / 2;
            self.request(&Request::KeepAlive { session, sent: self.now });
        }
    }

    fn keep_alive(&mut self) {
        let now = self.now;
        if self.client.is_keep_alive_due(now)
            && let Some(session) = self.client.joins_keep_alive(now)
        {
            self.request(&Request::KeepAlive { session, sent: now });

            // A projection does not show all orphans that wait for this host.
            if self.shared.tree.read().is_projection() {
                self.report_watermark(session);
            }
        }
    }
}
