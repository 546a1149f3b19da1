//! Gives the changes of one command their common [`Origin`].

use crate::tree::Zxid;
use crate::tree::history::{CommandId, Extent, Origin};
use crate::util::random;
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest pause within an [`Extent::Burst`].
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A running command. Its clones belong to the same command.
#[derive(Clone)]
pub(crate) struct Issuer {
    pub program: Arc<str>,
    number: u32,
    extent: Extent,
    /// `None` until the first change.
    burst: Arc<Mutex<Option<Burst>>>,
}

#[derive(Clone, Copy)]
struct Burst {
    since: Zxid,
    last_change: Instant,
}

/// An [`Issuer`] as a daemon hands it to its successor.
#[derive(Clone, Encode, Decode)]
pub(crate) struct SavedIssuer {
    program: String,
    pub number: u32,
    extent: Extent,
    since: Option<Zxid>,
}

impl Issuer {
    pub fn new(program: impl Into<Arc<str>>, extent: Extent) -> Issuer {
        // Without random bytes, `since` alone still tells successive commands apart.
        let number = random::bytes().map_or(0, u32::from_le_bytes);
        Issuer { program: program.into(), number, extent, burst: Arc::default() }
    }

    pub fn save(&self) -> SavedIssuer {
        let goes_on =
            |it: &Burst| self.extent == Extent::Whole || it.last_change.elapsed() <= PAUSE_MAX;
        let since = self.burst.lock().filter(goes_on).map(|it| it.since);
        SavedIssuer {
            program: self.program.to_string(),
            number: self.number,
            extent: self.extent,
            since,
        }
    }

    /// The restart does not count as a pause.
    pub fn restore(SavedIssuer { program, number, extent, since }: SavedIssuer) -> Issuer {
        let burst = since.map(|since| Burst { since, last_change: Instant::now() });
        Issuer { program: program.into(), number, extent, burst: Arc::new(Mutex::new(burst)) }
    }

    /// Returns the same command under another name.
    pub fn renamed(&self, program: Arc<str>) -> Issuer {
        Issuer { program, ..self.clone() }
    }

    /// Returns the origin of a change that is about to be proposed. `applied` is the zxid of the
    /// local tree.
    pub fn origin(&self, uid: u32, applied: Zxid) -> Origin {
        let since = self.since(applied, Instant::now());
        let id = CommandId { since, number: self.number };
        Origin { uid, login: None, program: Arc::clone(&self.program), id, extent: self.extent }
    }

    fn since(&self, applied: Zxid, now: Instant) -> Zxid {
        let mut burst = self.burst.lock();
        let goes_on =
            |it: &Burst| self.extent == Extent::Whole || now - it.last_change <= PAUSE_MAX;
        let since = burst.filter(goes_on).map_or(applied, |it| it.since);

        *burst = Some(Burst { since, last_change: now });
        since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_burst_ends_with_a_pause() {
        let start = Instant::now();
        for (extent, expected) in [(Extent::Whole, [0, 0, 0, 0]), (Extent::Burst, [0, 0, 0, 29])] {
            let issuer = Issuer::new("program", extent);
            let since = |second| issuer.since(second, start + Duration::from_secs(second));
            assert_eq!([0, 9, 18, 29].map(since), expected);
        }
    }
}
