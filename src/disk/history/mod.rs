//! The history's files, in `DATA/history`: [`segment`]s of blocks, each with an [`index`].
//!
//! A segment is named `ZXID-STAMP` after the point where it starts. Each block starts where the one
//! before it ends. A [`reader`] verifies that, which lets it run beside the writer.

mod index;
mod reader;
mod segment;

pub(crate) use reader::{Directory, End};

use crate::tree::history::{Block, Keys, Position};
use crate::util::fsync;
use index::{Index, Query};
use segment::{
    HEADER_BYTES, INDEX_EXTENSION, MAGIC, Segment, TEMPORARY, create, list, write_frame,
};
use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

/// The name of the directory in the data directory.
pub(crate) const DIRECTORY: &str = "history";

/// The writer's side of the directory. After an error, call [`Segments::clear`].
pub(crate) struct Segments {
    directory: Arc<Directory>,
    /// Oldest first.
    pub all: VecDeque<Segment>,
    /// The newest segment, while it takes more blocks.
    open: Option<File>,
}

impl Segments {
    pub fn new(directory: Arc<Directory>) -> Segments {
        Segments { directory, all: VecDeque::new(), open: None }
    }

    /// Loads the directory and drops the blocks after `position`. Returns `false` if no block ends
    /// there, in which case the rest is of no use. What remains is durable.
    pub fn resume_at(&mut self, position: Position) -> io::Result<bool> {
        let _ = fs::remove_file(self.directory.path.join(TEMPORARY));
        self.all = list(&self.directory.path)?.into();
        while let Some(later) = self.all.back().filter(|last| last.zxid >= position.zxid) {
            self.remove(later)?;
            self.all.pop_back();
        }

        let is_resumed = self.cut_at(position)?;
        self.load_indexes()?;
        if is_resumed {
            self.sync_newest()?;
        }
        Ok(is_resumed)
    }

    /// Syncs the only segment that an earlier process may not have sealed.
    fn sync_newest(&self) -> io::Result<()> {
        let directory = &self.directory.path;
        let Some(newest) = self.all.back() else { return Ok(()) };

        let paths = [newest.path(directory), directory.clone(), directory.join("..")];
        fsync::at_once(&paths, &|path| fsync::sync_file(path))
    }

    fn cut_at(&mut self, position: Position) -> io::Result<bool> {
        let directory = &self.directory.path;
        let Some(last) = self.all.back_mut() else { return Ok(true) };

        let mut end = MAGIC.len() as u64;
        for block in last.read(directory)? {
            end += (HEADER_BYTES + block.len()) as u64;
            if Block::head(&block).is_none_or(|head| head.to != position) {
                continue;
            }
            if end != last.bytes {
                unless_missing(fs::remove_file(last.index_path(directory)))?;
                File::options().write(true).open(last.path(directory))?.set_len(end)?;
                last.bytes = end;
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Notes the segments without an index, and removes the indexes without a segment. A release
    /// that knows no indexes leaves both.
    fn load_indexes(&mut self) -> io::Result<()> {
        let directory = &self.directory.path;
        for segment in &mut self.all {
            let path = segment.index_path(directory);
            segment.index_bytes = fs::metadata(&path).map_or(0, |file| file.len());
            if index::find(&path, &Query::new(&Keys::default())).is_none() {
                self.directory.unindexed.lock().insert(segment.zxid);
            }
        }

        for entry in fs::read_dir(directory).into_iter().flatten() {
            let path = entry?.path();
            let is_index = path.extension().is_some_and(|it| it == INDEX_EXTENSION);
            if is_index && !path.with_extension("").exists() {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Builds the index of the newest segment that needs one.
    pub fn index_one(&mut self) -> io::Result<()> {
        let directory = &self.directory.path;
        let zxid = self.directory.unindexed.lock().pop_last();
        let sealed = self.all.len() - usize::from(self.open.is_some());
        let Some(segment) = self.all.iter_mut().take(sealed).find(|it| Some(it.zxid) == zxid)
        else {
            return Ok(());
        };

        let index = Index::of(&segment.read(directory)?);
        segment.index_bytes = index.store(&segment.index_path(directory))?;
        Ok(())
    }

    pub fn bytes(&self) -> u64 {
        self.all.iter().map(|segment| segment.bytes + segment.index_bytes).sum()
    }

    /// Returns where the oldest segment starts, unless there is none or it is damaged.
    pub fn start(&self) -> io::Result<Option<Position>> {
        let Some(oldest) = self.all.front() else { return Ok(None) };
        let blocks = oldest.read(&self.directory.path)?;
        Ok(blocks.first().and_then(|block| Block::head(block)).map(|head| head.from))
    }

    /// Appends an encoded block that starts at `from`.
    pub fn append(&mut self, from: Position, block: &[u8]) -> io::Result<()> {
        if self.open.is_none() {
            let segment = self.new_segment(from)?;
            self.open = Some(create(&segment.path(&self.directory.path))?);
            self.all.push_back(segment);
        }
        if let (Some(file), Some(segment)) = (&mut self.open, self.all.back_mut()) {
            let header = write_frame(file, block)?;
            segment.bytes += (HEADER_BYTES + block.len()) as u64;
            self.directory.open_index.lock().add(header, block);
        }
        Ok(())
    }

    /// Durably adds a segment of encoded blocks that lead from `from` to the oldest segment.
    pub fn prepend(&mut self, from: Position, blocks: &[Vec<u8>]) -> io::Result<()> {
        let mut segment = self.new_segment(from)?;
        replace(&self.directory, &mut segment, blocks)?;
        self.all.push_front(segment);
        Ok(())
    }

    fn new_segment(&self, from: Position) -> io::Result<Segment> {
        match DirBuilder::new().mode(0o700).create(&self.directory.path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        if self.all.is_empty() {
            fsync::sync_name(&self.directory.path)?;
        }

        Ok(Segment {
            zxid: from.zxid,
            stamp: from.stamp,
            bytes: MAGIC.len() as u64,
            index_bytes: 0,
        })
    }

    /// Makes the newest segment durable. The next block starts another.
    pub fn seal(&mut self) -> io::Result<()> {
        let (Some(file), Some(segment)) = (self.open.take(), self.all.back_mut()) else {
            return Ok(());
        };

        let mut index = self.directory.open_index.lock();
        segment.index_bytes = index.store(&segment.index_path(&self.directory.path))?;
        *index = Index::default();
        drop(index);

        // Storing the index has synced the directory.
        file.sync_data()
    }

    pub fn remove_oldest(&mut self) -> io::Result<()> {
        let Some(oldest) = self.all.pop_front() else { return Ok(()) };
        if self.all.is_empty() {
            self.close();
        }
        self.remove(&oldest)
    }

    fn remove(&self, segment: &Segment) -> io::Result<()> {
        unless_missing(fs::remove_file(segment.index_path(&self.directory.path)))?;
        unless_missing(fs::remove_file(segment.path(&self.directory.path)))
    }

    /// Forgets the open segment.
    fn close(&mut self) {
        self.open = None;
        *self.directory.open_index.lock() = Index::default();
    }

    /// Removes the directory with all segments.
    pub fn clear(&mut self) -> io::Result<()> {
        self.all.clear();
        self.close();
        unless_missing(fs::remove_dir_all(&self.directory.path))
    }

    /// Runs `edit` on every block, and durably replaces the segments where it returns `true`.
    pub fn rewrite(&mut self, mut edit: impl FnMut(&mut Block) -> bool) -> io::Result<()> {
        self.seal()?;
        for segment in &mut self.all {
            let mut blocks = segment.read(&self.directory.path)?;
            let mut is_edited = false;
            for bytes in &mut blocks {
                let mut block = Block::from_bytes(bytes).ok_or(ErrorKind::InvalidData)?;
                if edit(&mut block) {
                    (*bytes, is_edited) = (block.to_bytes(), true);
                }
            }
            if is_edited {
                replace(&self.directory, segment, &blocks)?;
            }
        }
        Ok(())
    }
}

/// Makes `blocks` the content of a segment, atomically and durably.
fn replace(directory: &Directory, segment: &mut Segment, blocks: &[Vec<u8>]) -> io::Result<()> {
    let directory = &directory.path;
    segment.index_bytes = Index::of(blocks).store(&segment.index_path(directory))?;

    segment.bytes = segment::replace(&segment.path(directory), |file| {
        file.write_all(MAGIC)?;
        blocks.iter().try_for_each(|block| write_frame(file, block).map(drop))
    })?;
    Ok(())
}

fn unless_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
