//! Slows the disks of running servers down for one turn.

use super::measure::Samples;
use super::support::probe::Field;
use super::system::{SERVERS, System};
use std::io;
use std::time::Duration;

const ALL_DELAY: Duration = Duration::from_millis(2);
const ONE_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
pub enum SlowDisks {
    /// Every server's, as with volumes on a network.
    All,
    /// That of the follower on which no client writes.
    One,
}

impl SlowDisks {
    /// Runs `turn` while syncs are delayed. Fails if the delay has reached no sync.
    pub fn during(
        self,
        system: &dyn System,
        turn: impl FnOnce() -> io::Result<Samples>,
    ) -> io::Result<Samples> {
        let probe = system.probe().expect("the system supports the workload");
        let pids = match self {
            SlowDisks::All => system.pids(),
            SlowDisks::One => vec![system.pids()[(system.follower() + 1) % SERVERS]],
        };
        let set_delay = |delay| pids.iter().for_each(|pid| probe.delay_syncs(*pid, delay));
        let before = probe.sum(&pids, Field::Syncs);

        set_delay(self.delay());
        let samples = turn()?;
        set_delay(Duration::ZERO);
        // The last delayed sync must not reach into the next turn.
        std::thread::sleep(self.delay());

        if probe.sum(&pids, Field::Syncs) == before {
            return Err(io::Error::other(format!("no sync of {} was delayed", system.name())));
        }
        Ok(samples)
    }

    fn delay(self) -> Duration {
        match self {
            SlowDisks::All => ALL_DELAY,
            SlowDisks::One => ONE_DELAY,
        }
    }
}
