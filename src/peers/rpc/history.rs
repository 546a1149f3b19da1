//! The calls through which a host reads a replica's history. The caller sends its request, receives
//! blocks from the newest to the oldest, and hangs up when it has enough.

use super::call::{Call, Endpoint};
use crate::tree::Zxid;
use crate::tree::history::Selection;
use bincode::{Decode, Encode};
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

pub(crate) const SERVICE: Endpoint<Selection, Transfer> = Endpoint::new("history-select", TIMEOUT);
/// How long the replica may stay silent. It waits less than that for its disk and its peers.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Takes an encoded block, and returns whether it wants the next one.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> bool;

/// A replica's messages. A variant's position is its wire tag.
#[derive(Encode, Decode)]
pub(crate) enum Transfer {
    /// A block of this length follows as a byte stream.
    Block {
        bytes: u64,
    },
    End(Result<(), String>),
}

/// Reads all records back from `from`.
pub(crate) fn read_back(
    dial: &dyn Fn(&str) -> io::Result<Call>,
    from: Zxid,
    each: Sink<'_>,
) -> io::Result<()> {
    select(dial, &Selection::everything(from), each)
}

/// Reads the selected records.
pub(crate) fn select(
    dial: &dyn Fn(&str) -> io::Result<Call>,
    selection: &Selection,
    each: Sink<'_>,
) -> io::Result<()> {
    receive(SERVICE.open(dial, selection)?, each)
}

/// Receives the blocks that [`send`] sends.
pub(crate) fn receive(mut call: Call, each: Sink<'_>) -> io::Result<()> {
    loop {
        let length = match call.receive()? {
            Transfer::Block { bytes } => bytes,
            Transfer::End(result) => return result.map_err(io::Error::other),
        };

        let mut block = Vec::new();
        if Read::by_ref(&mut call).take(length).read_to_end(&mut block)? as u64 != length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if !each(&block) {
            return Ok(());
        }
    }
}

/// Answers a call with the blocks that `read` yields.
pub(crate) fn send(
    mut call: Call,
    read: impl FnOnce(Sink<'_>) -> io::Result<()>,
) -> io::Result<()> {
    // The caller's reader may be waiting for a pager.
    call.set_timeout(None)?;

    let mut sent = Ok(());
    let read = read(&mut |block| {
        let announced = call.send(&Transfer::Block { bytes: block.len() as u64 });
        sent = announced.and_then(|()| call.write_all(block));
        sent.is_ok()
    });

    // The caller may have hung up.
    let _ = sent.and_then(|()| call.send(&Transfer::End(read.map_err(|it| it.to_string()))));
    Ok(())
}
