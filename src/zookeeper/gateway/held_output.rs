//! The responses to a connection's evaluated reads, until all earlier requests have theirs.
//!
//! An event must not precede a response that shows the state before its change. Events therefore
//! wait here too, each behind the last read that did not see it.

use super::buffer::Buffer;
use crate::tree::Zxid;
use crate::zookeeper::protocol::response::WatchEvent;
use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct HeldOutput {
    frames: Buffer,
    responses: VecDeque<HeldResponse>,
}

struct HeldResponse {
    zxid: Zxid,
    /// The length of its frame and of the events behind it.
    bytes: usize,
}

impl HeldOutput {
    pub fn bytes(&self) -> usize {
        self.frames.len()
    }

    /// Returns the last entry that the oldest read saw. The events of all later entries are held.
    pub fn oldest_zxid(&self) -> Option<Zxid> {
        self.responses.front().map(|oldest| oldest.zxid)
    }

    pub fn hold_response(&mut self, zxid: Zxid, frame: &[u8]) {
        self.frames.append(frame);
        self.responses.push_back(HeldResponse { zxid, bytes: frame.len() });
    }

    /// Holds an event behind the last response. Returns `false` if there is none.
    pub fn try_hold_event(&mut self, event: WatchEvent<'_>) -> bool {
        let Some(last) = self.responses.back_mut() else { return false };

        let start = self.frames.len();
        self.frames.writer().event(event);
        last.bytes += self.frames.len() - start;
        true
    }

    /// Moves the oldest response and its events to `output`. Returns its zxid, or `None` if nothing
    /// is held.
    pub fn release(&mut self, output: &mut Buffer) -> Option<Zxid> {
        let HeldResponse { zxid, bytes } = self.responses.pop_front()?;
        output.append(&self.frames.bytes()[..bytes]);
        self.frames.consume(bytes);

        if self.responses.is_empty() {
            self.responses.shrink_to_fit();
        }
        Some(zxid)
    }
}
