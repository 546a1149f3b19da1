//! Ticks a replica as the node's driver does: whenever it is awake and a tick is due, and by a
//! timer that rests while the replica is idle.

use super::{Event, World};
use crate::replica::Input;

impl World {
    pub(super) fn on_tick_timer(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now).monotonic;
        let Some(running) = &mut self.hosts[host].running else { return };
        running.ticker.timer.take_if(|at| *at <= now);

        if now >= running.ticker.deadline() {
            self.drain_effects(host);
        } else {
            self.schedule_tick(host);
        }
    }

    pub(super) fn tick_if_due(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now);
        let heartbeat = self.hosts[host].timing.heartbeat;
        let running = self.hosts[host].running.as_mut();
        let Some(running) = running.filter(|it| now.monotonic >= it.ticker.next_tick) else {
            return;
        };

        running.replica.step(now, Input::Tick);
        running.ticker.next_tick = now.monotonic + heartbeat / 2;

        let is_idle = !std::mem::take(&mut running.ticker.is_busy)
            && running.barriers.is_empty()
            && running.stop.is_none()
            && running.replica.status().waiting == 0;
        let rest = if is_idle { running.replica.begin_rest() } else { None };
        running.ticker.rest_ends = now.monotonic + rest.unwrap_or(0);

        if running.ticker.rest_ends > running.ticker.next_tick {
            self.trace.record(self.now, format_args!("h{host} rests"));
        }
    }

    pub(super) fn schedule_tick(&mut self, host: usize) {
        let Some(running) = &mut self.hosts[host].running else { return };
        let deadline = running.ticker.deadline();
        if running.ticker.timer.is_some_and(|at| at <= deadline) {
            return;
        }

        running.ticker.timer = Some(deadline);
        let after = self.hosts[host].clock.time_of(deadline).saturating_sub(self.now);
        self.schedule(after, Event::Tick { host, boot: self.hosts[host].boot });
    }
}
