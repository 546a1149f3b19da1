//! What replicas do about their mounts, judged, and what they do by themselves.

use super::cluster::{Event, World};
use super::{MICROSECOND, SECOND};

impl World {
    /// Writes were answered on a host: whoever its replica believes to keep up shows them.
    pub fn judge_shown(&mut self, host: usize) {
        let answered = self.checker.take_answered();
        let Some(running) = &self.hosts[host].running else { return };
        let attentive = running.replica.status().attentive;
        for (index, other) in self.hosts.iter().enumerate() {
            let Some(there) = &other.running else { continue };
            // A mount that lags is not waited for, and its last process may still be believed.
            let lags = there.mount.lags();
            if lags || !attentive.contains(&other.id) || self.now < there.mount.began + SECOND {
                continue;
            }
            for write in &answered {
                if !there.mount.is_seen(*write, there.tree.zxid(), self.now) {
                    let what =
                        format!("h{host} answers the write at {}, unseen on h{index}", write.0);
                    self.checker.violated(self.now, what);
                }
            }
        }
    }

    /// Does what a replica does by itself, when it is time.
    pub fn look_later(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now).monotonic;
        let Some(running) = &mut self.hosts[host].running else { return };
        let wakes_at = running.replica.wakes_at();
        if wakes_at != running.wakes_at {
            running.wakes_at = wakes_at;
            let boot = self.hosts[host].boot;
            if let Some(at) = wakes_at {
                let after = at.saturating_sub(now) + MICROSECOND;
                self.at(after, Event::Wake { host, boot });
            }
        }
    }
}
