//! The images and patches that wait for an observer that gets a projection.

use crate::limits::PEER_FRAME_BYTES_MAX;
use crate::tree::Zxid;
use crate::tree::projection::Image;
use bytes::Bytes;
use std::collections::VecDeque;

/// An observer for which more bytes of patches wait is disconnected, and then gets an image.
const QUEUED_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX;

pub enum Queued {
    /// All observers that get the same patch share its frame.
    Patch {
        zxid: Zxid,
        frame: Bytes,
    },
    Image(Box<Image>),
    /// Patches were dropped.
    Overflow,
}

#[derive(Default)]
pub struct PatchQueue {
    items: VecDeque<Queued>,
    bytes: usize,
}

impl PatchQueue {
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Appends an item. An image replaces all earlier ones.
    pub fn push(&mut self, item: Queued) {
        match &item {
            Queued::Patch { .. } if self.bytes > QUEUED_BYTES_MAX => {
                *self = PatchQueue { items: [Queued::Overflow].into(), bytes: 0 };
                return;
            }
            Queued::Patch { frame, .. } => self.bytes += frame.len(),
            Queued::Image(_) | Queued::Overflow => *self = PatchQueue::default(),
        }
        self.items.push_back(item);
    }

    pub fn pop(&mut self) -> Option<Queued> {
        let item = self.items.pop_front()?;
        if let Queued::Patch { frame, .. } = &item {
            self.bytes -= frame.len();
        }
        Some(item)
    }
}
