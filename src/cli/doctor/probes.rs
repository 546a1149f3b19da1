//! Live probes of the filesystem primitives that programs use to coordinate.
//!
//! Each probe runs in a scratch directory. It uses separate descriptors, and threads where needed,
//! which the filesystem treats like separate programs.

use super::filesystems::{Filesystem, Scope};
use super::{Finding, Severity};
use crate::util::random;
use crate::util::threads::{self, Task};
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use rustix::fs::{FlockOperation, StatVfsMountFlags, flock, statvfs};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The time after which a probe counts as hung.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for an inotify event, or for a new entry to become visible in another mount.
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The typical time for a lock request to enter the lock's queue.
const ENQUEUE_DELAY: Duration = Duration::from_millis(25);
const ROUNDS: usize = 20;

/// Set when a stop signal arrives. The cleanup then disturbs the probes, so their results must not
/// be printed.
static IS_STOPPED: AtomicBool = AtomicBool::new(false);

/// Two paths to the same directory, possibly through different mounts.
type DirPair = [PathBuf; 2];
/// A probe, which returns whether its guarantee holds between the two paths.
type ProbeFn = fn(&DirPair) -> io::Result<bool>;

/// A probe and the texts that report its result.
struct Probe {
    name: &'static str,
    run: ProbeFn,
    /// The guarantee that the probe tests.
    guarantee: &'static str,
    /// How the guarantee extends to other hosts on keepfs.
    cluster: &'static str,
    /// How the guarantee extends to other hosts on NFS, and the resulting severity.
    nfs: (Severity, &'static str),
}

const PROBES: [Probe; 6] = [
    Probe {
        name: "flock",
        run: flock_excludes,
        guarantee: "a lock excludes other processes",
        cluster: "between hosts too",
        nfs: (Severity::Warning, "between hosts unless mounted with nolock or local_lock"),
    },
    Probe {
        name: "fcntl locks",
        run: fcntl_excludes,
        guarantee: "a lock excludes other processes",
        cluster: "between hosts too",
        nfs: (Severity::Warning, "between hosts unless mounted with nolock or local_lock"),
    },
    Probe {
        name: "O_EXCL, mkdir",
        run: create_is_exclusive,
        guarantee: "exactly one concurrent create succeeds",
        cluster: "between hosts too",
        nfs: (Severity::Ok, "between hosts too (NFS 3 and later)"),
    },
    Probe {
        name: "atomic rename",
        run: rename_is_atomic,
        guarantee: "readers see the complete old or new file",
        cluster: "on every host, at once",
        nfs: (
            Severity::Warning,
            "other hosts may read the old one for a while, or fail with ESTALE",
        ),
    },
    Probe {
        name: "append",
        run: appends_are_atomic,
        guarantee: "concurrent appends are all kept intact",
        cluster: "between hosts too",
        nfs: (Severity::Wrong, "concurrent appends from different hosts overwrite each other"),
    },
    Probe {
        name: "inotify",
        run: inotify_reports_create,
        guarantee: "watchers are notified of changes",
        cluster: "including those made on other hosts",
        nfs: (Severity::Wrong, "only of those made on this host"),
    },
];

/// Runs all probes in a scratch directory inside `dir`. If `other` is the same directory in another
/// mount, the probes run between the two.
pub fn examine(dir: &Path, other: Option<&Path>, filesystem: &Filesystem) -> Vec<Finding> {
    if let Some(reason) = &filesystem.meaning {
        let message = format!("not tested, because {reason}");
        return vec![
            Finding::new("directory", dir, Severity::Warning, message)
                .with_remedy("choose a plain directory"),
        ];
    }

    let name = match random::suffix() {
        Ok(suffix) => format!(".keepfs-doctor-{suffix}"),
        Err(error) => {
            return vec![Finding::new("directory", dir, Severity::Wrong, error.to_string())];
        }
    };
    let scratch = [dir, other.unwrap_or(dir)].map(|dir| dir.join(&name));
    remove_when_stopped(scratch[0].clone());
    if let Err(error) = fs::create_dir(&scratch[0]) {
        let is_read_only =
            statvfs(dir).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY));
        let state = if is_read_only { Severity::Warning } else { Severity::Wrong };
        let message = format!("cannot create a test directory: {error}");
        return vec![Finding::new("directory", dir, state, message)];
    }
    let mut findings = Vec::new();
    if poll_until(|| Ok(scratch[1].exists())).is_ok_and(|is_there| is_there) {
        let result_of = |probe: &Probe| run_with_timeout(probe.run, scratch.clone());
        findings.extend(
            PROBES
                .iter()
                .map(|probe| probe_finding(probe, result_of(probe), (dir, other), filesystem)),
        );
        findings.push(fairness_finding(
            run_with_timeout(writer_is_not_overtaken, scratch.clone()),
            dir,
        ));
        findings.push(write_errors_finding(dir, filesystem.scope));
    } else {
        let message = format!(
            "a directory created here does not appear in {}",
            other.unwrap_or(dir).display()
        );
        let remedy = "name the same directory in two mounts of one filesystem";
        findings.push(Finding::new("directory", dir, Severity::Wrong, message).with_remedy(remedy));
    }
    while IS_STOPPED.load(Ordering::SeqCst) {
        thread::park();
    }
    if let Err(error) = fs::remove_dir_all(&scratch[0]) {
        let message = format!("cannot remove the test directory {name}: {error}");
        findings.push(
            Finding::new("directory", dir, Severity::Warning, message).with_remedy("remove it"),
        );
    }
    findings
}

/// Removes the scratch directory on a stop signal, then dies of that signal. A second signal ends
/// the process without waiting for the removal.
fn remove_when_stopped(scratch: PathBuf) {
    let Ok(stops) = crate::daemon::signals::stop_requests() else { return };
    let die = |signal| drop(signal_hook::low_level::emulate_default_handler(signal));
    let remove = move || {
        let Ok(signal) = stops.recv() else { return };
        IS_STOPPED.store(true, Ordering::SeqCst);
        let _ = threads::detach("doctor", move || stops.recv().map_or((), die));
        // Rename it first, so that running probes cannot create more entries in it.
        let renamed = scratch.with_extension("gone");
        let _ = fs::rename(&scratch, &renamed).and_then(|()| fs::remove_dir_all(&renamed));
        die(signal);
    };
    let _ = threads::detach("doctor", remove);
}

/// Runs a probe on its own thread, so that a hang becomes a `TimedOut` error.
fn run_with_timeout(probe: ProbeFn, scratch: DirPair) -> io::Result<bool> {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    threads::detach("doctor", move || drop(sender.send(probe(&scratch))))?;
    receiver.recv_timeout(PROBE_TIMEOUT).unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Converts a probe's result into a finding. With only one mount, the behavior between hosts is
/// inferred from the filesystem type.
fn probe_finding(
    probe: &Probe,
    result: io::Result<bool>,
    (dir, other): (&Path, Option<&Path>),
    filesystem: &Filesystem,
) -> Finding {
    let finding = |state, message| Finding::new(probe.name, dir, state, message);
    match result {
        Err(error) => finding(Severity::Wrong, format!("fails: {error}")),
        Ok(true) if other.is_some() => {
            finding(Severity::Ok, format!("{}; tested between both mounts", probe.guarantee))
        }
        Ok(false) if other.is_some() => finding(
            Severity::Wrong,
            format!("does not hold between the two mounts: {}", probe.guarantee),
        ),
        Ok(false) => finding(
            Severity::Wrong,
            format!("does not hold even on this host: {}", probe.guarantee),
        ),
        Ok(true) => {
            let (state, between) = match filesystem.scope {
                Scope::Cluster if filesystem.no_inotify && probe.name == "inotify" => (
                    Severity::Warning,
                    "only of those made in this mount, because of noinotify or `inotify = false`",
                ),
                Scope::Cluster => (Severity::Ok, probe.cluster),
                Scope::Host => (Severity::Ok, "not shared with other hosts"),
                Scope::Nfs => probe.nfs,
                Scope::Unknown => (Severity::Warning, "on this host; unknown between hosts"),
            };
            finding(state, format!("{}; {between}", probe.guarantee))
        }
    }
}

fn fairness_finding(result: io::Result<bool>, dir: &Path) -> Finding {
    let (state, message) = match result {
        Ok(true) => (Severity::Ok, "a lock waiter is not overtaken by later requests".into()),
        Ok(false) => (Severity::Warning, "readers overtake a writer that waits for a lock".into()),
        Err(error) => (Severity::Wrong, format!("fails: {error}")),
    };
    Finding::new("fairness", dir, state, message)
}

/// Describes how write errors are reported, based on the filesystem type. A disk failure cannot be
/// provoked to test this.
fn write_errors_finding(dir: &Path, scope: Scope) -> Finding {
    let (state, message) = match scope {
        Scope::Cluster => (Severity::Ok, "a write that succeeds is on a majority of the replicas"),
        Scope::Host => (Severity::Ok, "write reports a full disk; fsync reports a failing one"),
        Scope::Nfs => {
            (Severity::Warning, "may be reported only by fsync or close, which shells ignore")
        }
        Scope::Unknown => (Severity::Warning, "unknown: may be reported only by fsync or close"),
    };
    Finding::new(
        "write errors",
        dir,
        state,
        format!("{message} (inferred from the filesystem type; not tested)"),
    )
}

fn open_or_create(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).read(true).write(true).open(path)
}

fn flock_excludes(dirs: &DirPair) -> io::Result<bool> {
    let (one, other) =
        (open_or_create(&dirs[0].join("flock"))?, open_or_create(&dirs[1].join("flock"))?);
    flock(&one, FlockOperation::LockExclusive)?;
    let refused = flock(&other, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
    flock(&one, FlockOperation::Unlock)?;
    Ok(refused && flock(&other, FlockOperation::NonBlockingLockExclusive).is_ok())
}

/// Returns whether a waiting writer blocks later readers. Nothing signals that the writer has
/// queued, so the late reader retries until it is refused.
fn writer_is_not_overtaken(dirs: &DirPair) -> io::Result<bool> {
    let open = |side: usize| open_or_create(&dirs[side].join("fair"));
    let (holder, writer, late) = (open(0)?, open(1)?, open(0)?);
    flock(&holder, FlockOperation::LockShared)?;
    let waits = move || flock(&writer, FlockOperation::LockExclusive);
    let waiting = Task::start("doctor-writer", waits)?;
    let is_fair = (0..ROUNDS).any(|_| {
        thread::sleep(ENQUEUE_DELAY);
        let result = flock(&late, FlockOperation::NonBlockingLockShared);
        result.and_then(|()| flock(&late, FlockOperation::Unlock)) == Err(Errno::WOULDBLOCK)
    });
    drop((holder, late));
    Ok(waiting.join().is_ok_and(|granted| granted.is_ok()) && is_fair)
}

fn fcntl_excludes(dirs: &DirPair) -> io::Result<bool> {
    let (one, other) =
        (open_or_create(&dirs[0].join("fcntl"))?, open_or_create(&dirs[1].join("fcntl"))?);
    set_lock(&one, libc::F_WRLCK)?;
    let refused = set_lock(&other, libc::F_WRLCK).is_err();
    set_lock(&one, libc::F_UNLCK)?;
    Ok(refused && set_lock(&other, libc::F_WRLCK).is_ok())
}

/// Sets an open file description lock on the whole file. Unlike process-owned locks, two of these
/// conflict within one process. Filesystems handle both kinds alike.
fn set_lock(file: &File, kind: i32) -> io::Result<()> {
    let whole = libc::flock { l_type: kind as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    Ok(fcntl(file, FcntlArg::F_OFD_SETLK(&whole)).map(drop)?)
}

/// Runs `work` on `count` threads, passing each its index, and returns their results.
fn run_concurrently<T: Send + 'static>(
    count: u8,
    work: impl Fn(u8) -> T + Clone + Send + 'static,
) -> io::Result<Vec<T>> {
    let start = |number| {
        let work = work.clone();
        Ok(Task::start(&format!("doctor-{number}"), move || work(number))?)
    };
    let started = (0..count).map(start).collect::<io::Result<Vec<_>>>()?;
    let panicked = |_| io::Error::other("a thread panicked");
    started.into_iter().map(|thread| thread.join().map_err(panicked)).collect()
}

fn create_is_exclusive(dirs: &DirPair) -> io::Result<bool> {
    let dirs = dirs.clone();
    let names = || (0..ROUNDS).flat_map(|round| [(round, 'd'), (round, 'f')]);
    let create = move |number: u8| {
        let mut created = Vec::new();
        for (round, kind) in names() {
            let path = dirs[usize::from(number % 2)].join(format!("{kind}{round}"));
            match if kind == 'f' { File::create_new(path).map(drop) } else { fs::create_dir(path) }
            {
                Ok(()) => created.push((round, kind)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Ok(created)
    };
    let mut created =
        run_concurrently(3, create)?.into_iter().collect::<io::Result<Vec<_>>>()?.concat();
    created.sort_unstable();
    Ok(created.into_iter().eq(names()))
}

fn rename_is_atomic(dirs: &DirPair) -> io::Result<bool> {
    const BYTES: usize = 5000;
    let (path, new) = (dirs[0].join("replaced"), dirs[0].join("new"));
    let read = dirs[1].join("replaced");
    fs::write(&path, [b'0'; BYTES])?;
    let is_done = Arc::new(AtomicBool::new(false));
    let work = move |number: u8| {
        if number == 0 {
            let replaced = (0..ROUNDS).try_for_each(|round| {
                fs::write(&new, [b'a' + round as u8; BYTES])?;
                fs::rename(&new, &path)
            });
            is_done.store(true, Ordering::Relaxed);
            return replaced.map(|()| true);
        }
        let mut is_whole = true;
        while !is_done.load(Ordering::Relaxed) {
            let found = fs::read(&read).unwrap_or_default();
            is_whole &= found.len() == BYTES && found.iter().all(|byte| *byte == found[0]);
        }
        Ok(is_whole)
    };
    let results = run_concurrently(2, work)?.into_iter().collect::<io::Result<Vec<bool>>>()?;
    Ok(results.into_iter().all(|is_whole| is_whole))
}

fn appends_are_atomic(dirs: &DirPair) -> io::Result<bool> {
    let path = dirs[0].join("appended");
    let dirs = dirs.clone();
    let append = move |number: u8| {
        let appended = dirs[usize::from(number % 2)].join("appended");
        let mut file = OpenOptions::new().create(true).append(true).open(&appended)?;
        let mut line = [b'a' + number; 80];
        line[79] = b'\n';
        (0..ROUNDS).try_for_each(|_| file.write_all(&line))
    };
    run_concurrently(3, append)?.into_iter().collect::<io::Result<()>>()?;
    let text = fs::read(&path)?;
    let is_whole = |line: &[u8]| line.len() == 79 && line.iter().all(|byte| *byte == line[0]);
    let lines = text.strip_suffix(b"\n").unwrap_or(&text).split(|byte| *byte == b'\n');
    Ok(lines.clone().count() == 3 * ROUNDS && lines.into_iter().all(is_whole))
}

fn inotify_reports_create(dirs: &DirPair) -> io::Result<bool> {
    let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    inotify::add_watch(&inotify, &dirs[1], WatchFlags::CREATE)?;
    File::create(dirs[0].join("watched"))?;
    poll_until(|| has_create_event(&inotify))
}

/// Polls `condition`, and returns whether it became true within [`EVENT_TIMEOUT`].
fn poll_until(condition: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    let begin = Instant::now();
    while begin.elapsed() < EVENT_TIMEOUT {
        if condition()? {
            return Ok(true);
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(false)
}

fn has_create_event(inotify: &OwnedFd) -> io::Result<bool> {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    match Reader::new(inotify, &mut buffer).next() {
        Ok(event) => Ok(event.events().contains(ReadFlags::CREATE)),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}
