//! A mount on a fake cluster. The mount depends only on the [`Cluster`] trait, so these tests back
//! it with an unreplicated in-memory tree, and inject failures.

mod lost_replies;

use crate::support;
use keepfs::cluster::feed::{Feed, Reader};
use keepfs::cluster::{CacheSubscriber, Cluster, Done, Event, Failure, SessionCallback, Status};
use keepfs::mount::{Mount, MountConfig};
use keepfs::tree::{
    Applied, Batch, Command, Ino, Lock, LockMode, Proposal, Reply, SessionId, TicketInfo, Tree,
    TreeLimits, Write, WritePosition, Zxid,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::fs;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A [`Cluster`] that applies changes directly to an in-memory tree.
struct FakeCluster {
    tree: RwLock<Tree>,
    feed: Feed,
    /// The session of the client under test.
    session: SessionId,
    /// Number of changes submitted by the client under test.
    submitted: Mutex<u64>,
    /// The session of a simulated remote client.
    remote_session: SessionId,
    /// The highest zxid that the mount has made visible.
    visible: AtomicU64,
    lease: Mutex<FakeLease>,
    /// The failure to report for the next change, and whether the change is applied regardless.
    next_failure: Mutex<Option<(Failure, bool)>>,
    /// The operation timeout. While it is set, changes are never answered.
    time_limit: Mutex<Option<std::time::Duration>>,
}

/// The state of the client's session lease, and the callbacks that wait for it to be renewed.
struct FakeLease {
    is_valid: bool,
    awaiting: Vec<SessionCallback>,
}

impl FakeCluster {
    fn new() -> FakeCluster {
        let cluster = FakeCluster {
            tree: RwLock::new(Tree::of_this_level()),
            feed: Feed::new(0, 1 << 16),
            session: SessionId(2),
            submitted: Mutex::new(0),
            remote_session: SessionId(3),
            visible: AtomicU64::new(0),
            next_failure: Mutex::new(None),
            time_limit: Mutex::new(None),
            lease: Mutex::new(FakeLease { is_valid: true, awaiting: Vec::new() }),
        };
        let limits = TreeLimits { file_bytes: 1 << 20, tree_bytes: 1 << 30, inodes: 1 << 20 };
        let name_key = keepfs::tree::NameKey::new([1; 16]);
        let bootstrap = Command::Found { cluster: 1, members: Vec::new(), limits, name_key };
        cluster.apply(SessionId::NONE, 0, bootstrap).unwrap();
        for host in ["here", "elsewhere"] {
            let open = Command::OpenSession {
                host: host.as_bytes().into(),
                client: [].into(),
                replica: keepfs::tree::ReplicaId(1),
                nonce: 1,
                timeout_ms: 10_000,
                seen: 0,
            };
            cluster.apply(SessionId::NONE, 0, open).unwrap();
        }
        cluster
    }

    fn apply(
        &self,
        session: SessionId,
        sequence: u64,
        command: Command,
    ) -> Result<Reply, keepfs::tree::Refusal> {
        let mut tree = self.tree.write();
        let (zxid, stamp) = (tree.zxid() + 1, 1_700_000_000_000_000_000);
        let proposal = Proposal { session, sequence, acknowledged: sequence, command };
        let outcome = tree.apply(zxid, stamp, &proposal);
        drop(tree);
        let applied = Applied { zxid, stamp, origin: session, changes: outcome.changes };
        self.feed.publish(Batch { last: zxid, applied: vec![applied], reset: false });
        outcome.reply
    }

    /// Applies a change from the remote client, and waits until it is visible on the mount.
    fn apply_remote(&self, sequence: u64, command: Command) {
        self.apply(self.remote_session, sequence, command).unwrap();
        let zxid = self.tree().zxid();
        support::eventually("the change is visible", std::time::Duration::from_secs(10), || {
            self.visible.load(Ordering::Acquire) >= zxid
        });
    }
}

impl FakeCluster {
    /// Tries to lock all of `ino` exclusively for the remote client.
    fn lock(&self, sequence: u64, ino: Ino) -> Result<Reply, keepfs::tree::Refusal> {
        let holder = TicketInfo { pid: 0, uid: 0, command: Box::default() };
        let (owner, start, end) = (1, 0, i64::MAX as u64);
        let lock =
            Lock { ino, owner, start, end, mode: LockMode::Exclusive, wait: false, who: holder };
        self.apply(self.remote_session, sequence, Command::Lock(lock))
    }

    /// Lets the session lease lapse, then releases the remote client's lock. Returns once the mount
    /// has seen the grant and waits for the lease.
    fn unlock_during_lapse(&self, sequence: u64, ino: Ino) {
        self.lease.lock().is_valid = false;
        let unlock = Command::Unlock { ino, owner: 1, start: 0, end: i64::MAX as u64 };
        self.apply_remote(sequence, unlock);
        support::eventually(
            "the mount waits for the lease",
            std::time::Duration::from_secs(10),
            || !self.lease.lock().awaiting.is_empty(),
        );
    }

    /// Makes the lease valid again, and passes `outcome` to the waiting callbacks.
    fn end_lapse(&self, outcome: Result<SessionId, Failure>) {
        let mut lease = self.lease.lock();
        lease.is_valid = true;
        let awaiting = std::mem::take(&mut lease.awaiting);
        drop(lease);
        awaiting.into_iter().for_each(|callback| callback(outcome));
    }
}

impl Cluster for FakeCluster {
    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.tree.read()
    }

    fn session(&self) -> Option<SessionId> {
        self.lease.lock().is_valid.then_some(self.session)
    }

    fn await_session(&self, callback: SessionCallback) {
        let mut lease = self.lease.lock();
        if !lease.is_valid {
            return lease.awaiting.push(callback);
        }
        drop(lease);
        callback(Ok(self.session));
    }

    fn time_limit(&self) -> Option<std::time::Duration> {
        *self.time_limit.lock()
    }

    fn submit(&self, session: SessionId, command: Command, done: Done) {
        if self.time_limit().is_some() {
            return;
        }
        let injected = self.next_failure.lock().take_if(|(_, is_applied)| !*is_applied);
        if let Some((failure, _)) = injected {
            return done(Err(failure));
        }
        let mut submitted = self.submitted.lock();
        *submitted += 1;
        let reply = self.apply(session, *submitted, command);
        drop(submitted);

        // A mount reports a close after that has returned. This must not use up a lost reply.
        let injected = self
            .next_failure
            .lock()
            .take_if(|(_, is_applied)| *is_applied && !matches!(reply, Ok(Reply::Done)));
        done(injected.map_or(reply.map_err(Failure::Refused), |(failure, _)| Err(failure)));
    }

    fn barrier(&self, done: Done) {
        done(Ok(Reply::Done));
    }

    fn subscribe(&self, _: Option<Arc<dyn CacheSubscriber>>) -> Reader {
        let reader = self.feed.read();
        self.feed.tell(reader.id(), Event::SessionOpened(self.session));
        reader
    }

    fn made_visible(&self, zxid: Zxid) {
        self.visible.fetch_max(zxid, Ordering::AcqRel);
    }

    fn status(&self) -> Status {
        let mut status = Status::default();
        status.name = "alone".into();
        status.id = 1;
        status.pid = std::process::id();
        status.data = "/nowhere".into();
        status.mounted = true;
        status.level = self.tree().level();
        status.role = "alone".into();
        status.quorum = true;
        status.applied = self.tree().zxid();
        status.commit = status.applied;
        status.session = Some(self.session.to_string());
        status.session_left_ms = 6_000;
        status.session_timeout_ms = 10_000;
        status
    }

    fn metrics(&self) -> String {
        String::new()
    }

    fn set_mounted(&self, _: bool) {}
}

#[test]
fn a_tree_without_replicas_is_mounted_read_changed_and_watched() {
    if !support::can_mount() {
        return;
    }
    let mountpoint = tempfile::tempdir().unwrap();
    let cluster = Arc::new(FakeCluster::new());
    let mount = Mount::start(cluster.clone(), MountConfig::new(mountpoint.path())).unwrap();
    let file = mountpoint.path().join("file");
    fs::write(&file, "one").unwrap();
    fs::create_dir(mountpoint.path().join("directory")).unwrap();
    fs::rename(&file, mountpoint.path().join("directory/file")).unwrap();
    let file = mountpoint.path().join("directory/file");
    assert_eq!(fs::read(&file).unwrap(), b"one");
    let locked = fs::File::open(&file).unwrap();
    locked.try_lock().unwrap();
    assert!(fs::File::open(&file).unwrap().try_lock().is_err(), "the lock should be taken");

    // A remote change is visible although the kernel has cached the file.
    let reader = fs::File::open(&file).unwrap();
    let mut before = [0; 3];
    reader.read_exact_at(&mut before, 0).unwrap();
    let ino = {
        let tree = cluster.tree();
        let directory = tree.lookup(Ino::ROOT, b"directory").unwrap();
        tree.lookup(directory, b"file").unwrap()
    };
    let write = Write {
        ino,
        place: WritePosition::Replace(0),
        data: b"two!"[..].into(),
        clear_set_id: true,
    };
    cluster.apply_remote(1, Command::Write(write));
    let mut after = String::new();
    (&reader).read_to_string(&mut after).unwrap();
    assert_eq!((after.as_str(), fs::metadata(&file).unwrap().len()), ("two!", 4));
    let directory = cluster.tree().lookup(Ino::ROOT, b"directory").unwrap();
    cluster.apply_remote(2, Command::Unlink { parent: directory, name: b"file"[..].into() });
    assert!(!file.exists());
    let text = fs::read_to_string(mountpoint.path().join(".keepfs/status")).unwrap();
    assert!(text.contains("alone"), "{text}");
    mount.unmount();
}

/// A grant can arrive while the lease of a live session has lapsed. The caller then either gets the
/// lock, or gets an error and the lock is released.
#[test]
fn a_grant_during_a_lease_lapse_is_kept_or_released() {
    if !support::can_mount() {
        return;
    }
    let mountpoint = tempfile::tempdir().unwrap();
    let cluster = Arc::new(FakeCluster::new());
    let mount = Mount::start(cluster.clone(), MountConfig::new(mountpoint.path())).unwrap();
    let path = mountpoint.path().join("file");
    fs::write(&path, "").unwrap();
    let ino = cluster.tree().lookup(Ino::ROOT, b"file").unwrap();
    let start_waiter = |sequence| {
        cluster.lock(sequence, ino).unwrap();
        let path = path.clone();
        let waiter = std::thread::spawn(move || {
            let file = fs::File::open(path).unwrap();
            (file.lock().map_err(|error| error.raw_os_error()), file)
        });
        support::eventually("the waiter is queued", std::time::Duration::from_secs(10), || {
            cluster.tree().lock_count() == 2
        });
        waiter
    };

    let waiter = start_waiter(1);
    cluster.unlock_during_lapse(2, ino);
    cluster.end_lapse(Ok(cluster.session));
    let (locked, file) = waiter.join().unwrap();
    assert_eq!(locked, Ok(()));
    assert_eq!(cluster.lock(3, ino), Err(keepfs::tree::Refusal::WouldBlock));
    drop(file);
    support::eventually("the lock is released", std::time::Duration::from_secs(10), || {
        cluster.tree().lock_count() == 0
    });

    let waiter = start_waiter(4);
    cluster.unlock_during_lapse(5, ino);
    cluster.end_lapse(Err(Failure::NoQuorum));
    let (locked, _file) = waiter.join().unwrap();
    assert_eq!(locked, Err(Some(5)), "EIO");
    support::eventually("the lock is released", std::time::Duration::from_secs(10), || {
        cluster.tree().lock_count() == 0
    });
    mount.unmount();
}

/// A lock and its release take one commit each. A queued waiter submits nothing more.
#[test]
fn a_lock_costs_two_changes_and_waiting_for_it_none() {
    if !support::can_mount() {
        return;
    }
    let mountpoint = tempfile::tempdir().unwrap();
    let cluster = Arc::new(FakeCluster::new());
    let mount = Mount::start(cluster.clone(), MountConfig::new(mountpoint.path())).unwrap();
    let path = mountpoint.path().join("file");
    let file = fs::File::create(&path).unwrap();
    let submitted = || *cluster.submitted.lock();
    let before = submitted();
    for _ in 0..100 {
        file.lock().unwrap();
        file.unlock().unwrap();
    }
    assert_eq!(submitted() - before, 200);
    file.lock().unwrap();
    let before = submitted();
    let waiter = std::thread::spawn(move || fs::File::open(path).unwrap().lock().unwrap());
    support::eventually("the waiter is queued", std::time::Duration::from_secs(10), || {
        cluster.tree().lock_count() == 2
    });
    std::thread::sleep(std::time::Duration::from_millis(300));
    assert_eq!(submitted() - before, 1, "expected only the lock request");
    file.unlock().unwrap();
    waiter.join().unwrap();
    mount.unmount();
}
