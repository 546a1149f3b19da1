//! Fencing (L8) with real processes.
//!
//! A daemon is paused until its session expires, while processes on its host write under locks.
//! Other hosts then acquire those locks.

use super::HOST;
use crate::support;
use crate::support::cluster::Cluster;
use crate::support::events::thread_files;
use crate::support::system::{self, errno, fallocate};
use crate::support::{KEEPFS, can_mount, eventually};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(20);
/// Nearly the maximum file size, so that each file has a slow change in flight at any moment.
const BYTES: usize = 900_000;
const FILES: usize = 8;

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

/// Changes the file until that fails, and returns the errno. `kind` selects truncating, allocating
/// or writing.
fn change_until_error(file: &File, kind: usize) -> i32 {
    let mut count = 0;
    loop {
        count += 1;
        let changed = match kind % 4 {
            0 => file.set_len(if count % 2 == 0 { 10 } else { BYTES as u64 }),
            1 => fallocate(file, libc::FALLOC_FL_ZERO_RANGE, 0, BYTES as i64),
            _ => file.write_all_at(&vec![b'o'; BYTES], 0),
        };
        if changed.is_err() {
            return errno(changed);
        }
    }
}

/// Calls `run` for each file on its own thread, and returns a channel of the results.
fn for_each<T: Send + 'static>(
    paths: &[PathBuf],
    run: impl Fn(usize, File) -> T + Send + Copy + 'static,
) -> Receiver<T> {
    let (sender, results) = channel();
    for (kind, path) in paths.iter().enumerate() {
        let (sender, file) = (sender.clone(), open(path));
        std::thread::spawn(move || sender.send(run(kind, file)));
    }
    results
}

/// Receives one value for each file. Panics with `description` after `timeout`.
fn all<T>(description: &str, receiver: &Receiver<T>, timeout: Duration) -> Vec<T> {
    let deadline = Instant::now() + timeout;
    let remaining = || deadline.saturating_duration_since(Instant::now());
    (0..FILES).map(|_| receiver.recv_timeout(remaining()).expect(description)).collect()
}

fn session(cluster: &Cluster, replica: usize) -> Option<String> {
    let status = cluster.replicas[replica].status()?;
    status["session"].as_str().map(str::to_owned)
}

fn wait_for_another_session(cluster: &Cluster, replica: usize, old: &Option<String>) {
    eventually("the host has a new session", SOON, || {
        let current = session(cluster, replica);
        current.is_some() && current != *old
    });
}

/// L8: writes that were in flight when a daemon was paused are not applied after the next holder's
/// writes.
#[test]
fn writes_of_a_paused_host_do_not_overwrite_those_of_the_next_holder() {
    if !can_mount() {
        return;
    }
    system::let_former_holders_run();
    let cluster = HOST.cluster(3);
    let leader = cluster.leader(0);
    let (paused, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let paths = |index: usize| -> Vec<PathBuf> {
        (0..FILES).map(|number| cluster.path(index, &format!("f{number}"))).collect()
    };
    let before = session(&cluster, paused);

    let go = cluster.dir.path().join("go");
    let marker = cluster.path(paused, "marker");
    let script =
        format!("until [ -e {} ]; do sleep 0.1; done; touch {}", go.display(), marker.display());
    cluster.sh(&format!("setsid -f sh -c '{script}' >/dev/null 2>&1"));

    let locked: Vec<File> = paths(paused).iter().map(|path| open(path)).collect();
    locked.iter().for_each(|file| file.lock().unwrap());
    let (file_sender, files) = channel();
    let old_writers = {
        let (errno_sender, errnos) = channel();
        for (kind, file) in locked.into_iter().enumerate() {
            let errno_sender = errno_sender.clone();
            let file_sender = file_sender.clone();
            std::thread::spawn(move || {
                let _ = errno_sender.send(change_until_error(&file, kind));
                let _ = file_sender.send((kind, file));
            });
        }
        errnos
    };
    eventually("every writer has begun", SOON * 2, || {
        paths(other).iter().all(|path| path.metadata().is_ok_and(|file| file.len() > 0))
    });
    cluster.replicas[paused].signal(libc::SIGSTOP);

    let new_writers = for_each(&paths(other), |_, file| {
        file.lock().unwrap();
        file.set_len(0).and_then(|()| file.write_all_at(&vec![b'n'; BYTES], 0)).unwrap();
        // Keep the lock until the end, so that any further change is one made without the lock.
        file
    });
    let holders = all("the other host acquires the locks", &new_writers, Duration::from_secs(60));
    cluster.replicas[paused].signal(libc::SIGCONT);

    let errors = all("each old writer gets an error", &old_writers, Duration::from_secs(60));
    let expected = [libc::EIO, libc::EROFS, libc::ETIMEDOUT];
    assert!(errors.iter().all(|errno| expected.contains(errno)), "{errors:?}");
    wait_for_another_session(&cluster, paused, &before);
    // This change is ordered after any that the host still had in flight.
    // It is made by a process that does not descend from this one, which has lost its locks.
    std::fs::write(&go, "").unwrap();
    eventually("the marker is made", SOON, || cluster.path(other, "marker").exists());
    holders[0].sync_all().unwrap();
    for path in paths(other) {
        let content = std::fs::read(&path).unwrap();
        let stale = content.len() != BYTES || content.iter().any(|byte| *byte != b'n');
        assert!(!stale, "{path:?} differs from what its last holder wrote");
    }
    drop(holders);

    assert_fenced_until_close(&cluster, paused, files);
}

/// Asserts that a process that lost a lock cannot change the file through another descriptor or by
/// path, until it closes the locked descriptor or locks it again.
fn assert_fenced_until_close(cluster: &Cluster, paused: usize, files: Receiver<(usize, File)>) {
    let mut sorted_files = all("the old writers return their files", &files, SOON);
    sorted_files.sort_by_key(|(kind, _)| *kind);
    let (_, locked) = sorted_files.remove(0);
    let path = cluster.path(paused, "f0");
    let reopened = open(&path);
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    let attempts = [
        ("write", errno(reopened.write_at(b"x", 0))),
        ("ftruncate", errno(reopened.set_len(5))),
        ("fallocate", errno(fallocate(&reopened, 0, 0, 1_000_000))),
        ("truncate", errno(system::truncate(&path, 5))),
        ("chmod", errno(std::fs::set_permissions(&path, mode))),
        ("setxattr", errno(system::set_xattr(&path, "user.a", b"b", 0))),
        ("removexattr", errno(system::remove_xattr(&path, "user.a"))),
    ];
    for (call, errno) in attempts {
        assert_eq!(errno, libc::EIO, "{call}");
    }
    let script = format!("echo x >> {}", path.display());
    let result = cluster.try_sh(&script, SOON);
    assert!(
        result.code == Some(1) && result.err.contains("Input/output error"),
        "a child process must be fenced too: {result:?}"
    );

    // Each lost lock counts, so only one is left.
    let (_, last) = sorted_files.remove(0);
    drop((locked, sorted_files));
    assert_eq!(errno(last.write_at(b"x", 0)), libc::EIO);
    assert_eq!(errno(reopened.write_at(b"x", 0)), libc::EIO);

    rustix::fs::flock(&last, rustix::fs::FlockOperation::LockExclusive).unwrap();
    eventually("writes succeed after the closes", SOON, || reopened.write_at(b"x", 0).is_ok());
    assert_eq!(errno(last.write_at(b"x", 0)), 0, "writes must succeed after locking again");
}

/// `keepfs lock` is paused between flock(2) and the start of its command, while the daemon's
/// session expires. It must not run the command under the new session.
#[test]
fn keepfs_lock_does_not_run_its_command_under_a_new_session() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(3);
    let before = session(&cluster, 0);
    let started = cluster.dir.path().join("begun");
    let code = cluster.dir.path().join("code");
    let holder = cluster.background("flock $b/lck sleep 1000");
    eventually("b holds the lock", SOON, || {
        cluster.try_sh("flock -n $c/lck true", SOON).code == Some(1)
    });
    let pid = cluster.dir.path().join("pid");
    let _waiter = cluster.background(&format!(
        "{KEEPFS} lock $a/lck -- touch {} & echo $! > {}; code=0; wait $! || code=$?; \
         echo $code > {code}.new; mv {code}.new {code}",
        started.display(),
        pid.display(),
        code = code.display(),
    ));
    let locks = || cluster.sh("cat $c/.keepfs/locks");
    let waiting = |line: &&str| line.contains(" lock ") && line.contains("touch");
    eventually("a waits for the lock", SOON, || locks().lines().any(|line| waiting(&line)));
    let pid: u32 = std::fs::read_to_string(&pid).unwrap().trim().parse().unwrap();
    support::send(pid, libc::SIGSTOP);
    drop(holder);
    let lck = cluster.path(2, "lck");
    eventually("a holds the lock", SOON, || {
        system::xattr(&lck, "user.keepfs.holder").is_ok_and(|holder| holder.starts_with(b"a:"))
    });
    // If the daemon were paused before it has delivered the grant, the job would queue again.
    let receiving = format!("{} ", libc::SYS_recvfrom);
    eventually("the supervisor has the lock, and waits for the order to start", SOON, || {
        let children = keepfs::procfs::children(pid).into_iter();
        children.flat_map(|it| thread_files(it, "syscall")).any(|call| call.starts_with(&receiving))
    });
    eventually("keepfs lock is paused", SOON, || {
        thread_files(pid, "status").iter().all(|status| status.contains("(stopped)"))
    });
    cluster.replicas[0].signal(libc::SIGSTOP);
    let _next = cluster.background("flock $b/lck sleep 1000");
    eventually("b holds the lock again", Duration::from_secs(40), || {
        system::xattr(&lck, "user.keepfs.holder").is_ok_and(|holder| holder.starts_with(b"b:"))
    });
    cluster.replicas[0].signal(libc::SIGCONT);
    wait_for_another_session(&cluster, 0, &before);
    support::send(pid, libc::SIGCONT);
    eventually("keepfs lock exits", SOON, || code.exists());
    assert_eq!(std::fs::read_to_string(&code).unwrap().trim(), "76");
    assert!(!started.exists(), "the command ran while b held the lock");
}

/// J3: `keepfs lock` terminates its command before the next holder starts, although the paused
/// daemon cannot report the lost lock.
#[test]
fn keepfs_lock_terminates_its_command_while_the_daemon_is_paused() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(3);
    let [begun, ended, code] = ["begun", "ended", "code"].map(|name| cluster.dir.path().join(name));
    let job = cluster.dir.path().join("job");
    // The trap starts no process, which would get SIGTERM too.
    let script = format!(
        "trap ': > {}; exit' TERM; sleep 1000 & : > {}; wait",
        ended.display(),
        begun.display()
    );
    std::fs::write(&job, script).unwrap();
    // `keepfs lock` itself cannot exit until the daemon answers its `close`.
    let mut locker = cluster.background(&format!(
        "code=0; {KEEPFS} lock $a/lck -- sh {} || code=$?; echo $code > {}",
        job.display(),
        code.display()
    ));
    eventually("the command runs", SOON, || begun.exists());
    cluster.replicas[0].signal(libc::SIGSTOP);
    let mut next = cluster.background("flock $b/lck true");
    eventually("the command is terminated", SOON, || {
        assert!(
            next.is_running() || ended.exists(),
            "the next holder ran before the command was terminated"
        );
        ended.exists()
    });
    cluster.replicas[0].signal(libc::SIGCONT);
    eventually("keepfs lock exits", SOON, || !locker.is_running());
    assert_eq!(std::fs::read_to_string(&code).unwrap().trim(), "76");
}
