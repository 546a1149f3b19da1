//! A rate limiter for log lines that remote hosts can trigger.

use log::warn;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// Maximum lines per [`WINDOW`].
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);

/// The rate limit of one category of log lines.
#[derive(Default)]
pub struct LogLimiter {
    window: Mutex<Option<Window>>,
    /// The lines of [`LogLimiter::warn_once`], and when each has last occurred.
    lasting: Mutex<BTreeMap<String, Instant>>,
}

struct Window {
    start: Instant,
    logged: u32,
    suppressed: u32,
}

impl LogLimiter {
    /// Logs a warning, or counts it as suppressed if the limit is reached.
    pub fn warn(&self, line: impl Display) {
        match self.admit(Instant::now()) {
            Some(0) => warn!("{line}"),
            Some(suppressed) => warn!("{line} ({suppressed} more like it were not logged)"),
            None => {}
        }
    }

    /// Logs a warning, unless it has also occurred within the last [`WINDOW`].
    pub fn warn_once(&self, line: String) {
        let mut lasting = self.lasting.lock();
        lasting.retain(|_, at| at.elapsed() < WINDOW);

        if lasting.remove(&line).is_none() {
            self.warn(&line);
        }
        if lasting.len() < LINES_MAX as usize {
            lasting.insert(line, Instant::now());
        }
    }

    /// Returns the number of lines suppressed since the last logged one, or `None` if this line
    /// must be suppressed too.
    fn admit(&self, now: Instant) -> Option<u32> {
        let mut window = self.window.lock();
        let window = window.get_or_insert(Window { start: now, logged: 0, suppressed: 0 });
        if now.duration_since(window.start) >= WINDOW {
            (window.start, window.logged) = (now, 0);
        }
        if window.logged >= LINES_MAX {
            window.suppressed += 1;
            return None;
        }
        window.logged += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_logs_ten_lines_and_counts_the_rest() {
        let limiter = LogLimiter::default();
        let start = Instant::now();
        let logged = (0..1000).filter(|_| limiter.admit(start) == Some(0)).count();
        assert_eq!(logged, 10);
        assert_eq!(limiter.admit(start + WINDOW), Some(990));
        assert_eq!(limiter.admit(start + WINDOW), Some(0));
    }
}
