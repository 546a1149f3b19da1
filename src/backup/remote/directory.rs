//! Stores a `backup` directory through a replica.
//!
//! The client sends the listing in batches. The replica then asks for the data of the files piece
//! by piece, so none is sent if the replica lacks stored data.

use super::as_archive;
use super::call::disconnected;
use crate::backup::Backup;
use crate::backup::access::{Action, Caller, NodeAction};
use crate::backup::keepalive;
use crate::backup_api::delivered_files::NameHash;
use crate::backup_api::directory::{Data, DirectoryListing, ListedEntry, Remark, Work};
use crate::backup_api::streams::{DirectoryOutcome, StreamSink};
use crate::cluster::Cluster;
use crate::error::errno_of;
use crate::limits::{DIRECTORY_LISTING_BYTES_MAX, DIRECTORY_NAMES_MAX};
use crate::peers::rpc::call::{Call, Dial, Endpoint};
use crate::tree::StoredData;
use crate::util::threads;
use bincode::{Decode, Encode};
use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::io::Errno;
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::time::Duration;

pub(super) const SERVICE: Endpoint<Request, Reply> =
    Endpoint::new("backup-directory", Duration::from_secs(10));
/// The client may have to read a piece from a slow disk, or from other replicas.
const PIECE_TIMEOUT: Duration = Duration::from_secs(120);
const PIECE_BYTES: u64 = 512 << 10;
/// The items of a list in one frame. An entry can take 20 KiB.
const BATCH_ITEMS: usize = 32;
const NAMES_IN_BATCH: usize = 4096;

/// Do not reorder the variants: their position is the wire tag.
#[derive(Encode, Decode)]
pub(super) enum Request {
    /// Names the node. The parts of the listing follow.
    Begin(String),
    Entries(Vec<ListedEntry>),
    Aside(Vec<Data>),
    Remarks(Vec<Remark>),
    Written(Vec<NameHash>),
    /// Ends the listing.
    Store(Work),
    /// Answers [`Reply::More`]. It is empty at the end of the data.
    Piece(Vec<u8>),
}

/// Do not reorder the variants: their position is the wire tag.
#[derive(Encode, Decode)]
pub(super) enum Reply {
    KeepAlive,
    More,
    /// One batch of the outcome's list.
    Names(Vec<StoredData>),
    /// The outcome without its list, or an errno.
    Done(Result<DirectoryOutcome, i32>),
}

/// The client's side. `begin_archive` starts a stream for a replica of 0.1.9.
pub(super) fn store(
    dial: &Dial,
    node: &str,
    listing: &DirectoryListing,
    data: &mut dyn Read,
    begin_archive: impl FnOnce() -> io::Result<Box<dyn StreamSink>>,
) -> io::Result<DirectoryOutcome> {
    let mut call = match SERVICE.open(&**dial, &Request::Begin(node.to_owned())) {
        Err(error) if error.to_string().contains(&format!("no `{}` service", SERVICE.name)) => {
            return as_archive::store(listing, data, begin_archive);
        }
        call => call.map_err(disconnected)?,
    };
    send_listing(&mut call, listing).map_err(disconnected)?;

    let mut names = Vec::new();
    loop {
        match call.receive().map_err(disconnected)? {
            Reply::KeepAlive => {}
            Reply::More => {
                let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
                data.take(PIECE_BYTES).read_to_end(&mut piece)?;
                call.send(&Request::Piece(piece)).map_err(disconnected)?;
            }
            Reply::Names(more) => names.extend(more),
            Reply::Done(outcome) => {
                let mut outcome = outcome.map_err(io::Error::from_raw_os_error)?;
                *list_of(&mut outcome) = names;
                return Ok(outcome);
            }
        }
    }
}

fn send_listing(call: &mut Call, listing: &DirectoryListing) -> io::Result<()> {
    let DirectoryListing { entries, aside, remarks, work } = listing;
    let entries = entries.chunks(BATCH_ITEMS).map(|it| Request::Entries(it.into()));
    let aside = aside.chunks(BATCH_ITEMS).map(|it| Request::Aside(it.into()));
    let remarks = remarks.chunks(BATCH_ITEMS).map(|it| Request::Remarks(it.into()));
    let written = work.written.chunks(NAMES_IN_BATCH).map(|it| Request::Written(it.into()));
    let last = Request::Store(Work { written: Vec::new(), ..work.clone() });

    entries
        .chain(aside)
        .chain(remarks)
        .chain(written)
        .chain([last])
        .try_for_each(|it| call.send(&it))
}

fn list_of(outcome: &mut DirectoryOutcome) -> &mut Vec<StoredData> {
    let (DirectoryOutcome::Stored(_, list) | DirectoryOutcome::Lacks(list)) = outcome;
    list
}

/// What the thread that stores the snapshot has for the connection.
enum Event {
    WantsPiece,
    Ended(io::Result<DirectoryOutcome>),
}

/// The replica's side.
pub(super) fn serve(
    backup: Arc<Backup>,
    cluster: Arc<dyn Cluster>,
    mut call: Call,
) -> io::Result<()> {
    let caller = Caller::of(&call)?;
    let Request::Begin(node) = SERVICE.accept(&mut call)? else { return Err(Errno::PROTO.into()) };

    let action = Action::OnNode(&node, NodeAction::WriteStream);
    let permitted = backup.authorize(&*cluster, &caller, action).map_err(io::Error::from);
    let listing = receive_listing(&mut call, permitted.is_ok())?;
    if let Err(error) = permitted {
        return call.send(&Reply::Done(Err(errno_of(&error))));
    }

    let writer = backup.writer_of(&*cluster, &caller, &node);
    let (events, next_event) = bounded(1);
    let (pieces, next_piece) = bounded(1);
    threads::spawn_child("backup stream", move || {
        let mut data = Pieces { events: &events, next_piece, current: Cursor::default() };
        let outcome = backup.store_directory_for(writer, &node, &listing, &mut data);
        let _ = events.send(Event::Ended(outcome));
    })?;

    call.set_timeout(Some(PIECE_TIMEOUT))?;
    let mut outcome = loop {
        if let Event::Ended(outcome) =
            keepalive::await_result(&mut call, &Reply::KeepAlive, &next_event)?
        {
            break outcome;
        }

        call.send(&Reply::More)?;
        let Request::Piece(piece) = call.receive()? else { return Err(Errno::PROTO.into()) };
        let _ = pieces.send(piece);
    };

    let names = outcome.as_mut().map(|it| std::mem::take(list_of(it))).unwrap_or_default();
    names.chunks(NAMES_IN_BATCH).try_for_each(|it| call.send(&Reply::Names(it.into())))?;
    call.send(&Reply::Done(outcome.map_err(|error| errno_of(&error))))
}

/// Drops the listing as it arrives unless it `is_wanted`.
fn receive_listing(call: &mut Call, is_wanted: bool) -> io::Result<DirectoryListing> {
    let mut listing = DirectoryListing::default();
    let mut bytes = 0;

    loop {
        let request = call.receive()?;
        let mut size = bincode::enc::write::SizeWriter::default();
        let _ = bincode::encode_into_writer(&request, &mut size, bincode::config::standard());
        bytes += size.bytes_written;

        let longest = listing.entries.len().max(listing.aside.len()).max(listing.remarks.len());
        if bytes > DIRECTORY_LISTING_BYTES_MAX || longest > 2 * DIRECTORY_NAMES_MAX {
            log::error!("backup: the listing of a `backup` directory is too large");
            return Err(Errno::TOOBIG.into());
        }

        match request {
            Request::Store(work) => {
                listing.work = Work { written: listing.work.written, ..work };
                return Ok(listing);
            }
            _ if !is_wanted => {}
            Request::Entries(more) => listing.entries.extend(more),
            Request::Aside(more) => listing.aside.extend(more),
            Request::Remarks(more) => listing.remarks.extend(more),
            Request::Written(more) => listing.work.written.extend(more),
            Request::Begin(_) | Request::Piece(_) => return Err(Errno::PROTO.into()),
        }
    }
}

/// Reads the client's data through the thread that has the connection.
struct Pieces<'a> {
    events: &'a Sender<Event>,
    next_piece: Receiver<Vec<u8>>,
    current: Cursor<Vec<u8>>,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64 {
            let _ = self.events.send(Event::WantsPiece);
            self.current = Cursor::new(self.next_piece.recv().map_err(|_| Errno::NOTCONN)?);
        }
        self.current.read(buffer)
    }
}
