//! Commands that change file data: write, write-back of shared mappings, and `fallocate`.

use crate::tree::inode::Body;
use crate::tree::inode::content::Content;
use crate::tree::txn::Txn;
use crate::tree::{AllocateMode, Change, Ino, Refusal, Reply, Stored, Write, WritePosition};

impl Txn<'_> {
    pub fn write(&mut self, write: &Write) -> Result<Reply, Refusal> {
        let content = self.writable_content(write.ino)?;
        let size = content.size();
        let (offset, remainder) = self.resolve_write(write, content)?;
        let replace = remainder.is_some();
        let length = write.data.len() as u64;
        let end =
            self.check_growth(remainder.as_ref().map_or(size, Content::size), offset, length)?;
        let written = Reply::Written { offset, length: write.data.len() as u32 };
        if length == 0 && !replace {
            return Ok(written);
        }
        let growth = match &remainder {
            Some(left) => {
                (left.stored() + left.growth(offset, length) + Content::min_stored(offset))
                    .saturating_sub(content.stored())
            }
            None => content.growth(offset, length),
        };
        self.check_space(write.ino, 0, growth)?;
        self.check_znode_length(
            write.ino,
            end.max(remainder.as_ref().map_or(size, Content::size)),
        )?;
        let counts_as_append = write.place == WritePosition::End && self.tree.level >= 2
            || !replace && self.tree.is_atomic(write.ino);
        let (zxid, now) = (self.zxid(), self.now());
        self.update_inode(write.ino, |inode| {
            if let Body::File(content) = &mut inode.body {
                if let Some(left) = remainder {
                    *content = left;
                    content.resize(offset.max(content.size()));
                }
                content.write(offset, &write.data);
            }
            if write.clear_set_id {
                inode.clear_set_id();
            }
            inode.touch_in_place(zxid, now, counts_as_append);
        });
        // The gap between the old end and the offset has changed too: it now reads as zeros.
        let from = if replace { 0 } else { offset.min(size) };
        let to = if replace { end.max(size) } else { end };
        // A batch holds hundreds of change lists, so avoid spare capacity.
        self.changes.reserve_exact(2);
        self.emit(if from < to {
            Change::Data { ino: write.ino, offset: from, length: to - from }
        } else {
            Change::Attributes { ino: write.ino }
        });
        self.track_write(write.ino);
        Ok(written)
    }

    /// Returns the offset of a write and, if it truncates, the content that survives the
    /// truncation.
    ///
    /// A deferred `O_TRUNC` logically precedes the writes that other clients made since the open.
    /// If those were all appends, only the original content is removed. Otherwise their data cannot
    /// be separated from the original content: an appending write then skips the truncation, and a
    /// positioned write replaces the file, so the last writer wins.
    pub fn resolve_write(
        &self,
        write: &Write,
        content: &Content,
    ) -> Result<(u64, Option<Content>), Refusal> {
        let (version, size, offset) = match write.place {
            WritePosition::At(offset) => return Ok((offset, None)),
            WritePosition::End => return Ok((content.size(), None)),
            WritePosition::Replace(offset) => return Ok((offset, Some(Content::empty()))),
            WritePosition::Truncated { version, size, offset } => (version, size, offset),
        };
        let (inode, mut remainder) = (self.inode(write.ino)?, Content::empty());
        if inode.version.get().saturating_sub(version) > inode.appends() {
            return Ok(offset.map_or((content.size(), None), |offset| (offset, Some(remainder))));
        }
        if size < content.size() {
            remainder.write(0, &content.read(size, content.size() - size));
        }
        Ok((offset.unwrap_or(remainder.size()), Some(remainder)))
    }

    /// Merges the bytes modified through a shared mapping into the file. Empty data changes nothing
    /// but still emits a change, so that the command becomes visible like a write.
    pub fn store(&mut self, stored: &Stored) -> Result<Reply, Refusal> {
        let content = self.writable_content(stored.ino)?;
        if stored.data.is_empty() {
            self.emit(Change::Attributes { ino: stored.ino });
            return Ok(Reply::Done);
        }
        let size = content.size();
        let mut merged = content.clone();
        let mut span = None;
        for (offset, data) in stored.runs().take_while(|(offset, _)| *offset < size) {
            let end = (offset + data.len() as u64).min(size);
            merged.write(offset, &data[..(end - offset) as usize]);
            span = Some((span.map_or(offset, |(from, _)| from), end));
        }
        let Some((from, to)) = span else { return Ok(Reply::Done) };
        self.check_space(stored.ino, 0, merged.stored().saturating_sub(content.stored()))?;
        let (zxid, now) = (self.zxid(), self.now());
        let is_atomic = self.tree.is_atomic(stored.ino);
        self.update_inode(stored.ino, |inode| {
            if let Body::File(content) = &mut inode.body {
                *content = merged;
            }
            inode.touch_in_place(zxid, now, is_atomic);
        });
        self.emit(Change::Stored { ino: stored.ino, offset: from, length: to - from });
        self.track_write(stored.ino);
        Ok(Reply::Done)
    }

    pub fn allocate(
        &mut self,
        ino: Ino,
        offset: u64,
        length: u64,
        mode: AllocateMode,
    ) -> Result<Reply, Refusal> {
        let content = self.writable_content(ino)?;
        if length == 0 {
            return Err(Refusal::Invalid);
        }
        let size = content.size();
        let (grows, zeroes) = match mode {
            AllocateMode::Grow => (true, false),
            AllocateMode::KeepSize => (false, false),
            AllocateMode::PunchHole => (false, true),
            AllocateMode::ZeroRange { keep_size } => (!keep_size, true),
        };
        let end = match mode {
            AllocateMode::PunchHole => offset.saturating_add(length),
            _ => self.check_growth(size, offset, length)?,
        };
        let new_size = if grows { size.max(end) } else { size };
        self.check_space(ino, 0, Content::min_stored(new_size).saturating_sub(content.stored()))?;
        self.check_znode_length(ino, new_size)?;
        let (zxid, now) = (self.zxid(), self.now());
        let is_atomic = self.tree.is_atomic(ino);
        self.update_inode(ino, |inode| {
            if let Body::File(content) = &mut inode.body {
                if zeroes {
                    content.punch(offset..end);
                }
                if new_size != size {
                    content.resize(new_size);
                }
            }
            inode.touch_in_place(zxid, now, is_atomic);
        });
        let from = if zeroes { offset.min(size) } else { size };
        let to = end.min(size).max(new_size);
        // As on ext4 and XFS, this counts as a data change even if no byte changed.
        self.emit(if from < to {
            Change::Data { ino, offset: from, length: to - from }
        } else {
            Change::Attributes { ino }
        });
        self.track_write(ino);
        Ok(Reply::Done)
    }

    /// Returns the content of a regular file that users may modify.
    ///
    /// # Errors
    /// `Stale`, `IsADirectory`, `Invalid` for other inode kinds, `NotPermitted` for reserved
    /// inodes and `/zk/zookeeper/config`.
    pub fn writable_content(&self, ino: Ino) -> Result<&Content, Refusal> {
        self.check_not_reserved(ino)?;
        if self.tree.is_server_list(ino) {
            return Err(Refusal::NotPermitted);
        }
        match &self.inode(ino)?.body {
            Body::File(content) => Ok(content),
            Body::Directory(_) => Err(Refusal::IsADirectory),
            _ => Err(Refusal::Invalid),
        }
    }

    /// Like [`Txn::check_size`], for a file of the given `size`. From level 2 on, a file that
    /// exceeds a lowered limit may still be changed within its current size.
    pub fn check_growth(&self, size: u64, offset: u64, length: u64) -> Result<u64, Refusal> {
        match offset.checked_add(length) {
            Some(end) if end <= size && self.tree.level >= 2 => Ok(end),
            _ => self.check_size(offset, length),
        }
    }

    /// Returns the end of the range.
    ///
    /// # Errors
    /// `FileTooBig` if it exceeds the file size limit.
    pub fn check_size(&self, offset: u64, length: u64) -> Result<u64, Refusal> {
        let end = offset.checked_add(length).ok_or(Refusal::FileTooBig)?;
        if end > self.tree.limits.file_bytes { Err(Refusal::FileTooBig) } else { Ok(end) }
    }
}

impl Stored {
    /// Returns each run of modified bytes with its file offset, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let is_changed =
            |at: usize| self.changed.get(at / 8).is_some_and(|bits| bits >> (at % 8) & 1 == 1);
        let mut at = 0;
        std::iter::from_fn(move || {
            let start = (at..self.data.len()).find(|&at| is_changed(at))?;
            at = (start..self.data.len()).find(|&at| !is_changed(at)).unwrap_or(self.data.len());
            Some((self.offset.saturating_add(start as u64), &self.data[start..at]))
        })
    }
}
