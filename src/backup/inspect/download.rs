//! Opens a stream, a file or a directory of a snapshot as bytes of a known length.
//!
//! Data is read only as the caller takes it. Lost data is never skipped or filled in: the read
//! fails, so the download falls short of its length.

use super::archive::{END_BYTES, Layout};
use super::contents::{children, find, manifest};
use super::errors::shown;
use crate::backup::Backup;
use crate::backup::engine::StreamReader;
use crate::backup::error::error_text;
use crate::backup::read::browse::Browser;
use crate::backup_api::backups::{BackupError, Content, Download, DownloadInfo};
use crate::backup_api::snapshots::{Snapshot, SnapshotEntry};
use crate::backup_api::streams::{StreamSource, wait};
use crate::tree::Kind;
use crate::util::escape;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::sync::Arc;

/// The most downloads that a replica serves at once. Each may hold a repository's index.
const DOWNLOADS_MAX: usize = 8;

type Reader = Box<dyn Read + Send>;

/// Counts the downloads in progress: each holds a reference.
#[derive(Default)]
pub struct Slots(Arc<()>);

impl Slots {
    pub fn take(&self) -> Result<Slots, BackupError> {
        let slot = Slots(self.0.clone());
        let busy = format!("{DOWNLOADS_MAX} downloads are in progress: try again when one ends");
        let is_free = Arc::strong_count(&self.0) <= 1 + DOWNLOADS_MAX;
        is_free.then_some(slot).ok_or(BackupError::Unavailable(busy))
    }
}

pub fn open(
    backup: &Backup,
    slot: Slots,
    of: &Snapshot,
    content: &Content,
) -> Result<Download, BackupError> {
    let manifest = manifest(&backup.browser, of)?;
    let Download { mut info, reader } = match content {
        Content::Path(path) => open_path(&backup.browser, of, path)?,
        Content::Stream if manifest.has_stream() => {
            backup.repositories.existing(&of.node, &*backup.catalog)?.key()?;
            let source = backup.streams.open(of.node.clone(), manifest.snapshot, manifest.bytes)?;
            let read = move |at, length: usize| {
                wait(|done| source.read(at, length.try_into().unwrap_or(u32::MAX), done))
            };
            let info = DownloadInfo { file_name: whole_name(of), bytes: manifest.bytes };
            Download { info, reader: Box::new(Sequential { read, offset: 0 }) }
        }
        Content::Stream => {
            return Err(BackupError::Invalid(format!(
                "snapshot {} is no stream: name a path",
                of.manifest
            )));
        }
    };
    if !manifest.is_whole() {
        info.file_name.splice(..0, format!("{}-", manifest.state.name()).into_bytes());
    }
    let mut reader = BufReader::new(Tracked { reader, of: of.clone(), _slot: slot });
    reader.fill_buf().map_err(|error| BackupError::Unavailable(error.to_string()))?;
    Ok(Download { info, reader: Box::new(reader) })
}

fn whole_name(of: &Snapshot) -> Vec<u8> {
    format!("{}-{}", of.node, of.manifest).into_bytes()
}

fn open_path(browser: &Arc<Browser>, of: &Snapshot, path: &[u8]) -> Result<Download, BackupError> {
    let (name, top) = match find(browser, of, path)? {
        None => (whole_name(of), children(browser, of, None)?),
        Some(entry) if entry.kind == Kind::Directory => (entry.name.clone(), [entry].into()),
        Some(file) if file.kind == Kind::File => {
            let reader = open_file(browser, of, &file)?;
            let info = DownloadInfo { file_name: file.name, bytes: file.size };
            return Ok(Download { info, reader });
        }
        Some(_) => {
            let text = format!("{} is neither a regular file nor a directory", shown(path));
            return Err(BackupError::Invalid(text));
        }
    };
    let layout = Layout::new(browser.clone(), of.clone(), top);
    let bytes = layout.clone().length()?;
    let (browser, of, current) = (browser.clone(), of.clone(), Box::new(io::empty()));
    Ok(Download {
        info: DownloadInfo { file_name: [&name[..], b".tar"].concat(), bytes },
        reader: Box::new(Archive { browser, of, layout, current, remaining: bytes }),
    })
}

fn open_file(
    browser: &Arc<Browser>,
    of: &Snapshot,
    file: &SnapshotEntry,
) -> Result<Reader, BackupError> {
    let (reader, name) = (browser.open_file(of, file)?, shown(&file.name));
    let read = move |at, length| {
        let failed = |error| io::Error::other(format!("file {name}: {}", error_text(&error)));
        reader.read_at(at, length).map_err(failed)
    };
    Ok(Box::new(Sequential { read, offset: 0 }))
}

/// Reads in order through a function that takes an offset and a length.
struct Sequential<F> {
    read: F,
    offset: u64,
}

impl<F: Fn(u64, usize) -> io::Result<Vec<u8>>> Read for Sequential<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (self.read)(self.offset, buffer.len())?.as_slice().read(buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Fills a layout with the files' data.
struct Archive {
    browser: Arc<Browser>,
    of: Snapshot,
    layout: Layout,
    current: Reader,
    /// The announced bytes after those of `current`.
    remaining: u64,
}

impl Archive {
    fn next_part(&mut self) -> Result<Reader, BackupError> {
        match self.layout.next_member()? {
            None if self.remaining == END_BYTES => {
                Ok(Box::new(io::repeat(0).take(std::mem::take(&mut self.remaining))))
            }
            Some(member) if member.length() <= self.remaining - END_BYTES => {
                self.remaining -= member.length();
                let data = match &member.file {
                    Some(file) => open_file(&self.browser, &self.of, file)?,
                    None => Box::new(io::empty()),
                };
                let padding = io::repeat(0).take(member.padding());
                Ok(Box::new(Cursor::new(member.headers).chain(data).chain(padding)))
            }
            // Sizes come from the index, which a repair can change.
            _ => Err(BackupError::Unavailable("a file's size changed during the download".into())),
        }
    }
}

impl Read for Archive {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.current.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.remaining == 0 {
                return Ok(count);
            }
            self.current = self.next_part().map_err(io::Error::other)?;
        }
    }
}

/// Holds a download's slot, and logs its failure, whose cause the client cannot be told.
struct Tracked {
    reader: Reader,
    of: Snapshot,
    _slot: Slots,
}

impl Read for Tracked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).map_err(|error| {
            let Snapshot { node, manifest } = &self.of;
            let text = escape::message(format!("cannot download from {node}@{manifest}: {error}"));
            log::error!("backup: {text}");
            io::Error::other(text)
        })
    }
}
