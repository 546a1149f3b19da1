//! Byte ranges, lock owners and lock requests.

use crate::tree::{Lock, LockMode, LockOwner, SessionId, Stamp, TicketInfo, Zxid};
use bincode::{Decode, Encode};
use std::sync::Arc;

/// The bytes `start..=end` of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Span {
    pub start: u64,
    pub end: u64,
}

impl Span {
    /// The span that covers every offset.
    pub const WHOLE: Span = Span { start: 0, end: u64::MAX };

    /// Returns whether the spans have a byte in common.
    pub fn overlaps(self, other: Span) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    pub fn is_within(self, other: Span) -> bool {
        other.start <= self.start && self.end <= other.end
    }

    /// Returns whether the spans overlap or are adjacent.
    pub fn touches(self, other: Span) -> bool {
        self.start <= other.end.saturating_add(1) && other.start <= self.end.saturating_add(1)
    }

    /// Returns whether the span covers a whole file, as `flock` and a whole-file `fcntl` lock do.
    pub fn is_whole(self) -> bool {
        self.start == 0 && self.end >= i64::MAX as u64
    }

    /// Returns the zero, one or two parts of `self` that lie outside `cut`.
    pub fn without(self, cut: Span) -> impl Iterator<Item = Span> {
        let before = (self.start < cut.start)
            .then(|| Span { start: self.start, end: self.end.min(cut.start.saturating_sub(1)) });
        let after = (self.end > cut.end)
            .then(|| Span { start: self.start.max(cut.end.saturating_add(1)), end: self.end });
        before.into_iter().chain(after)
    }
}

/// The owner of a byte-range lock. Ranges of the same owner never conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Owner {
    pub session: SessionId,
    pub owner: LockOwner,
}

/// A request for a byte range, queued or granted.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Request {
    pub by: Owner,
    pub span: Span,
    pub mode: LockMode,
    /// The zxid of the requesting entry, which determines the queue order.
    pub waiter: Zxid,
    pub since: Stamp,
    pub process: Arc<TicketInfo>,
}

impl Request {
    pub fn new(session: SessionId, zxid: Zxid, stamp: Stamp, lock: &Lock) -> Request {
        Request {
            by: Owner { session, owner: lock.owner },
            span: Span { start: lock.start, end: lock.end },
            mode: lock.mode,
            waiter: zxid,
            since: stamp,
            process: Arc::new(lock.who.clone()),
        }
    }

    pub fn conflicts(&self, other: &Request) -> bool {
        self.by != other.by
            && self.span.overlaps(other.span)
            && (self.mode == LockMode::Exclusive || other.mode == LockMode::Exclusive)
    }
}

/// A granted range. The request's span excludes any part that was since released or converted.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Held {
    pub request: Request,
    /// The fencing token.
    pub token: Zxid,
}

#[cfg(test)]
mod tests {
    use super::Span;

    #[test]
    fn without_returns_the_parts_outside_the_cut() {
        let span = |start, end| Span { start, end };
        let left = |whole: Span, cut| whole.without(cut).collect::<Vec<_>>();
        assert_eq!(left(span(0, 9), span(3, 5)), [span(0, 2), span(6, 9)]);
        assert_eq!(left(span(0, 9), span(0, 5)), [span(6, 9)]);
        assert_eq!(left(span(0, 9), span(5, u64::MAX)), [span(0, 4)]);
        assert_eq!(left(span(3, u64::MAX), span(0, u64::MAX)), []);
        assert_eq!(left(span(0, 9), span(10, 12)), [span(0, 9)]);
    }
}
