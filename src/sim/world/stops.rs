//! The ways in which a replica's process ends: by a kill, by a power cut, or in order.
//!
//! An orderly stop takes the steps of `node/driver/shutdown.rs`.

use super::{Event, World};
use crate::replica::{ClientId, Input, Moment, PeerMessage};
use crate::session::signals::Position;
use crate::sim::process::{Phase, Stop};
use crate::sim::{MILLISECOND, SECOND};

/// The id of the request that closes the session.
pub(super) const CLOSE_REQUEST: u64 = 1 << 61;
const POLL_INTERVAL: u64 = 2 * MILLISECOND;
const SESSION_CLOSE_TIMEOUT: u64 = SECOND;

impl World {
    /// Kills a process. What it has written stays readable, and its mount's cache stays in use.
    pub fn kill(&mut self, host: usize) {
        let keeps_session = self.rng.chance(500);
        self.unmount(host, keeps_session);
        self.hosts[host].kill(&mut self.rng);

        let unsynced = if self.hosts[host].disk.has_unsynced() { ", unsynced" } else { "" };
        self.trace.record(self.now, format_args!("h{host} is killed{unsynced}"));
        self.counts.crashes += 1;
        self.report_exit(host);
    }

    /// Cuts the power of a host, whether or not its process runs.
    pub fn cut_power(&mut self, host: usize) {
        let unsynced = if self.hosts[host].disk.has_unsynced() { ", unsynced" } else { "" };
        self.trace.record(self.now, format_args!("h{host} loses its power{unsynced}"));
        self.counts.crashes += 1;

        self.hosts[host].cut_power(&mut self.rng);
        self.checker.locks.release_host(host);
        self.workload.crashed(host);
        self.report_exit(host);
    }

    /// Starts a host again, at once or after up to `longest` nanoseconds.
    pub fn restart_within(&mut self, host: usize, longest: u64) {
        let longest = self.rng.one_of([50 * MILLISECOND, longest.min(SECOND / 2), longest]);
        let away = self.rng.between(MILLISECOND, longest);
        self.schedule(away, Event::Start { host });
    }

    /// Detaches the clients from the process. If it keeps its session, they keep their locks.
    fn unmount(&mut self, host: usize, keeps_session: bool) {
        let running = self.hosts[host].running.as_mut();
        let Some(running) = running.filter(|running| running.is_mounted) else { return };
        running.is_mounted = false;

        let kept = running.replica.set_session_kept(ClientId::OWN, keeps_session);
        self.hosts[host].kept = kept;
        if kept.is_some() {
            self.workload.suspend(host);
        } else {
            self.checker.locks.release_host(host);
            self.workload.crashed(host);
        }
    }

    pub fn begin_stop(&mut self, host: usize) {
        let is_stoppable = self.hosts[host].running.as_ref().is_some_and(|it| it.stop.is_none());
        if !is_stoppable || self.is_paused(host) {
            return;
        }

        self.trace.record(self.now, format_args!("h{host} begins to stop"));
        self.resign(host, Phase::HandingOver);
        self.schedule(POLL_INTERVAL, Event::Stopping { host, boot: self.hosts[host].boot });
    }

    pub(super) fn advance_stop(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now);
        let running = self.hosts[host].running.as_ref().expect("the replica runs");
        let stop = running.stop.expect("the replica stops");
        let is_over = self.now >= stop.deadline;
        let has_resigned = (is_over || !running.replica.is_resigning())
            && !running.replica.has_observer_leases(now);

        self.schedule(POLL_INTERVAL, Event::Stopping { host, boot: self.hosts[host].boot });
        match stop.phase {
            Phase::HandingOver if has_resigned => self.close_session(host),
            Phase::ClosingSession if is_over => self.resign(host, Phase::Resigning),
            Phase::Resigning if has_resigned => self.outlast_leases(host, now),
            Phase::OutlastingLeases if is_over => self.exit(host, now),
            _ => {}
        }
    }

    pub(super) fn on_session_closed(&mut self, host: usize) {
        let stop = self.hosts[host].running.as_mut().and_then(|running| running.stop.as_mut());
        if let Some(Stop { phase: Phase::ClosingSession, deadline }) = stop {
            *deadline = self.now;
        }
    }

    fn enter(&mut self, host: usize, phase: Phase, longest: u64) {
        if let Some(running) = &mut self.hosts[host].running {
            running.stop = Some(Stop { phase, deadline: self.now + longest });
        }
    }

    fn resign(&mut self, host: usize, phase: Phase) {
        self.enter(host, phase, self.hosts[host].timing.election_timeout);
        self.step(host, Input::Resign);
    }

    fn close_session(&mut self, host: usize) {
        let keeps_session = self.rng.chance(500);
        self.unmount(host, keeps_session);
        self.enter(host, Phase::ClosingSession, SESSION_CLOSE_TIMEOUT);

        // A mount that fails to drop its cache leaves its lease to run out.
        if self.rng.chance(800) {
            let running = self.hosts[host].running.as_mut().expect("the replica runs");
            running.mount.end();
            let zxid = Position::Nowhere.encode();
            self.step(host, Input::Visible { client: ClientId::OWN, zxid });
        }
        self.step(host, Input::EndSession { client: ClientId::OWN, id: CLOSE_REQUEST });
    }

    /// The driver sleeps meanwhile, which is a pause.
    fn outlast_leases(&mut self, host: usize, now: Moment) {
        let running = self.hosts[host].running.as_ref().expect("the replica runs");
        let ends_at = now.monotonic + running.replica.read_leases_left(now);
        let left = self.hosts[host].clock.time_of(ends_at).saturating_sub(self.now);

        self.enter(host, Phase::OutlastingLeases, left);
        self.hosts[host].is_asleep = true;
    }

    fn exit(&mut self, host: usize, now: Moment) {
        let running = self.hosts[host].running.as_ref().expect("the replica runs");
        let peers = running.tree.members().iter().filter(|it| it.id != self.hosts[host].id);
        let nowhere = PeerMessage::Visible { zxid: Position::Nowhere.encode() };

        let mut messages = Vec::from_iter(running.replica.return_read_leases(now));
        messages.extend(peers.map(|peer| (peer.id, nowhere.clone())));
        for (to, message) in messages {
            self.send(host, to, message);
        }

        self.trace.record(self.now, format_args!("h{host} has stopped"));
        self.hosts[host].kill(&mut self.rng);
        self.hosts[host].has_crashed = false;
        self.report_exit(host);
        self.restart_within(host, 2 * SECOND);
    }
}
