//! Scans the descriptors of other processes without blocking on any of them.
//!
//! Reading `fdinfo` briefly holds a reference to the file. If its process closes it just then, the
//! final release runs on the reading thread, and can block on the file's filesystem indefinitely.
//! Likewise, the `fdinfo` of an epoll blocks while that epoll polls such a filesystem.
//!
//! So a worker thread does the reads. A stuck worker is abandoned and replaced, and its descriptor,
//! which is closed or an epoll, is skipped.

use super::processes::{self, ThreadState, field};
use super::{Descriptor, descriptors};
use crate::util::threads;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// Time without progress after which the worker is checked for being stuck. One read normally takes
/// microseconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The stall timeout for scans that delay other work and can afford to miss an item.
const SHORT_STALL_TIMEOUT: Duration = Duration::from_millis(250);

/// The start times of running [`try_fdinfo`] reads, by thread and descriptor.
static READS_IN_PROGRESS: Mutex<BTreeMap<(u32, RawFd), Instant>> = Mutex::new(BTreeMap::new());

/// The items to scan, in order.
pub type Items<Item> = Box<dyn Iterator<Item = Item> + Send>;
/// A predicate that returns `true` to end the scan with a match.
pub type Predicate<Found> = Box<dyn FnMut(Found) -> bool + Send>;

/// The state that a scan shares with its workers.
struct Search<Item, Found> {
    items: Items<Item>,
    predicate: Predicate<Found>,
    /// The thread id of the current worker. `None` until it has started: it cannot be blocked yet.
    worker: Option<u32>,
    /// Number of items inspected so far.
    inspected: u64,
}

/// Returns whether `predicate` matches any of the first `limit` descriptors of any of `processes`.
///
/// The predicate receives the pid and the descriptor's `fdinfo`. For a process that the daemon may
/// not inspect, it is called once with `None`.
pub fn any_descriptor(
    processes: Items<u32>,
    limit: usize,
    predicate: Predicate<(u32, Option<String>)>,
) -> bool {
    any(
        Box::new(processes.flat_map(move |process| scan_targets(process).take(limit))),
        read_target,
        predicate,
    )
}

/// Returns the `fdinfo` of one descriptor of a process, read on a worker thread.
pub fn descriptor(process: u32, number: u32) -> Option<String> {
    let found = Arc::<Mutex<Option<String>>>::default();
    let result = Arc::clone(&found);
    let target =
        ScanTarget::Descriptor(process, Descriptor { process, number: number.try_into().ok()? });
    let keep = Box::new(move |(_, info): (u32, Option<String>)| {
        *result.lock() = info;
        true
    });
    any(Box::new(std::iter::once(target)), read_target, keep);
    found.lock().take()
}

/// Returns the `open` flags in an `fdinfo`.
pub fn open_flags(fdinfo: &str) -> Option<i32> {
    i32::from_str_radix(field(fdinfo, "flags:")?, 8).ok()
}

/// Returns whether an `fdinfo` describes a descriptor that is open for writing.
pub fn is_for_writing(fdinfo: &str) -> bool {
    open_flags(fdinfo).is_some_and(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY)
}

/// One item of a descriptor scan.
enum ScanTarget {
    Descriptor(u32, Descriptor),
    /// A process that the daemon may not inspect.
    Hidden(u32),
}

fn scan_targets(process: u32) -> Items<ScanTarget> {
    match descriptors(process) {
        Ok(descriptors) => {
            Box::new(descriptors.map(move |found| ScanTarget::Descriptor(process, found)))
        }
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Box::new(std::iter::once(ScanTarget::Hidden(process)))
        }
        Err(_) => Box::new(std::iter::empty()),
    }
}

/// Returns the target's pid and `fdinfo` (`None` for a hidden process). Returns `None` if the
/// descriptor has been closed.
fn read_target(target: ScanTarget) -> Option<(u32, Option<String>)> {
    match target {
        ScanTarget::Descriptor(process, descriptor) => Some((process, Some(descriptor.info()?))),
        ScanTarget::Hidden(process) => Some((process, None)),
    }
}

/// Returns whether `predicate` matches the result of `inspect` for any item. Also returns `true` if
/// no worker can be started. Do not call it on a thread that serves requests.
pub fn any<Item: 'static, Found: 'static>(
    items: Items<Item>,
    inspect: fn(Item) -> Option<Found>,
    predicate: Predicate<Found>,
) -> bool {
    any_within(STALL_TIMEOUT, items, inspect, predicate)
}

/// Returns the results of `inspect` for all items on which it does not block. Empty if no worker
/// can be started. Do not call it on a thread that serves requests.
pub fn all<Item: 'static, Found: Send + 'static>(
    items: Items<Item>,
    inspect: fn(Item) -> Option<Found>,
) -> Vec<Found> {
    let (sender, receiver) = channel();
    any_within(
        SHORT_STALL_TIMEOUT,
        items,
        inspect,
        Box::new(move |found| sender.send(found).is_err()),
    );
    receiver.try_iter().collect()
}

/// Reads an `fdinfo` for repeated scans with [`all`]. Fails at once with `WouldBlock` if an earlier
/// read of this descriptor is stuck, so that it does not cost another timeout and thread.
pub fn try_fdinfo(id: u32, number: RawFd) -> io::Result<String> {
    let since = *READS_IN_PROGRESS.lock().entry((id, number)).or_insert_with(Instant::now);
    if since.elapsed() >= SHORT_STALL_TIMEOUT {
        return Err(ErrorKind::WouldBlock.into());
    }
    let info = super::descriptor(id, number);
    READS_IN_PROGRESS.lock().remove(&(id, number));
    info
}

fn any_within<Item: 'static, Found: 'static>(
    stall_timeout: Duration,
    items: Items<Item>,
    inspect: fn(Item) -> Option<Found>,
    predicate: Predicate<Found>,
) -> bool {
    let search = Search { items, predicate, worker: None, inspected: 0 };
    let search = Arc::new(Mutex::new(search));
    let (sender, receiver) = channel();
    let mut inspected = 0;
    let mut has_worker = spawn_worker(&search, inspect, &sender);
    while has_worker {
        match receiver.recv_timeout(stall_timeout) {
            Ok(found) => return found,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let mut state = search.lock();
        let is_stalled = state.inspected == inspected;
        inspected = state.inspected;

        let is_blocked = |worker| processes::thread_state(worker) != ThreadState::Running;
        if is_stalled && state.worker.is_some_and(is_blocked) {
            state.worker = None;
            drop(state);
            has_worker = spawn_worker(&search, inspect, &sender);
        }
    }
    true
}

/// Starts a worker that scans until it finishes or is replaced. Returns `false` if the thread
/// cannot be started.
fn spawn_worker<Item: 'static, Found: 'static>(
    search: &Arc<Mutex<Search<Item, Found>>>,
    inspect: fn(Item) -> Option<Found>,
    sender: &Sender<bool>,
) -> bool {
    let (search, sender) = (Arc::clone(search), sender.clone());
    let work = move || {
        let this = Some(super::this_thread());
        search.lock().worker = this;

        while search.lock().worker == this {
            let Some(item) = search.lock().items.next() else {
                let _ = sender.send(false);
                return;
            };
            let found = inspect(item);
            let mut search = search.lock();
            search.inspected += 1;
            // A match from a replaced worker still counts, if the caller is still waiting.
            if found.is_some_and(|found| (search.predicate)(found)) {
                let _ = sender.send(true);
                return;
            }
        }
    };
    threads::detach("keepfs-look", work).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspect(item: u32) -> Option<u32> {
        // Simulates closing a file whose server is unreachable.
        if item == 2 {
            std::thread::sleep(Duration::from_secs(60));
        }
        (item != 3).then_some(item)
    }

    fn finds(target: u32) -> bool {
        let predicate = Box::new(move |found| found == target);
        any_within(Duration::from_millis(50), Box::new(0..6), inspect, predicate)
    }

    #[test]
    fn blocked_items_are_skipped() {
        assert!(finds(1));
        assert!(finds(5));
        assert!(!finds(3) && !finds(7));
        assert_eq!(all(Box::new(0..6), inspect), [0, 1, 4, 5]);
    }
}
