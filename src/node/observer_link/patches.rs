//! The source of the images and patches for an observer that gets a projection.

use crate::node::patch_queue::Queued;
use crate::node::send_queue::SendQueue;
use crate::node::shared::Shared;
use crate::peers::rpc::observer::entries_frame;
use crate::tree::Zxid;
use crate::tree::projection::{Image, Piece};
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// One observer's position among its patches. The queue's next entry is 0 until it has an image.
pub(super) struct PatchCursor {
    queue: Arc<SendQueue>,
    /// The image that is being sent.
    image: Option<Box<Image>>,
    /// The observer's index, until the first frame is sent.
    start: Option<Zxid>,
}

impl PatchCursor {
    pub fn new(queue: Arc<SendQueue>, after: Zxid) -> PatchCursor {
        queue.patches.get_or_init(Default::default);
        queue.set_next_entry(0);
        PatchCursor { queue, image: None, start: Some(after) }
    }

    /// Takes the next frame. Once all patches are sent, that tells the observer how far the log has
    /// come without concerning it.
    pub fn take(&mut self, shared: &Shared) -> io::Result<Option<Bytes>> {
        // Release 0.1.4 takes this for its next entry, and stops because that is too new.
        if let Some(after) = self.start.take() {
            return frame(after + 1, &Piece::progress(after)).map(Some);
        }

        if let Some(image) = &mut self.image {
            let zxid = image.zxid();
            let piece = image.next().expect("an incomplete image has another piece");
            if image.is_complete() {
                self.queue.set_next_entry(zxid + 1);
                self.image = None;
            }
            return frame(zxid, &piece).map(Some);
        }

        // Read this first: the patches up to it are in the queue by then.
        let published = shared.queues.send_queues.published();
        let queued = self.queue.patches.get().and_then(|patches| patches.lock().pop());
        match queued {
            Some(Queued::Image(image)) => {
                self.image = Some(image);
                self.take(shared)
            }
            Some(Queued::Patch { zxid, frame }) => {
                self.queue.set_next_entry(zxid + 1);
                Ok(Some(frame))
            }
            Some(Queued::Overflow) => Err(io::Error::other("the observer is too far behind")),
            None if (1..=published).contains(&self.queue.next_entry()) => {
                self.queue.set_next_entry(published + 1);
                frame(published, &Piece::progress(published)).map(Some)
            }
            None => Ok(None),
        }
    }
}

fn frame(zxid: Zxid, piece: &[u8]) -> io::Result<Bytes> {
    entries_frame(zxid, [piece].into_iter()).map(Bytes::from)
}
