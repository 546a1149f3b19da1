//! Detects a truncated, empty or failed stream by parsing its format.
//!
//! A producer that dies at the other end of a connection often leaves no other sign. The first
//! bytes select the parser. Compressed streams are decompressed, because they end correctly around
//! a truncated input, as in `ssh db1 'pg_dump | gzip' > backup`. The parsers run on a thread of
//! their own, in bounded memory. A stream in an unknown format is accepted.
//!
//! The format follows from the first 1,024 bytes. A stream is complete on these conditions:
//!
//! - tar (V7, ustar, GNU, pax): Each header is valid, and an end-of-archive block follows the last
//!   member.
//! - gzip, zstd, xz, bzip2, lz4, lzip: Each member or frame ends, only zeros follow the last, and
//!   the content is nonempty and complete.
//! - zip: The end record is present.
//! - `pg_dump`, `pg_dumpall`, `mysqldump` as text: Each dump has its last line, outside table data,
//!   strings and routines.
//! - `sqlite3 .dump`: It has its `COMMIT;`, and reports no error.
//! - `pg_dump -Fc`: Each table in the table of contents has its data.
//!
//! A stream counts as empty if it is a cpio or zip archive without members, a tar archive with
//! nothing but directories, an SQLite dump without tables, or nothing at all. An incremental tar
//! archive is not empty if its directories list files. The same holds inside compression. A dump
//! counts as failed if it has the error line of `sqlite3`, `pg_dump`, `pg_dumpall`, `mysqldump` or
//! `mariadb-dump`.

mod archive;
mod compressed;
mod decoders;
mod empty;
mod format;
mod input;
mod listings;
mod pg_custom;
mod sql;
#[cfg(test)]
mod tests;
mod trailer;
mod zstd_frames;

pub use listings::Omitted;

use crate::backup::model::stored_text::Marker;
use crate::util::threads;
use compressed::Decompressed;
use crossbeam_channel::{Receiver, Sender, bounded};
use input::Input;
use listings::Search;
use std::io::{self, Read};

/// The number of leading bytes that identify a format.
const DETECT_BYTES: usize = 1024;
/// The number of writes that may wait for the parser.
const QUEUE_CAPACITY: usize = 8;
/// Compression inside compression is checked to this depth.
const LAYERS_MAX: usize = 2;

/// The reason why a stream is considered incomplete.
#[derive(Debug, thiserror::Error)]
pub enum StreamDefect {
    #[error("the {0} stream is truncated")]
    Truncated(&'static str),
    #[error("the {0} stream holds no data")]
    Empty(&'static str),
    #[error("the dump says that {0} has failed")]
    Failed(&'static str),
    /// Unlike the others, this may be what its writer meant.
    #[error("the {0} stream holds no data")]
    Hollow(&'static str),
    #[error("the archive is damaged: after {0} files, a header is invalid")]
    TarHeader(u64),
    #[error("the {format} stream is damaged: {cause}")]
    Damaged { format: &'static str, cause: String },
}

/// What a stream holds, as far as its format shows.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Content {
    #[default]
    Plausible,
    /// An archive of `tar -g`, full or incremental. It names the files that it leaves out.
    Listed(Omitted),
    /// Nothing inside an intact wrapping. The text has the marker of that.
    Empty(String),
    Defective(String),
}

impl Content {
    pub fn defect(&self) -> Option<String> {
        if let Content::Defective(why) = self { Some(why.clone()) } else { None }
    }

    fn of(parsed: io::Result<Content>) -> Content {
        let error = match parsed {
            Ok(content) => return content,
            Err(error) => error,
        };

        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(StreamDefect::Hollow(format)) => {
                Content::Empty(Marker::EMPTY.set(&format!("the {format} stream")))
            }
            _ => Content::Defective(error.to_string()),
        }
    }
}

/// Carries a compression layer's defect through the parser that reads from it.
impl From<StreamDefect> for io::Error {
    fn from(flaw: StreamDefect) -> io::Error {
        io::Error::other(flaw)
    }
}

/// Checks one stream while it is written.
pub struct TruncationChecker {
    /// `None` once the parser needs no more input.
    writes: Option<Sender<Vec<u8>>>,
    verdict: Receiver<Content>,
}

impl TruncationChecker {
    pub fn start() -> TruncationChecker {
        let (writes, received) = bounded(QUEUE_CAPACITY);
        let (sender, verdict) = bounded(1);
        let run = move || {
            let mut stream = Writes { received, current: io::Cursor::default() };
            let _ = sender.send(Content::of(check(&mut stream, 0)));
        };
        if let Err(error) = threads::spawn_child("backup check", run) {
            log::warn!("backup: {error}");
        }
        TruncationChecker { writes: Some(writes), verdict }
    }

    /// Passes `data` to the parser. Blocks while its queue is full.
    pub fn write(&mut self, data: &[u8]) {
        self.writes.take_if(|writes| writes.send(data.to_vec()).is_err());
    }

    /// Ends the stream.
    pub fn finish(&mut self) -> Content {
        self.writes = None;
        self.verdict
            .recv()
            .unwrap_or_else(|_| Content::Defective("its format could not be checked".to_owned()))
    }
}

/// The writes of a stream, as a reader.
struct Writes {
    received: Receiver<Vec<u8>>,
    current: io::Cursor<Vec<u8>>,
}

impl Read for Writes {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.current.read(buffer)? {
                0 if !buffer.is_empty() => match self.received.recv() {
                    Ok(data) => self.current = io::Cursor::new(data),
                    Err(_) => return Ok(0),
                },
                length => return Ok(length),
            }
        }
    }
}

/// Returns the name of the compression format of a stream that begins with `start`.
pub fn compression(start: &[u8]) -> Option<&'static str> {
    compressed::detect(start).map(|format| format.name)
}

/// Returns whether `stream` is an archive of `tar -g` that has saved one of the `omitted` files, or
/// may be. Reads only its listings.
pub fn holds_any(stream: &mut dyn Read, omitted: &Omitted) -> bool {
    let mut search = Search::new(omitted);
    // A defective archive holds no more than what precedes its defect.
    let _ = search_listings(stream, &mut search, 0);
    search.has_found
}

fn search_listings(stream: &mut dyn Read, search: &mut Search, layers: usize) -> io::Result<()> {
    let mut input = Input::new(stream);
    let start = input.peek(DETECT_BYTES)?;

    if archive::detect(start) {
        archive::walk(&mut input, search)?;
    } else if let Some(format) = compressed::detect(start).filter(|_| layers < LAYERS_MAX) {
        let mut content = Decompressed::new(format, input)?;
        let searched = search_listings(&mut content, search, layers + 1);
        search.has_found |= content.is_undecodable;
        searched?;
    }
    Ok(())
}

/// Parses a stream that lies inside `layers` layers of compression. Each error holds a
/// [`StreamDefect`].
fn check(stream: &mut dyn Read, layers: usize) -> io::Result<Content> {
    let mut input = Input::new(stream);
    let start = input.peek(DETECT_BYTES)?.to_vec();
    if archive::detect(&start) {
        archive::check(&mut input)
    } else if let Some(format) = compressed::detect(&start) {
        if layers == LAYERS_MAX {
            return Ok(Content::Plausible);
        }

        let mut content = Decompressed::new(format, input)?;
        let verdict = check_content(format.name, &mut content, layers);
        if content.is_undecodable { Ok(Content::Plausible) } else { verdict }
    } else if let Some(format) = empty::archive_without_members(&mut input)? {
        Err(StreamDefect::Hollow(format).into())
    } else {
        check_dump(&start, input).map(|()| Content::Plausible)
    }
}

/// Parses the formats that hold no further stream.
fn check_dump(start: &[u8], mut input: Input<'_>) -> io::Result<()> {
    if let Some(program) = sql::failed_program(start) {
        Err(StreamDefect::Failed(program).into())
    } else if start.starts_with(trailer::ZIP) {
        trailer::check_zip(&mut input)
    } else if start.starts_with(pg_custom::MAGIC) {
        pg_custom::check(&mut input)
    } else if let Some((dialect, offset)) = sql::find(start) {
        input.skip(offset as u64)?;
        sql::check(dialect, &mut input)
    } else {
        Ok(())
    }
}

/// Checks decompressed data. A defect of the compression layer takes precedence.
fn check_content(
    format: &'static str,
    content: &mut dyn Read,
    layers: usize,
) -> io::Result<Content> {
    let mut content = Input::new(content);
    if content.peek(1)?.is_empty() {
        return Err(StreamDefect::Empty(format).into());
    }
    let verdict = check(&mut content, layers + 1);
    content.skip(u64::MAX)?;
    verdict
}
