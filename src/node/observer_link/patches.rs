//! The source of the images and patches for an observer that gets a projection.

use crate::node::patch_queue::Queued;
use crate::node::send_queue::SendQueue;
use crate::node::shared::Shared;
use crate::peers::rpc::observer::entries_frame;
use crate::peers::wire::framed::invalid;
use crate::tree::Zxid;
use crate::tree::projection::{DeltaWriter, Image, KnownBlocks, Piece};
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// One observer's position among its patches. The queue's next entry is 0 until it has an image.
pub(super) struct PatchCursor {
    queue: Arc<SendQueue>,
    transfer: Option<Transfer>,
    /// Whether the observer has a tree, or was sent one.
    has_tree: bool,
}

/// An image that is being sent.
struct Transfer {
    image: Box<Image>,
    form: Form,
}

enum Form {
    Whole,
    /// The observer has yet to say which blocks it has.
    Offered,
    Delta(Box<DeltaWriter>),
}

impl PatchCursor {
    pub fn new(queue: Arc<SendQueue>, after: Zxid) -> PatchCursor {
        queue.patches.get_or_init(Default::default);
        queue.set_next_entry(0);
        PatchCursor { queue, transfer: None, has_tree: after > 0 }
    }

    /// Takes the observer's answer to an offer.
    pub fn leave_out(&mut self, known: KnownBlocks) -> io::Result<()> {
        let Some(Transfer { form: form @ Form::Offered, .. }) = &mut self.transfer else {
            return Err(invalid("the observer names blocks, but was offered no image"));
        };
        if !known.is_within_limits() {
            return Err(invalid("the observer names too many blocks, or blocks of a wrong size"));
        }

        *form = Form::Delta(Box::new(DeltaWriter::new(known)));
        self.queue.wake();
        Ok(())
    }

    /// Takes the next frame of the image, if there is one yet.
    fn take_piece(&mut self) -> io::Result<Option<Bytes>> {
        let Transfer { image, form } = self.transfer.as_mut().expect("an image is being sent");
        let piece = match form {
            Form::Whole => image.next(),
            Form::Offered => return Ok(None),
            Form::Delta(writer) => writer.advance(image),
        };

        let zxid = image.zxid();
        if image.is_complete() {
            self.queue.set_next_entry(zxid + 1);
            self.transfer = None;
        } else if piece.is_none() {
            // The other connections have their turn first.
            self.queue.wake();
        }
        piece.map(|piece| frame(zxid, &piece)).transpose()
    }

    /// Takes the next frame. Once all patches are sent, that tells the observer how far the log has
    /// come without concerning it.
    pub fn take(&mut self, shared: &Shared) -> io::Result<Option<Bytes>> {
        if self.transfer.is_some() {
            return self.take_piece();
        }

        // Read this first: the patches up to it are in the queue by then.
        let published = shared.queues.send_queues.published();
        let queued = self.queue.patches.get().and_then(|patches| patches.lock().pop());
        match queued {
            Some(Queued::Image(image)) => {
                let zxid = image.zxid();
                let has_tree = std::mem::replace(&mut self.has_tree, true);
                let offer = image.offer().filter(|_| has_tree);

                let form = if offer.is_some() { Form::Offered } else { Form::Whole };
                self.transfer = Some(Transfer { image, form });
                offer.map_or_else(|| self.take_piece(), |offer| frame(zxid, &offer).map(Some))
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
