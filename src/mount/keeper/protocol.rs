//! The protocol of a keeper's socket, which daemons of different versions speak.
//!
//! The keeper sends one byte, the [`VERSION`], with the descriptors of [`Shared`] attached, and
//! then a [`Greeting`] as one line of JSON. The client can send [`EXPIRE`] and [`RETIRE`]. The
//! keeper echoes each when it is done. The echo of the latter is followed by the [`TimeLeft`] of
//! the resent requests, in bincode.

use super::notes::Notes;
use crate::mount::holdings::HoldingsFile;
use crate::mount::options::Options;
use crate::mount::pending::request_timeout::TimeLeft;
use crate::mount::saved::TooOld;
use crate::util::short_path::with_short_path;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg, sockopt,
};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The version of the protocol, the journals, the holdings and the header of the notes.
const VERSION: u8 = 2;
/// Voids the saved locks. Without a session, also fails the calls with which jobs check locks.
pub(super) const EXPIRE: u8 = b'e';
/// Makes the keeper exit.
pub(super) const RETIRE: u8 = b'r';
const DESCRIPTORS: usize = 5;
const GREETING_BYTES_MAX: u64 = 1 << 20;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The descriptors that pass from daemon to keeper to daemon.
pub(crate) struct Shared {
    /// The connection. Nobody reads from this descriptor, only from clones of it.
    pub device: File,
    /// The journal of the lookup counts, by inode.
    pub lookups: File,
    /// The journal of the inodes that are open only for reading, by handle.
    pub readers: File,
    pub notes: Notes,
    pub holdings: Arc<HoldingsFile>,
}

impl Shared {
    /// Creates the files for a new connection.
    pub fn new(device: File) -> io::Result<Shared> {
        let create = |name: &str| memfd_create(name, MemfdFlags::CLOEXEC).map(File::from);
        let notes = Notes(create("keepfs-notes")?);
        notes.clear()?;

        let lookups = create("keepfs-lookups")?;
        let readers = create("keepfs-readers")?;
        let holdings = Arc::new(HoldingsFile::create()?);
        Ok(Shared { device, lookups, readers, notes, holdings })
    }
}

/// The request by which mount(8) asks a replica for an additional mount.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MountRequest {
    /// The absolute path of the mount point.
    pub point: PathBuf,
    /// Mount options in `/etc/fstab` syntax.
    options: String,
    subtree: Option<String>,
    source: Option<String>,
}

impl MountRequest {
    pub fn options(&self) -> Result<Options, String> {
        let mut options: Options = self.options.parse()?;
        options.subtree = self.subtree.clone().or(options.subtree);
        options.source = options.source.or(self.source.clone());
        Ok(options)
    }
}

/// What a successor must know about a mount.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Description {
    pub point: PathBuf,
    /// The filesystem's `MAJOR:MINOR`.
    pub device: String,
    /// The inode of the mounted directory.
    pub root: u64,
    /// What cannot change while the filesystem is mounted.
    pub fixed: Vec<String>,
    /// `None` for the mount in the daemon's settings.
    pub request: Option<MountRequest>,
    /// The flags that were agreed at INIT.
    pub capabilities: u64,
    pub supports_inc_epoch: bool,
    /// The number of daemons that have served the mount before.
    pub generation: u64,
    /// How long requests wait for a daemon.
    pub patience: Duration,
    /// The kernel's timeout for this connection.
    pub request_timeout: Option<Duration>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub mount: Description,
    /// The pid of the daemon that started the keeper.
    pub daemon: u32,
    /// The time until requests fail. `None` while the daemon serves the mount.
    pub patience_left: Option<Duration>,
}

impl Greeting {
    pub(super) fn send(&self, mut stream: &UnixStream, shared: &Shared) -> io::Result<()> {
        let files = [
            &shared.device,
            &shared.lookups,
            &shared.readers,
            &shared.notes.0,
            &shared.holdings.file,
        ];
        send_files(stream, &files)?;

        writeln!(stream, "{}", serde_json::to_string(self)?)
    }
}

/// A connection on which the greeting has arrived.
pub(crate) struct Contact {
    pub greeting: Greeting,
    pub shared: Shared,
    pub(super) stream: UnixStream,
}

/// What a keeper leaves to the next daemon.
pub(crate) struct Retired {
    pub shared: Shared,
    pub time_left: TimeLeft,
}

impl Contact {
    /// Connects to a keeper of this user. Fails with [`TooOld`] if it speaks an earlier protocol.
    pub fn open(socket: &Path) -> io::Result<Contact> {
        let stream = with_short_path(socket, |short| UnixStream::connect(short))?;
        check_user(&stream)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Contact::receive(stream)
    }

    pub(super) fn receive(stream: UnixStream) -> io::Result<Contact> {
        let Parcel { version, files } = receive_files(&stream)?;
        if version < VERSION {
            return Err(io::Error::other(TooOld));
        }

        let (VERSION, Ok([device, lookups, readers, notes, holdings])) =
            (version, <[File; DESCRIPTORS]>::try_from(files))
        else {
            let why = format!("it speaks protocol {version}, and this keepfs {VERSION}");
            return Err(io::Error::new(ErrorKind::InvalidData, why));
        };

        let line = read_greeting(&stream)?;
        let holdings = Arc::new(HoldingsFile::new(holdings));
        let shared = Shared { device, lookups, readers, notes: Notes(notes), holdings };
        Ok(Contact { greeting: serde_json::from_str(&line)?, shared, stream })
    }

    /// See [`EXPIRE`].
    pub fn expire(&self) -> io::Result<()> {
        self.call(EXPIRE)
    }

    /// Ends the keeper. The connection ends too, once nobody has the returned descriptors.
    pub fn retire(self) -> io::Result<Retired> {
        self.call(RETIRE)?;

        let mut rest = BufReader::new(&self.stream);
        let time_left = bincode::decode_from_std_read(&mut rest, bincode::config::standard());
        Ok(Retired { shared: self.shared, time_left: time_left.unwrap_or_default() })
    }

    fn call(&self, request: u8) -> io::Result<()> {
        let mut stream = &self.stream;
        stream.write_all(&[request])?;
        stream.read_exact(&mut [0])
    }
}

/// Reads nothing beyond the line: a daemon may have sent its last message before its keeper runs.
fn read_greeting(stream: &UnixStream) -> io::Result<String> {
    let mut line = String::new();
    BufReader::with_capacity(1, stream.take(GREETING_BYTES_MAX)).read_line(&mut line)?;
    Ok(line)
}

/// One byte with descriptors attached.
pub(super) struct Parcel {
    version: u8,
    pub files: Vec<File>,
}

pub(super) fn send_files(stream: &UnixStream, files: &[&File]) -> io::Result<()> {
    let descriptors = Vec::from_iter(files.iter().map(|file| file.as_fd()));
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));

    sendmsg(stream, &[IoSlice::new(&[VERSION])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

pub(super) fn receive_files(stream: &UnixStream) -> io::Result<Parcel> {
    let mut version = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let bytes = &mut [IoSliceMut::new(&mut version)];
    if recvmsg(stream, bytes, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes == 0 {
        return Err(ErrorKind::ConnectionReset.into());
    }

    let files = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(all)) => all.map(File::from).collect(),
        _ => Vec::new(),
    };
    Ok(Parcel { version: version[0], files })
}

/// Fails unless the peer has this process's user.
pub(super) fn check_user(stream: &UnixStream) -> io::Result<()> {
    if sockopt::socket_peercred(stream)?.uid != rustix::process::geteuid() {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "it belongs to another user"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_keeper_finds_the_message_after_the_greeting() {
        let (mut daemon, keeper) = UnixStream::pair().unwrap();
        daemon.write_all(b"greeting\ncloses").unwrap();
        drop(daemon);

        assert_eq!(read_greeting(&keeper).unwrap(), "greeting\n");
        assert_eq!(io::read_to_string(keeper).unwrap(), "closes");
    }
}
