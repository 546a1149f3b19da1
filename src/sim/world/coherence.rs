//! The cache coherence check, and the scheduling of replica timers.

use super::{Event, World};
use crate::sim::{MICROSECOND, SECOND};

impl World {
    /// Checks that the writes just acknowledged on `host` are visible on all peers that it
    /// considers in sync.
    pub fn check_visibility(&mut self, host: usize) {
        let answered = self.checker.take_answered();
        let Some(running) = &self.hosts[host].running else { return };
        let in_sync = running.replica.status().attentive;
        for (index, other) in self.hosts.iter().enumerate() {
            let Some(peer) = &other.running else { continue };
            // A slow mount is not waited for. After a restart, the old process's reports may still
            // count. A host that was paused at the time reads them only when it resumes.
            let (pause, started_at) = (&self.hosts[host].last_pause, peer.mount.started_at);
            let noticed_at = if pause.contains(&started_at) { pause.end } else { started_at };
            let lags = peer.mount.lags();
            if lags || !in_sync.contains(&other.id) || self.now < noticed_at + SECOND {
                continue;
            }
            for write in &answered {
                if !peer.mount.is_visible(*write, peer.tree.zxid(), self.now) {
                    let message = format!(
                        "the write at {} acked on h{host} is not visible on h{index}",
                        write.0
                    );
                    self.checker.violation(self.now, message);
                }
            }
        }
    }

    /// Schedules a wake-up if the replica's timer has changed.
    pub fn schedule_wake(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now).monotonic;
        let Some(running) = &mut self.hosts[host].running else { return };
        let wakes_at = running.replica.wakes_at();
        if wakes_at != running.wakes_at {
            running.wakes_at = wakes_at;
            let boot = self.hosts[host].boot;
            if let Some(at) = wakes_at {
                let after = at.saturating_sub(now) + MICROSECOND;
                self.schedule(after, Event::Wake { host, boot });
            }
        }
    }
}
