//! A segment's index: where its blocks are, and which records have a key.
//!
//! ```text
//! "keepfs history index 1\n"
//! frame    the bincode of `Head`
//! frame*   a page: (key:u32le  offset:u32le)*
//! ```
//!
//! Each page has an equal share of the range of keys, so a key costs one read. An index is derived
//! from its segment. A reader that cannot use it reads the whole segment.

use super::segment::{self, HEADER_BYTES, MAGIC, read_frame, write_frame};
use crate::tree::history::{Block, Key, KeyFinder, Keys, Position, Posting};
use bincode::config::standard;
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

const INDEX_MAGIC: &[u8] = b"keepfs history index 1\n";
/// The average number of postings in a page.
const PAGE_POSTINGS: usize = 512;
const POSTING_BYTES: usize = 8;
const LOW_VALUES: usize = 4096;

/// A block in a segment.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct BlockPlace {
    pub from: Position,
    pub to: Position,
    /// The offsets of its frame and of the next one.
    pub start: u64,
    pub end: u64,
    /// The frame's header, which shows whether the segment was rewritten since.
    pub header: [u8; HEADER_BYTES],
    /// The number of its records, or `None` if they have no postings.
    pub records: Option<u64>,
}

#[derive(Encode, Decode)]
struct Head {
    blocks: Vec<BlockPlace>,
    /// The offset of each page from the end of the head.
    pages: Vec<u64>,
}

/// An index's answer for some [`Keys`].
pub(super) struct Found {
    /// All blocks, oldest first.
    pub blocks: Vec<BlockPlace>,
    postings: Vec<Posting>,
}

/// [`Keys`] in the form for lookups.
pub(super) struct Query {
    /// Whether all records of each key are needed.
    keys: BTreeMap<Key, bool>,
    /// Whether any key has these low bits. It speeds up the scan of an index in memory.
    has_low_bits: Vec<bool>,
}

impl Query {
    pub fn new(keys: &Keys) -> Query {
        let mut wanted = BTreeMap::from_iter(keys.oldest.iter().map(|key| (*key, false)));
        wanted.extend(keys.all.iter().map(|key| (*key, true)));

        let mut has_low_bits = vec![false; LOW_VALUES];
        wanted.keys().for_each(|key| has_low_bits[key.0 as usize % LOW_VALUES] = true);
        Query { keys: wanted, has_low_bits }
    }

    #[inline]
    fn matches(&self, Posting { key, .. }: &Posting) -> bool {
        self.has_low_bits[key.0 as usize % LOW_VALUES] && self.keys.contains_key(key)
    }
}

impl Found {
    /// Returns the offsets of the selected records from `start` on.
    pub fn offsets(&self, query: &Query, start: u64) -> BTreeSet<u64> {
        let mut postings = self.postings.clone();
        postings.retain(|posting| u64::from(posting.offset) >= start);
        postings.sort_unstable();

        postings.dedup_by(|later, first| later.key == first.key && !query.keys[&first.key]);
        postings.iter().map(|posting| posting.offset.into()).collect()
    }
}

/// An index in memory.
#[derive(Default)]
pub(super) struct Index {
    blocks: Vec<BlockPlace>,
    finder: KeyFinder,
}

impl Index {
    /// Returns the index of a segment with these encoded blocks.
    pub fn of(blocks: &[Vec<u8>]) -> Index {
        let mut index = Index::default();
        blocks.iter().for_each(|block| index.add(segment::header(block), block));
        index
    }

    /// Returns where the segment starts, unless it has no block.
    pub fn start(&self) -> Option<Position> {
        Some(self.blocks.first()?.from)
    }

    /// Adds the segment's next frame.
    pub fn add(&mut self, header: [u8; HEADER_BYTES], block: &[u8]) {
        let Some(Block { from, to, .. }) = Block::head(block) else { return };
        let start = self.blocks.last().map_or(MAGIC.len() as u64, |last| last.end);
        let content = start + HEADER_BYTES as u64;
        let end = content + block.len() as u64;

        let records = self.finder.add_block(content, block);
        self.blocks.push(BlockPlace { from, to, start, end, header, records });
    }

    pub fn find(&self, query: &Query) -> Found {
        let postings = self.finder.postings().filter(|it| query.matches(it)).collect();
        Found { blocks: self.blocks.clone(), postings }
    }

    /// Writes the index to a file, and returns its size.
    pub fn store(&self, path: &Path) -> io::Result<u64> {
        let count = self.finder.postings().count().div_ceil(PAGE_POSTINGS).max(1);
        let mut pages = vec![Vec::new(); count];
        for Posting { key, offset } in self.finder.postings() {
            let page = &mut pages[page_of(key, count)];
            page.extend(key.0.to_le_bytes());
            page.extend(offset.to_le_bytes());
        }

        let mut head = Head { blocks: self.blocks.clone(), pages: Vec::new() };
        let mut body = Vec::new();
        for page in pages {
            head.pages.push(body.len() as u64);
            write_frame(&mut body, &page)?;
        }

        let head = bincode::encode_to_vec(head, standard()).map_err(io::Error::other)?;
        segment::replace(path, |file| {
            file.write_all(INDEX_MAGIC)?;
            write_frame(file, &head)?;
            file.write_all(&body)
        })
    }
}

/// Looks up keys in a stored index. Returns `None` if that is missing or damaged.
pub(super) fn find(path: &Path, query: &Query) -> Option<Found> {
    let file = File::open(path).ok()?;
    let mut magic = [0; INDEX_MAGIC.len()];
    file.read_exact_at(&mut magic, 0).ok().filter(|()| magic == INDEX_MAGIC)?;
    let (_, head) = read_frame(&file, INDEX_MAGIC.len() as u64)?;
    let body = (INDEX_MAGIC.len() + HEADER_BYTES + head.len()) as u64;
    let (Head { blocks, pages }, _) = bincode::decode_from_slice(&head, standard()).ok()?;

    let mut wanted = Vec::from_iter(query.keys.keys().map(|key| page_of(*key, pages.len())));
    wanted.dedup();

    let mut postings = Vec::new();
    for page in wanted {
        let (_, page) = read_frame(&file, body + pages.get(page)?)?;
        let listed = page.as_chunks::<POSTING_BYTES>().0.iter().map(|bytes| {
            let both = u64::from_le_bytes(*bytes);
            Posting { key: Key(both as u32), offset: (both >> 32) as u32 }
        });
        postings.extend(listed.filter(|it| query.matches(it)));
    }
    Some(Found { blocks, postings })
}

fn page_of(key: Key, pages: usize) -> usize {
    ((u64::from(key.0) * pages as u64) >> 32) as usize
}
