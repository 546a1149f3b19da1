//! Clean copies of the cached pages of files that may be mapped for writing.
//!
//! The kernel writes back a shared mapping in whole pages, which include whatever the page held
//! when it was read. Meanwhile a direct `write` on this host, or another host, may have changed
//! other bytes of that page. A copy of each page is therefore kept, and only the bytes that differ
//! from it are committed.
//!
//! The kernel serializes reading, writing back and dropping any one page, so the copy matches what
//! the kernel loaded. It also drops all pages of a file when the file is newly mapped for writing,
//! so pages read before the file was opened read-write need no copy.
//!
//! One thing changes a page without a store: the kernel zeroes it beyond the size that it knows. A
//! page can have data there, which another host has appended. A write-back that ends within a page
//! shows that size, so the bytes beyond it are *in doubt*. If the next one has lost the last of
//! them, its zeros in their place are not stores.

use crate::tree::{Ino, Stored};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The granularity of the copies. No kernel has smaller pages.
const PAGE_BYTES: usize = 4096;
/// The maximum number of copies across all files (64 MiB). A page without a copy is committed
/// whole.
const PAGES_MAX: usize = 16_384;
/// The kernel zeroes to the end of its own page, which is at most this large.
const KERNEL_PAGE_BYTES_MAX: u64 = 64 << 10;

type Page = [u8; PAGE_BYTES];

/// The page copies of all files that are open for reading and writing.
#[derive(Default)]
pub struct MmapPages {
    files: Mutex<HashMap<Ino, MappedFile>>,
    /// The total number of copies.
    pages: Arc<AtomicUsize>,
}

struct MappedFile {
    /// The number of read-write handles. A writable mapping needs one.
    descriptors: usize,
    pages: Arc<Mutex<PageCopies>>,
}

struct PageCopies {
    /// Whether some page was not copied because of [`PAGES_MAX`].
    incomplete: bool,
    by_number: BTreeMap<u64, Box<Page>>,
    /// By page number, the index from which the bytes of its copy are in doubt.
    doubts: BTreeMap<u64, usize>,
    /// The total number of copies across all files.
    count: Arc<AtomicUsize>,
}

/// The copies of one file at a handover.
#[derive(Encode, Decode)]
pub(super) struct SavedPages {
    ino: Ino,
    descriptors: usize,
    incomplete: bool,
    by_number: BTreeMap<u64, Box<Page>>,
}

impl MmapPages {
    pub(super) fn save(&self) -> Vec<SavedPages> {
        let save = |(&ino, file): (&Ino, &MappedFile)| {
            let pages = file.pages.lock();
            let by_number = pages.by_number.clone();
            SavedPages {
                ino,
                descriptors: file.descriptors,
                incomplete: pages.incomplete,
                by_number,
            }
        };
        self.files.lock().iter().map(save).collect()
    }

    pub(super) fn restore(&self, saved: Vec<SavedPages>) {
        for SavedPages { ino, descriptors, incomplete, by_number } in saved {
            self.pages.fetch_add(by_number.len(), Ordering::Relaxed);
            let mut pages = self.no_pages();
            pages.incomplete = incomplete;
            pages.by_number = by_number;
            self.files
                .lock()
                .insert(ino, MappedFile { descriptors, pages: Arc::new(pages.into()) });
        }
    }

    /// Records that a read-write handle was opened. Call it before the reply is sent.
    pub fn opened(&self, ino: Ino) {
        let new = || MappedFile { descriptors: 0, pages: Arc::new(Mutex::new(self.no_pages())) };
        self.files.lock().entry(ino).or_insert_with(new).descriptors += 1;
    }

    /// Records that a read-write handle was released, which implies that its mappings are gone.
    pub fn closed(&self, ino: Ino) {
        let mut files = self.files.lock();
        let Some(file) = files.get_mut(&ino) else { return };
        file.descriptors -= 1;
        if file.descriptors == 0 {
            files.remove(&ino);
        }
    }

    /// Returns whether the file has a read-write handle.
    pub fn is_open(&self, ino: Ino) -> bool {
        self.files.lock().contains_key(&ino)
    }

    /// Returns whether all mappings of the file stem from one `open`.
    pub fn is_opened_once(&self, ino: Ino) -> bool {
        self.files.lock().get(&ino).is_some_and(|file| file.descriptors == 1)
    }

    /// Returns whether the kernel was sent pages of the file that a mapping may have changed.
    pub fn is_mapped(&self, ino: Ino) -> bool {
        self.pages_of(ino).is_some_and(|pages| {
            let pages = pages.lock();
            pages.incomplete || !pages.by_number.is_empty()
        })
    }

    /// Copies the pages of a READ reply. The kernel requested `length` bytes at `offset`, in whole
    /// pages, and fills whatever `data` lacks with zeros.
    pub fn record_read(&self, ino: Ino, offset: u64, length: usize, data: &[u8]) {
        let Some(pages) = self.pages_of(ino) else { return };
        let mut pages = pages.lock();
        for start in (0..length).step_by(PAGE_BYTES) {
            let page = data.get(start..data.len().min(start + PAGE_BYTES)).unwrap_or_default();
            pages.insert(offset + start as u64, page);
        }
    }

    /// Returns the bytes of a write-back that differ from the copies, or `None` if none do.
    pub fn diff(&self, ino: Ino, offset: u64, data: &[u8]) -> Option<Stored> {
        let mut changed = vec![0; data.len().div_ceil(8)];
        let pages = self.pages_of(ino);
        let pages = pages.as_ref().map(|pages| pages.lock());
        for (at, within) in split_by_page(offset, data.len()) {
            let number = page_number(offset + at.start as u64);
            let page = pages.as_ref().and_then(|pages| pages.by_number.get(&number));
            let doubt = pages.as_ref().and_then(|pages| pages.doubts.get(&number));
            let piece = &data[at.clone()];
            let cut = doubt.filter(|_| page.is_some_and(|it| is_cut(&it[within.clone()], piece)));

            for (index, byte) in piece.iter().enumerate() {
                let in_page = within.start + index;
                let may_be_zeroed = *byte == 0 && cut.is_some_and(|from| in_page >= *from);
                if !may_be_zeroed && page.is_none_or(|page| page[in_page] != *byte) {
                    changed[(at.start + index) / 8] |= 1 << ((at.start + index) % 8);
                }
            }
        }
        // Most stores touch a small part of a page, so trim the unchanged bytes at both ends.
        let first = changed.iter().position(|bits| *bits != 0)?;
        let last = changed.iter().rposition(|bits| *bits != 0)?;
        Some(Stored {
            ino,
            offset: offset + 8 * first as u64,
            data: data[8 * first..data.len().min(8 * last + 8)].into(),
            changed: changed[first..=last].into(),
        })
    }

    /// Updates the copies after a write-back is committed. Returns whether the kernel's pages may
    /// have zeros in place of data, so that they should be read again.
    pub fn record_write_back(&self, ino: Ino, offset: u64, data: &[u8]) -> bool {
        let Some(pages) = self.pages_of(ino) else { return false };
        let mut pages = pages.lock();
        let mut may_lack_data = false;

        for (at, within) in split_by_page(offset, data.len()) {
            let number = page_number(offset + at.start as u64);
            let doubt = pages.doubts.remove(&number).unwrap_or(PAGE_BYTES);
            if let Some(page) = pages.by_number.get_mut(&number) {
                may_lack_data |= page[doubt.min(within.end)..].iter().any(|byte| *byte != 0);
                page[within].copy_from_slice(&data[at]);
            }
        }

        // A write-back ends within a page only at the kernel's size.
        let end = offset + data.len() as u64;
        if !end.is_multiple_of(PAGE_BYTES as u64) {
            pages.doubt_beyond(end);
        }
        may_lack_data
    }

    /// Zeroes the byte range `from..to` in the copies, as the kernel does in its pages on
    /// truncation or hole punching.
    pub fn zeroed(&self, ino: Ino, from: u64, to: u64) {
        let Some(pages) = self.pages_of(ino) else { return };
        let mut pages = pages.lock();
        for (number, page) in pages.by_number.range_mut(page_number(from)..=page_number(to)) {
            let start = number * PAGE_BYTES as u64;
            let within =
                |position: u64| position.saturating_sub(start).min(PAGE_BYTES as u64) as usize;
            page[within(from)..within(to)].fill(0);
        }
    }

    fn pages_of(&self, ino: Ino) -> Option<Arc<Mutex<PageCopies>>> {
        self.files.lock().get(&ino).map(|file| Arc::clone(&file.pages))
    }

    fn no_pages(&self) -> PageCopies {
        PageCopies {
            incomplete: false,
            by_number: BTreeMap::new(),
            doubts: BTreeMap::new(),
            count: Arc::clone(&self.pages),
        }
    }
}

impl PageCopies {
    /// Records that the kernel may zero the rest of the page in which a file of this size ends.
    fn doubt_beyond(&mut self, size: u64) {
        let end = size.checked_next_multiple_of(KERNEL_PAGE_BYTES_MAX).unwrap_or(u64::MAX);

        for (number, _) in self.by_number.range(page_number(size)..=page_number(end - 1)) {
            let from = size.saturating_sub(number * PAGE_BYTES as u64) as usize;
            let doubt = self.doubts.entry(*number).or_insert(from);
            *doubt = from.min(*doubt);
        }
    }

    fn insert(&mut self, offset: u64, data: &[u8]) {
        let number = page_number(offset);
        if !self.by_number.contains_key(&number) {
            if self.count.load(Ordering::Relaxed) >= PAGES_MAX {
                self.incomplete = true;
                return;
            }
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        let page = self.by_number.entry(number).or_insert_with(|| Box::new([0; PAGE_BYTES]));
        page[..data.len()].copy_from_slice(data);
        page[data.len()..].fill(0);
        self.doubts.remove(&number);
    }
}

impl Drop for PageCopies {
    fn drop(&mut self) {
        self.count.fetch_sub(self.by_number.len(), Ordering::Relaxed);
    }
}

/// Returns whether a page has a zero where its copy has its last other byte.
fn is_cut(copy: &[u8], page: &[u8]) -> bool {
    copy.iter().rposition(|byte| *byte != 0).is_some_and(|last| page[last] == 0)
}

fn page_number(offset: u64) -> u64 {
    offset / PAGE_BYTES as u64
}

type Range = std::ops::Range<usize>;

/// Splits `length` bytes at `offset` by page. Yields each piece's range in the buffer and its range
/// in the page.
fn split_by_page(offset: u64, length: usize) -> impl Iterator<Item = (Range, Range)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let within = ((offset + at as u64) % PAGE_BYTES as u64) as usize;
        let taken = (PAGE_BYTES - within).min(length - at);
        let piece = (at..at + taken, within..within + taken);
        at += taken;
        (taken > 0).then_some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(20);
    const PAGE: u64 = PAGE_BYTES as u64;

    /// Returns the offset and bytes of each changed run.
    fn runs(mapped: &MmapPages, offset: u64, data: &[u8]) -> Vec<(u64, Vec<u8>)> {
        let Some(stored) = mapped.diff(FILE, offset, data) else { return Vec::new() };
        let run = |(at, data): (u64, &[u8])| (at, data.to_vec());
        stored.runs().map(run).collect()
    }

    fn with_two_pages() -> MmapPages {
        let mapped = MmapPages::default();
        mapped.opened(FILE);
        mapped.record_read(FILE, 0, 2 * PAGE_BYTES, &[1; PAGE_BYTES + 10]);
        mapped
    }

    #[test]
    fn only_changed_bytes_are_stored() {
        let mapped = with_two_pages();
        let mut page = [1; PAGE_BYTES];
        assert_eq!(runs(&mapped, 0, &page), []);
        page[7..9].fill(2);
        page[4000] = 3;
        let stored = [(7, vec![2, 2]), (4000, vec![3])];
        assert_eq!(runs(&mapped, 0, &page), stored);
        assert_eq!(runs(&mapped, 0, &page), stored, "until it is committed");
        mapped.record_write_back(FILE, 0, &page);
        assert_eq!(runs(&mapped, 0, &page), []);
        page[7] = 1;
        assert_eq!(runs(&mapped, 0, &page), [(7, vec![1])]);
    }

    #[test]
    fn a_short_read_is_zero_filled_and_a_page_without_a_copy_is_stored_whole() {
        let mapped = with_two_pages();
        assert_eq!(runs(&mapped, PAGE, &[1; 12]), [(PAGE + 10, vec![1, 1])]);
        assert_eq!(runs(&mapped, 2 * PAGE - 1, &[0, 0]), [(2 * PAGE, vec![0])]);
        mapped.closed(FILE);
        assert_eq!(runs(&mapped, 0, &[1; 3]), [(0, vec![1; 3])]);
    }

    #[test]
    fn a_zero_is_a_store_unless_the_kernel_may_have_cut_the_page_there() {
        type Step = fn(&MmapPages);
        let read: Step = |it| it.record_read(FILE, 0, PAGE_BYTES, b"headline");
        let cut: Step = |it| assert!(it.record_write_back(FILE, 0, b"head"));
        let whole: Step = |it| _ = it.record_write_back(FILE, 0, b"headline");

        for (row, (steps, is_store)) in [
            (vec![read], true),
            (vec![read, cut], false),
            (vec![read, cut, read], true),
            (vec![read, cut, whole], true),
        ]
        .into_iter()
        .enumerate()
        {
            let mapped = MmapPages::default();
            mapped.opened(FILE);
            steps.into_iter().for_each(|step| step(&mapped));

            let mut expected = vec![(0, vec![0])];
            expected.extend(is_store.then(|| (4, vec![0; 4])));
            assert_eq!(runs(&mapped, 0, b"\0ead\0\0\0\0"), expected, "row {row}");
            assert_eq!(runs(&mapped, 0, b"headLine"), [(4, b"L".to_vec())], "row {row}");
            assert_eq!(runs(&mapped, 0, b"head\0ine"), [(4, vec![0])], "row {row}");
        }
    }

    #[test]
    fn truncation_zeroes_the_copies() {
        let mapped = with_two_pages();
        mapped.zeroed(FILE, 5, u64::MAX);
        let mut page = [0; PAGE_BYTES];
        page[..5].fill(1);
        assert_eq!(runs(&mapped, 0, &page), []);
        assert_eq!(runs(&mapped, PAGE, &[0; 20]), []);
    }

    #[test]
    fn the_number_of_copies_is_limited() {
        let mapped = MmapPages::default();
        for ino in 0..20 {
            mapped.opened(Ino(ino));
            mapped.record_read(Ino(ino), 0, 1000 * PAGE_BYTES, &[]);
        }
        assert_eq!(mapped.pages.load(Ordering::Relaxed), PAGES_MAX);
        assert!((0..20).all(|ino| mapped.is_mapped(Ino(ino))));
        assert!(mapped.diff(Ino(0), 0, &[0]).is_none());
        assert!(mapped.diff(Ino(19), 0, &[0]).is_some());
        (0..20).for_each(|ino| mapped.closed(Ino(ino)));
        assert_eq!(mapped.pages.load(Ordering::Relaxed), 0);
    }
}
