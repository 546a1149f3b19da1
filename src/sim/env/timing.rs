//! The timeouts in a host's settings. They are drawn from the seed, so hosts differ in them.

use crate::sim::rng::Rng;
use crate::sim::{MILLISECOND, SECOND};

/// The longest `session_timeout` of any host.
pub(crate) const SESSION_TIMEOUT_MAX: u64 = 5 * SECOND;

/// All values are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub heartbeat: u64,
    pub election_timeout: u64,
    pub session_timeout: u64,
    pub op_timeout: u64,
    pub visibility_timeout: u64,
}

impl Timing {
    /// The defaults of the settings.
    #[cfg(feature = "testing")]
    pub const DEFAULT: Timing = Timing {
        heartbeat: 100 * MILLISECOND,
        election_timeout: 500 * MILLISECOND,
        session_timeout: 10 * SECOND,
        op_timeout: 10 * SECOND,
        visibility_timeout: 200 * MILLISECOND,
    };

    /// Returns values that the settings accept. Any two hosts can work together, because every
    /// election timeout is at least four times every heartbeat.
    pub fn draw(rng: &mut Rng) -> Timing {
        let election_timeout = rng.one_of([400, 500, 800]) * MILLISECOND;

        Timing {
            heartbeat: rng.one_of([25, 50, 100]) * MILLISECOND,
            election_timeout,
            session_timeout: rng.one_of([4 * election_timeout, 4 * SECOND, SESSION_TIMEOUT_MAX]),
            op_timeout: rng.one_of([3, 4]) * SECOND,
            visibility_timeout: rng.one_of([10, 50, 200, 600]) * MILLISECOND,
        }
    }
}
