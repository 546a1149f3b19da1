//! Counters that are incremented under a lock: `flock` and `fcntl`, and tickets with a fence. Also
//! a lock on each host that is never released.

use super::client::{Client, read_number, write_number};
use crate::faults::history::{Content, HeldWrite, Increment, Lock, Span, Time, Trespass};
use crate::support::system::fgetxattr;
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

pub const TICKETS: &str = "lock/faults";
pub const FENCED: &str = "run/fenced";
pub const TRESPASSED: &str = "run/fenced/trespassed";

const HELD_WRITE_PAUSE: Duration = Duration::from_millis(200);

pub fn counter_path(lock: Lock) -> &'static str {
    match lock {
        Lock::File => "run/counter",
        Lock::Ticket => "run/fenced/counter",
    }
}

fn increment(lock: Lock) -> Increment {
    Increment { lock, token: 0, read: Content::Empty, held: None }
}

fn open_counter(client: &Client, lock: Lock) -> io::Result<File> {
    File::options().read(true).write(true).open(client.path(counter_path(lock)))
}

/// Waits for a lock whose holder no guard signals.
fn lock_first_byte(file: &File) -> io::Result<()> {
    let range =
        libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 1, l_pid: 0 };
    fcntl(file, FcntlArg::F_SETLKW(&range))?;
    Ok(())
}

pub fn increment_under_file_lock(client: &Client) {
    client.call(increment(Lock::File), |op| {
        let counter = open_counter(client, Lock::File)?;
        match client.roll(3) {
            _ if client.host().stops_holders() => lock_first_byte(&counter)?,
            0 => fcntl_lock(&counter, FlockOperation::LockExclusive)?,
            _ => flock(&counter, FlockOperation::LockExclusive)?,
        }
        critical_section(client, op, &counter, &counter)
    });
}

pub fn increment_under_ticket(client: &Client) {
    let path = client.path(&format!("{TICKETS}/{}", client.unique()));
    let mut ticket = None;
    let succeeded = client.call(increment(Lock::Ticket), |op| {
        let ticket = ticket.insert(File::create(&path)?);
        critical_section(client, op, ticket, &open_counter(client, Lock::Ticket)?)
    });
    if ticket.is_some() && remove_ticket(&path) && succeeded && client.roll(3) == 0 {
        client.call(Trespass, |_| {
            write_number(&File::options().write(true).open(client.path(TRESPASSED))?, 1)
        });
    }
}

/// Holds the lock for a while, so that faults hit its holders, and writes without checking whether
/// it is still held: keepfs has to refuse a write that comes too late (L8, L10).
fn critical_section(
    client: &Client,
    op: &mut Increment,
    locked: &File,
    counter: &File,
) -> io::Result<()> {
    let granted = Time::now();
    let token = fgetxattr(locked, "user.keepfs.token")?;
    op.token = String::from_utf8_lossy(&token).trim().parse().map_err(io::Error::other)?;
    op.read = read_number(counter)?;
    let number = op.read.number().ok_or(ErrorKind::InvalidData)?;
    sleep(Duration::from_millis([0, 10, 100, 400][client.roll(4)]));
    op.held = Some(Span::until_now(granted));
    write_number(counter, number + 1)
}

/// Locks this host's own file, and writes to it until the lock is lost or the run ends.
pub fn hold_and_write(client: &Client) {
    let mut confirmed = Time::now();
    let path = client.path(&format!("run/held-{}", client.host().name()));
    let Ok(file) = File::options().create(true).truncate(false).write(true).open(path) else {
        return;
    };
    if lock_first_byte(&file).is_err() {
        return;
    }

    let pause = HELD_WRITE_PAUSE * client.assignment.stage.pause_factor;
    let mut errno = None;
    while !HeldWrite::ends_lock(errno) && !client.stops_within(pause) {
        let start = Time::now();
        let write = |_: &mut HeldWrite| {
            write_number(&file, client.unique()).inspect_err(|error| errno = error.raw_os_error())
        };
        if client.call(HeldWrite { confirmed }, write) {
            confirmed = start;
        }
    }
}

/// Retries until the ticket is gone. Returns true if this call's own `unlink` removed it.
fn remove_ticket(path: &Path) -> bool {
    loop {
        match fs::remove_file(path) {
            Ok(()) => return true,
            Err(error) if error.kind() == ErrorKind::NotFound => return false,
            Err(_) => sleep(Duration::from_millis(100)),
        }
    }
}
