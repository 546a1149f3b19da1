//! A streaming tar parser for the GNU, BSD and POSIX formats, with long names, hard links, sparse
//! files and pax records.
//!
//! The parser passes every input byte to the caller unchanged and in order, split into member data
//! and the bytes between members. It buffers at most a few MiB, whatever sizes the headers claim.

mod acl;
pub(crate) mod header;
pub(crate) mod pax;
mod sparse;
#[cfg(test)]
pub(crate) mod tests;

use crate::backup::model::owner_names::OwnerNames;
use header::{BLOCK, Header};
use pax::Records;
use std::io::{self, Read};

/// Maximum bytes of long names and pax records before one member. Also limits the global records.
const MAX_RECORD_BYTES: u64 = 1 << 20;
/// Maximum bytes of zeros after an archive. tar pads to a record, which is at most a few MiB.
const MAX_END_BYTES: usize = 8 << 20;
/// Maximum file size, as in Linux. It keeps sums of sizes from overflowing.
const MAX_FILE_BYTES: u64 = i64::MAX as u64;

/// The metadata of an archive member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The path exactly as stored in the archive.
    pub path: Vec<u8>,
    pub kind: MemberKind,
    /// Permissions, with set-id and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub owner_names: OwnerNames,
    /// The mtime, as seconds since 1970 and nanoseconds.
    pub modified: (i64, u32),
    /// Extended attributes, as names and values.
    pub attributes: Vec<(String, Vec<u8>)>,
    /// File size in bytes, including holes. For a directory in an incremental archive, the size of
    /// its listing.
    pub size: u64,
    /// The extents stored in the archive, in order, as (offset, length). The rest of the file is
    /// zero.
    pub extents: Vec<(u64, u64)>,
}

impl Member {
    /// Returns the number of data bytes stored in the archive.
    pub fn stored(&self) -> u64 {
        self.extents.iter().map(|(_, length)| length).sum()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberKind {
    File,
    Directory,
    /// A hard link to the earlier member with this path.
    Link(Vec<u8>),
    Symlink(Vec<u8>),
    Pipe,
    /// A character device, with its major and minor number.
    Character(u32, u32),
    Block(u32, u32),
    /// The name of the archive (`tar --label`).
    Label,
    /// The continuation of a file from the previous volume.
    Continued,
}

/// The reason why there are no more members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveEnd {
    /// The stream ended with an archive.
    Whole,
    /// The archives are whole, but something else follows them.
    Trailing,
    /// The stream is not a tar archive.
    NoArchive,
    /// The archive is damaged, or exceeds a limit of this parser.
    Broken(String),
}

/// The tar archives in a stream. Like `tar --ignore-zeros`, it reads one after the other.
pub struct Archive<'a> {
    input: &'a mut dyn Read,
    /// Headers and padding that were read but not yet passed to the caller.
    framing: Vec<u8>,
    /// Bytes of padding after the current member's data.
    padding: u64,
    global: Records,
    members: u64,
}

impl<'a> Archive<'a> {
    pub fn new(input: &'a mut dyn Read) -> Archive<'a> {
        Archive { input, framing: Vec::new(), padding: 0, global: Records::default(), members: 0 }
    }

    /// Returns the next member, or the reason why there is none.
    ///
    /// The caller must read the member's data from [`Archive::content`] before calling this again.
    /// The bytes that precede the data are available from [`Archive::take_framing`].
    ///
    /// # Errors
    /// If the stream cannot be read.
    pub fn next(&mut self) -> io::Result<Result<Member, ArchiveEnd>> {
        let padding = std::mem::take(&mut self.padding);
        if !self.read_framing(padding)? {
            return Ok(Err(ArchiveEnd::Broken("the last file is truncated".into())));
        }
        let (mut records, mut name, mut target) = (self.global.clone(), None, None);
        let (mut is_first, mut budget) = (true, MAX_RECORD_BYTES);
        loop {
            let before = self.framing.len();
            let mut block = match self.block()? {
                Some(block) => block,
                // Some programs omit the end-of-archive blocks.
                None if self.members > 0 && self.framing.len() == before && is_first => {
                    return Ok(Err(ArchiveEnd::Whole));
                }
                None => return Ok(Err(self.broken("it ends where a header is expected"))),
            };
            if is_zero(&block) {
                block = match self.next_archive()? {
                    Ok(first) => first,
                    Err(end) => return Ok(Err(end)),
                };
                records = Records::default();
            }
            let Some(header) = Header::parse(&block) else {
                return Ok(Err(self.broken("a header is invalid")));
            };
            let extra = match header.kind {
                b'L' | b'K' | b'x' | b'X' | b'g' => {
                    // Count the header block too, or a run of empty entries would be unbounded.
                    let cost = header.size.saturating_add(BLOCK as u64);
                    let Some(rest) = budget.checked_sub(cost) else {
                        return Ok(Err(self.broken("a long name or pax header is too large")));
                    };
                    budget = rest;
                    self.read_extension(header.size)?
                }
                _ => {
                    let head = (header, &block);
                    return self.member(head, &records, name, target);
                }
            };
            is_first = false;
            let Some(extra) = extra else {
                return Ok(Err(self.broken("it ends inside a long name or pax header")));
            };
            let text = || header::text(&extra).to_vec();
            match header.kind {
                b'L' => name = Some(text()),
                b'K' => target = Some(text()),
                kind => {
                    let Some(parsed) = Records::parse(&extra) else {
                        return Ok(Err(self.broken("a pax header is damaged")));
                    };
                    if kind == b'g' {
                        self.global.update(parsed.clone());
                        if self.global.bytes() > MAX_RECORD_BYTES {
                            return Ok(Err(self.broken("the global pax headers are too large")));
                        }
                    }
                    records.update(parsed);
                }
            }
        }
    }

    /// Skips the zeros that end an archive, and returns the first header of the next one.
    fn next_archive(&mut self) -> io::Result<Result<[u8; BLOCK], ArchiveEnd>> {
        self.global = Records::default();

        let end = self.framing.len();
        while self.framing.len() < MAX_END_BYTES {
            match self.block()? {
                Some(block) if is_zero(&block) => {}
                Some(block) if Header::parse(&block).is_some() => return Ok(Ok(block)),
                None if is_zero(&self.framing[end..]) => return Ok(Err(ArchiveEnd::Whole)),
                _ => break,
            }
        }
        Ok(Err(if self.members == 0 { ArchiveEnd::NoArchive } else { ArchiveEnd::Trailing }))
    }

    /// Completes a member from its header, and reads its sparse map if it has one.
    fn member(
        &mut self,
        (header, block): (Header, &[u8; BLOCK]),
        records: &Records,
        name: Option<Vec<u8>>,
        target: Option<Vec<u8>>,
    ) -> io::Result<Result<Member, ArchiveEnd>> {
        let mut member = header.member(records, name, target);
        acl::apply(&mut member, records);

        let has_bytes =
            matches!(member.kind, MemberKind::File | MemberKind::Label | MemberKind::Continued)
                || header.kind == b'D';
        let stored = records.number("size").unwrap_or(header.size);
        let stored = if has_bytes { stored } else { 0 };
        let parts = match sparse::find(&header, block, records) {
            Some(map) => map.read(self, stored)?,
            None => Some((stored, vec![(0, stored)])),
        };
        let Some((size, parts)) = parts.filter(|(size, _)| *size <= MAX_FILE_BYTES) else {
            return Ok(Err(self.broken("a file's size or sparse map is invalid")));
        };
        if has_bytes {
            (member.size, member.extents) = (size, parts);
            member.extents.retain(|(_, length)| *length > 0);
        }
        let content = member.stored();
        self.padding = content.next_multiple_of(BLOCK as u64) - content;
        self.members += 1;
        Ok(Ok(member))
    }

    /// Classifies a parse error. Before the first member, it means that the stream is not an
    /// archive.
    fn broken(&self, reason: &str) -> ArchiveEnd {
        match self.members {
            0 => ArchiveEnd::NoArchive,
            members => ArchiveEnd::Broken(format!("after {members} files, {reason}")),
        }
    }

    /// Returns the headers and padding read since the last call.
    pub fn take_framing(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.framing)
    }

    /// Returns the underlying reader, positioned at the current member's data or after the
    /// archive's end.
    pub fn content(&mut self) -> &mut dyn Read {
        &mut *self.input
    }

    /// Reads the next block. Returns `None` if the stream ends first.
    fn block(&mut self) -> io::Result<Option<[u8; BLOCK]>> {
        let start = self.framing.len();
        let whole = self.read_framing(BLOCK as u64)?;
        Ok(whole.then(|| self.framing[start..].try_into().expect("exactly one block was read")))
    }

    /// Reads a long name or pax header of `length` bytes, and its padding. Returns `None` if the
    /// stream ends first.
    fn read_extension(&mut self, length: u64) -> io::Result<Option<Vec<u8>>> {
        let start = self.framing.len();
        let whole = self.read_framing(length.next_multiple_of(BLOCK as u64))?;
        Ok(whole.then(|| self.framing[start..start + length as usize].to_vec()))
    }

    /// Appends `length` bytes to `framing`. Returns `false` if the stream ends first.
    fn read_framing(&mut self, length: u64) -> io::Result<bool> {
        let read = self.input.take(length).read_to_end(&mut self.framing)?;
        Ok(read as u64 == length)
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
