//! Keeps enough of a command's standard error to name the cause of its failure.

use crate::util::{escape, threads};
use crossbeam_channel::{Receiver, bounded};
use std::io::{self, Read, Write};
use std::process::Child;
use std::time::Duration;

/// How much of each end is kept. `pg_dump` prints its error first and then a query of any length,
/// while a script prints its progress first.
const END_BYTES: usize = 8000;
/// How much of the last line a node's status shows.
const LAST_LINE_BYTES: usize = 2000;
/// The command's own children may keep standard error open indefinitely.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct StderrExcerpt(Receiver<String>);

impl StderrExcerpt {
    /// Drains the child's standard error on a background thread.
    pub fn capture(child: &mut Child) -> StderrExcerpt {
        let (sender, receiver) = bounded(1);

        if let Some(errors) = child.stderr.take()
            && let Err(error) = threads::detach("backup stderr", move || {
                let _ = sender.send(excerpt(errors));
            })
        {
            log::warn!("{error}");
        }
        StderrExcerpt(receiver)
    }

    /// Returns both ends, once the command has ended.
    pub fn text(&self) -> String {
        self.0.recv_timeout(CLOSE_TIMEOUT).unwrap_or_default()
    }

    /// Returns the last line, once the command has ended. Every user may see that, so the others go
    /// only to the log: they can hold the passwords of a script with `set -x`.
    pub fn report(&self, node: &str) -> String {
        let text = self.text();
        let last = text.trim().lines().last().unwrap_or_default();
        let last = &last[last.ceil_char_boundary(last.len().saturating_sub(LAST_LINE_BYTES))..];
        if last == text.trim() {
            return last.to_owned();
        }

        log::error!("backup of {node}: the command has printed: {}", escape::joined(&text));
        format!("{last} (the log of keepfs on its host has the lines before)")
    }
}

fn excerpt(mut errors: impl Read) -> String {
    let mut ends = Ends::default();
    let _ = io::copy(&mut errors, &mut ends);

    let text = match ends.bytes.split_at_checked(END_BYTES).filter(|_| ends.is_cut) {
        Some((head, tail)) => [head, b" [...] ", tail].concat(),
        None => ends.bytes,
    };
    String::from_utf8_lossy(&text).into_owned()
}

/// The first and the last [`END_BYTES`] of what was written.
#[derive(Default)]
struct Ends {
    bytes: Vec<u8>,
    is_cut: bool,
}

impl Write for Ends {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(data);

        if self.bytes.len() > 2 * END_BYTES {
            self.bytes.drain(END_BYTES..self.bytes.len() - END_BYTES);
            self.is_cut = true;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_has_both_ends() {
        let x = |count| "x".repeat(count);

        for (errors, expected) in [
            (String::new(), String::new()),
            ("denied\nquery\n".into(), "denied\nquery\n".into()),
            (x(16_000), x(16_000)),
            (format!("a{}z", x(15_999)), format!("a{0} [...] {0}z", x(7999))),
            (format!("a{}z", x(100_000)), format!("a{0} [...] {0}z", x(7999))),
        ] {
            assert_eq!(excerpt(errors.as_bytes()), expected);
        }
    }
}
