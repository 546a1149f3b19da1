//! Looks through what other processes have open, and is held up by none of it.
//!
//! To look at a descriptor holds its file for a moment. If its process closes it just then, the
//! last step of that `close` is left to who looks, and may take as long as the file's filesystem
//! likes. So a thread of its own looks, and is left behind if it gets stuck: what it was looking at
//! is closed by then. Or it is an `epoll`, which says nothing while it asks such a filesystem.

use super::processes::{self, Progress, field};
use super::{Descriptor, descriptors};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// How long a look, a matter of microseconds, may take before its thread is asked after.
const PATIENCE: Duration = Duration::from_secs(5);
/// The same where to overlook something does little harm, and others wait.
const GLANCE: Duration = Duration::from_millis(250);

/// The descriptors that [`glance`] is at, by thread and number, and since when.
static GLANCES: Mutex<BTreeMap<(u32, RawFd), Instant>> = Mutex::new(BTreeMap::new());

/// What is looked through, in order.
pub type Items<Item> = Box<dyn Iterator<Item = Item> + Send>;
/// Whether this is what is sought.
pub type Judge<Found> = Box<dyn FnMut(Found) -> bool + Send>;

struct Search<Item, Found> {
    items: Items<Item>,
    is_it: Judge<Found>,
    /// The thread that looks: its number in this search, and its id.
    looker: (u32, u32),
    /// How many looks there have been.
    looks: u64,
}

/// Whether `is_it` says so of one of the first `most` descriptors of one of these processes: it is
/// given the process, and the descriptor's `fdinfo`, or `None` for all of them where the daemon may
/// not look.
pub fn any_descriptor(
    processes: Items<u32>,
    most: usize,
    is_it: Judge<(u32, Option<String>)>,
) -> bool {
    any(Box::new(processes.flat_map(move |process| looks(process).take(most))), look, is_it)
}

/// `fdinfo` of one descriptor of a process.
pub fn descriptor(process: u32, number: u32) -> Option<String> {
    let found = Arc::<Mutex<Option<String>>>::default();
    let note = Arc::clone(&found);
    let at = Look::At(process, Descriptor { process, number: number.try_into().ok()? });
    let keep = Box::new(move |(_, info): (u32, Option<String>)| {
        *note.lock() = info;
        true
    });
    any(Box::new(std::iter::once(at)), look, keep);
    found.lock().take()
}

/// The flags of `open` that a descriptor with this `fdinfo` has.
pub fn open_flags(fdinfo: &str) -> Option<i32> {
    i32::from_str_radix(field(fdinfo, "flags:")?, 8).ok()
}

/// Whether a descriptor with this `fdinfo` is open for writing.
pub fn is_for_writing(fdinfo: &str) -> bool {
    open_flags(fdinfo).is_some_and(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY)
}

/// What there is to look at in a process.
enum Look {
    At(u32, Descriptor),
    /// The daemon may not look.
    Hidden(u32),
}

fn looks(process: u32) -> Items<Look> {
    match descriptors(process) {
        Ok(descriptors) => Box::new(descriptors.map(move |found| Look::At(process, found))),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Box::new(std::iter::once(Look::Hidden(process)))
        }
        Err(_) => Box::new(std::iter::empty()),
    }
}

/// A process, and the `fdinfo` of one of its descriptors, or nothing where that is hidden.
fn look(at: Look) -> Option<(u32, Option<String>)> {
    match at {
        Look::At(process, descriptor) => Some((process, Some(descriptor.info()?))),
        Look::Hidden(process) => Some((process, None)),
    }
}

/// Whether `is_it` says so of what `look` finds at one of the items; also if there is no thread to
/// look. Not for a thread that serves requests.
pub fn any<Item: 'static, Found: 'static>(
    items: Items<Item>,
    look: fn(Item) -> Option<Found>,
    is_it: Judge<Found>,
) -> bool {
    any_within(PATIENCE, items, look, is_it)
}

/// What `look` finds at the items, but for those that hold it up; nothing if there is no thread to
/// look. Not for a thread that serves requests.
pub fn all<Item: 'static, Found: Send + 'static>(
    items: Items<Item>,
    look: fn(Item) -> Option<Found>,
) -> Vec<Found> {
    let (note, noted) = channel();
    any_within(GLANCE, items, look, Box::new(move |found| note.send(found).is_err()));
    noted.try_iter().collect()
}

/// `fdinfo` for the looks of [`all`], which come again and again: a descriptor that holds one of
/// them up costs the next ones no time and no thread (`WouldBlock`).
pub fn glance(id: u32, number: RawFd) -> io::Result<String> {
    let since = *GLANCES.lock().entry((id, number)).or_insert_with(Instant::now);
    if since.elapsed() >= GLANCE {
        return Err(ErrorKind::WouldBlock.into());
    }
    let info = super::descriptor(id, number);
    GLANCES.lock().remove(&(id, number));
    info
}

fn any_within<Item: 'static, Found: 'static>(
    patience: Duration,
    items: Items<Item>,
    look: fn(Item) -> Option<Found>,
    is_it: Judge<Found>,
) -> bool {
    let search = Arc::new(Mutex::new(Search { items, is_it, looker: (0, 0), looks: 0 }));
    let (tell, told) = channel();
    let mut looks = 0;
    let mut is_looking = start(&search, look, &tell);
    while is_looking {
        match told.recv_timeout(patience) {
            Ok(found) => return found,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let mut now = search.lock();
        let has_stopped = now.looks == looks;
        looks = now.looks;
        if has_stopped && processes::progress(now.looker.1) != Progress::Running {
            now.looker.0 += 1;
            drop(now);
            is_looking = start(&search, look, &tell);
        }
    }
    true
}

/// A thread that looks, until another one does. False if there is none to be had.
fn start<Item: 'static, Found: 'static>(
    search: &Arc<Mutex<Search<Item, Found>>>,
    look: fn(Item) -> Option<Found>,
    tell: &Sender<bool>,
) -> bool {
    let (search, tell) = (Arc::clone(search), tell.clone());
    let number = search.lock().looker.0;
    let work = move || {
        search.lock().looker.1 = super::this_thread();
        while search.lock().looker.0 == number {
            let Some(item) = search.lock().items.next() else {
                let _ = tell.send(false);
                return;
            };
            let found = look(item);
            let mut search = search.lock();
            search.looks += 1;
            // Also what was found late counts, if anybody still asks.
            if found.is_some_and(|found| (search.is_it)(found)) {
                let _ = tell.send(true);
                return;
            }
        }
    };
    std::thread::Builder::new().name("keepfs-look".into()).spawn(work).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn see(item: u32) -> Option<u32> {
        // As the close of a file on a server that is gone.
        if item == 2 {
            std::thread::sleep(Duration::from_secs(60));
        }
        (item != 3).then_some(item)
    }

    fn finds(wanted: u32) -> bool {
        let is_it = Box::new(move |found| found == wanted);
        any_within(Duration::from_millis(50), Box::new(0..6), see, is_it)
    }

    #[test]
    fn what_hangs_is_passed_over() {
        assert!(finds(1));
        assert!(finds(5));
        assert!(!finds(3) && !finds(7));
        assert_eq!(all(Box::new(0..6), see), [0, 1, 4, 5]);
    }
}
