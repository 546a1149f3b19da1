//! [`RecordBuffer`]: records in their stored form, on the way from the tree to the disk.

use super::record::{Position, Record, Step};
use bincode::Encode;
use bincode::config::standard;
use bincode::enc::write::Writer;
use bincode::error::EncodeError;

/// The most file data in a step that is encoded at once. Larger data stays shared until its block
/// is written, so the removal of a large file copies nothing while the tree is locked.
const COPIED_BYTES_MAX: u64 = 4 << 10;
/// The capacity that an emptied buffer keeps, in bytes.
const KEPT_BYTES: usize = 128 << 10;

/// Consecutive records. Encoding them at once frees the before-images while they are in the CPU's
/// cache, on the thread that allocated them.
#[derive(Default)]
pub(crate) struct RecordBuffer {
    count: u64,
    /// The encoded records, without the steps in `large`.
    bytes: Vec<u8>,
    large: Vec<LargeStep>,
    /// The file data in `large`, in bytes.
    large_bytes: u64,
}

/// A step that is not encoded yet.
struct LargeStep {
    /// Its place in [`RecordBuffer::bytes`].
    offset: usize,
    step: Step,
}

impl RecordBuffer {
    /// Adds a record, and leaves it without steps.
    pub(super) fn push(&mut self, record: &mut Record<&[u8]>) {
        let Record { zxid, stamp, actor, is_positioned_write, steps } = record;
        let head = (*zxid, *stamp, &*actor, *is_positioned_write, steps.len());
        encode(&head, &mut self.bytes);
        self.count += 1;

        for step in steps.drain(..) {
            let data_bytes = step.data_bytes();
            if data_bytes <= COPIED_BYTES_MAX {
                encode(&step, &mut self.bytes);
            } else {
                self.large_bytes += data_bytes;
                self.large.push(LargeStep { offset: self.bytes.len(), step });
            }
        }
    }

    /// Moves the records of `later` to the end of this buffer.
    pub(super) fn append(&mut self, later: &mut RecordBuffer) {
        let start = self.bytes.len();
        let moved = |large: LargeStep| LargeStep { offset: start + large.offset, ..large };
        self.large.extend(later.large.drain(..).map(moved));
        self.large_bytes += std::mem::take(&mut later.large_bytes);

        self.count += std::mem::take(&mut later.count);
        self.bytes.append(&mut later.bytes);
        later.bytes.shrink_to(KEPT_BYTES);
    }

    /// Returns about how many bytes of memory the records keep in use.
    pub fn weight(&self) -> u64 {
        (self.bytes.len() + size_of_val(&self.large[..])) as u64 + self.large_bytes
    }

    /// Appends the encoding of the [`super::Block`] with these records to `block`.
    pub fn encode_block(self, from: Position, to: Position, block: &mut Vec<u8>) {
        encode(&(from, to, self.count), block);

        let mut copied = 0;
        for LargeStep { offset, step } in self.large {
            block.extend_from_slice(&self.bytes[copied..offset]);
            encode(&step, block);
            copied = offset;
        }
        block.extend_from_slice(&self.bytes[copied..]);
    }
}

fn encode(value: &impl Encode, bytes: &mut Vec<u8>) {
    bincode::encode_into_writer(value, Appender(bytes), standard())
        .expect("encoding into memory cannot fail");
}

struct Appender<'a>(&'a mut Vec<u8>);

impl Writer for Appender<'_> {
    /// Inlined, because most lengths are small constants.
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}
