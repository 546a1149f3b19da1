//! Tests of observers: `keepfs mount` processes that follow real replicas.

use crate::support;
use crate::support::cluster::{Cluster, quoted};
use crate::support::free_address;
use crate::support::guest::{ObserverProcess, token};
use crate::support::is_root;
use crate::support::{KEEPFS, SetOnDrop, can_mount, eventually, has_programs, shell};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn an_observer_enrolls_with_a_token_and_restarts_with_its_certificate() {
    if !can_mount() || !has_programs(&["flock"]) {
        return;
    }
    let cluster = Cluster::start(1);
    let mut observer = ObserverProcess::start(&cluster, "web7", &[]);
    fs::write(observer.path("config"), "v1").unwrap();
    assert_eq!(fs::read_to_string(cluster.path(0, "config")).unwrap(), "v1");
    fs::write(cluster.path(0, "config"), "v2").unwrap();
    assert_eq!(fs::read_to_string(observer.path("config")).unwrap(), "v2");
    let busy = format!(
        "flock {there} sh -c 'flock -n {here} true; echo $?'",
        there = cluster.path(0, "config").display(),
        here = observer.path("config").display()
    );
    assert_eq!(shell::sh(&busy).trim(), "1", "the lock is not cluster-wide");
    let sessions = fs::read_to_string(observer.path(".keepfs/sessions")).unwrap();
    assert!(sessions.contains("web7:mount-"), "{sessions}");
    // The token is used up, but the certificate that it obtained is still valid.
    observer.kill();
    observer.run();
    assert_eq!(fs::read_to_string(observer.path("config")).unwrap(), "v2");
    assert_eq!(observer.stop(), Some(0));
    assert!(!observer.path("config").exists(), "the observer is still mounted");
    eventually("the observer's sessions are closed", TIMEOUT, || {
        !fs::read_to_string(cluster.path(0, ".keepfs/sessions")).unwrap().contains("web7")
    });
}

#[test]
fn a_briefly_paused_observer_keeps_its_replica_and_reports_none_as_unseen() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let observer = ObserverProcess::start(&cluster, "web7", &[]);
    for signal in [libc::SIGSTOP, libc::SIGCONT].repeat(5) {
        observer.signal(signal);
        std::thread::sleep(Duration::from_millis(50));
    }
    fs::write(observer.path("config"), "v1").unwrap();
    let control_file = |file| fs::read_to_string(observer.path(".keepfs").join(file)).unwrap();
    assert!(
        control_file("metrics").contains("replicas_followed_total 1\n"),
        "{}",
        control_file("metrics")
    );
    assert!(!control_file("status").contains("never"), "{}", control_file("status"));
}

/// An observer appends lines and holds a lock while its replica is killed three times. It keeps its
/// session and lock, and every line is written exactly once.
#[test]
fn an_observer_fails_over_without_losing_or_repeating_a_write() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let observer = ObserverProcess::start(&cluster, "web7", &[]);
    fs::write(observer.path("lines"), "").unwrap();
    fs::write(observer.path("lock-file"), "").unwrap();
    let held = File::open(observer.path("lock-file")).unwrap();
    held.lock().unwrap();
    let session = observer.status()["session"].clone();
    let stop = AtomicBool::new(false);
    let write = || {
        let mut lines = OpenOptions::new().append(true).open(observer.path("lines")).unwrap();
        let mut written = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let line = format!("{:06}\n", written.len());
            written.push(lines.write_all(line.as_bytes()));
        }
        written
    };
    let written = std::thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        let writer = scope.spawn(write);
        for _ in 0..3 {
            let size = || fs::metadata(observer.path("lines")).unwrap().len();
            let before = size();
            eventually("the observer writes", TIMEOUT, || size() > before + 700);
            let followed = observer.follows(&cluster).expect("the observer follows a replica");
            cluster.replicas[followed].kill();
            eventually("the observer follows another replica", TIMEOUT, || {
                observer.follows(&cluster).is_some_and(|now| now != followed)
            });
            let before = size();
            eventually("the observer writes again", TIMEOUT, || size() > before);
            cluster.run(&[followed]);
            cluster.wait_ready();
            let other = File::open(cluster.path(followed, "lock-file")).unwrap();
            assert!(other.try_lock().is_err(), "the lock was lost");
        }
        drop(running);
        writer.join().unwrap()
    });
    assert_eq!(observer.status()["session"], session, "the session changed");
    let text = fs::read_to_string(cluster.path(0, "lines")).unwrap();
    let mut count: BTreeMap<usize, usize> = BTreeMap::new();
    text.lines().for_each(|line| *count.entry(line.parse().unwrap()).or_default() += 1);
    for (line, outcome) in written.iter().enumerate() {
        assert!(outcome.is_ok(), "line {line}: {outcome:?}");
        assert_eq!(count.get(&line), Some(&1), "line {line}");
    }
    assert_eq!(count.len(), written.len());
}

#[test]
fn an_observer_with_offline_serve_serves_reads_and_reports_the_outage() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let observer = ObserverProcess::start(&cluster, "web7", &["-o", "offline=serve"]);
    fs::write(observer.path("config"), "v1").unwrap();
    cluster.replicas[0].kill();
    eventually("writes fail with EROFS", TIMEOUT, || {
        let failed = fs::write(observer.path("other"), "").err();
        failed.is_some_and(|error| error.raw_os_error() == Some(libc::EROFS))
    });
    assert_eq!(fs::read_to_string(observer.path("config")).unwrap(), "v1");
    let status = observer.status();
    let reason = status["reason"].as_str().unwrap();
    assert!(reason.contains("no replica answers this mount (for "), "{reason}");
    cluster.run(&[0]);
    eventually("writes succeed again", TIMEOUT, || {
        fs::write(observer.path("config"), "v2").is_ok()
    });
    cluster.wait_ready();
    assert_eq!(fs::read_to_string(cluster.path(0, "config")).unwrap(), "v2");
}

#[test]
fn an_observer_that_starts_disconnected_reads_from_its_cache() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let cache = cluster.dir.path().join("cache");
    let mut observer =
        ObserverProcess::start(&cluster, "web7", &["--cache", cache.to_str().unwrap()]);
    fs::write(observer.path("config"), "v1").unwrap();
    assert_eq!(observer.stop(), Some(0));
    fs::write(cluster.path(0, "later"), "").unwrap();
    cluster.replicas[0].kill();
    observer.run();
    assert_eq!(fs::read_to_string(observer.path("config")).unwrap(), "v1");
    let error = fs::write(observer.path("config"), "v2").unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EROFS));
    cluster.run(&[0]);
    eventually("writes succeed again", TIMEOUT, || {
        fs::write(observer.path("config"), "v2").is_ok()
    });
    assert!(observer.path("later").exists());
}

/// The mount helper starts an observer as an fstab entry would: first with a token, then with
/// replica addresses.
#[test]
fn the_mount_helper_starts_an_observer() {
    if !can_mount() || !has_programs(&["umount"]) {
        return;
    }
    let cluster = Cluster::start(1);
    let path_of = |name: &str| cluster.dir.path().join(name);
    std::os::unix::fs::symlink(KEEPFS, path_of("mount.keepfs")).unwrap();
    let point = path_of("web8");
    let variables = format!(
        "mount={}; m={}; state={}; token={}; replica={}\n",
        quoted(&path_of("mount.keepfs")),
        quoted(&point),
        quoted(&path_of("web8.state")),
        token(&cluster, 0),
        cluster.replicas[0].address
    );
    let sh = |script: &str| shell::sh(&format!("{variables}{script}"));
    let fails = |script: &str| shell::try_sh(&format!("{variables}{script}"), TIMEOUT).err;
    fs::create_dir(cluster.path(0, "app")).unwrap();
    fs::write(cluster.path(0, "app/f"), "v1\n").unwrap();

    let findings = sh(&format!(
        "$mount $token $m -o relaxed,nofail,name=web8,state=$state
         {KEEPFS} doctor --at $m || :; umount $m"
    ));
    assert!(findings.contains("ok       lost locks"), "{findings}");

    let source = "$replica,$replica:/app";
    let again = format!("$mount {source} $m -o ro,name=web8,state=$state; cat $m/f");
    assert_eq!(sh(&again), "v1");
    let entries = sh(&format!("grep -cF \"{source} $m fuse.keepfs ro,\" /proc/mounts"));
    assert_eq!(entries, "1", "`mount -a` would not recognize the mount");
    sh(&format!("$mount {source} $m -o remount,rw,name=web8,state=$state; touch $m/f"));
    let remount_error = fails(&format!("$mount {source} $m -o remount,relaxed"));
    assert!(remount_error.contains("relaxed: only ro and noexec"), "{remount_error}");
    let in_use_error = fails("$mount $replica $m.other -o name=web8,state=$state");
    assert!(in_use_error.contains("uses it"), "{in_use_error}");
    sh("for n in $(seq 10); do umount $m; $mount $replica $m -o name=web8,state=$state; done");
    sh("umount $m");
    let sessions = || fs::read_to_string(cluster.path(0, ".keepfs/sessions")).unwrap();
    eventually("the observer's session is closed", TIMEOUT, || !sessions().contains("web8"));

    let certificate_error = fails("$mount $replica $m -o state=$state.other");
    assert!(certificate_error.contains("no certificate"), "{certificate_error}");
    let option_error = fails("$mount $replica $m -o huge,state=$state");
    assert!(option_error.contains("unknown mount option \"huge\""), "{option_error}");
}

/// An observer's status reports a limit that one of its own writes exceeded.
#[test]
fn an_observers_status_names_the_limit_that_it_hit() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let observer = ObserverProcess::start(&cluster, "web7", &[]);
    let error = fs::write(observer.path("large"), vec![0; 2 << 20]).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EFBIG));
    let status = fs::read_to_string(observer.path(".keepfs/status")).unwrap();
    assert!(status.contains("keepfs limits --file-size"), "{status}");
}

/// An unprivileged user needs only `fusermount3`, `/dev/fuse` and a token, and owns the files that
/// it creates. The test uses a mount namespace because some hosts restrict `/dev/fuse` to root.
#[test]
fn a_user_mounts_without_root() {
    if !can_mount() || !is_root() || !has_programs(&["fusermount3", "setpriv", "unshare"]) {
        return;
    }
    let cluster = Cluster::start(1);
    let token = support::guest::token(&cluster, 0);
    let user_dir = cluster.path(0, "theirs");
    fs::create_dir(&user_dir).unwrap();
    std::os::unix::fs::chown(&user_dir, Some(65534), Some(65534)).unwrap();
    // The user has no access to the cluster's directory.
    let home = tempfile::Builder::new().prefix("keepfs-user-").tempdir().unwrap();
    let script = format!(
        "cd {}; chmod 755 .; mkdir state; cp {} keepfs; mknod -m 666 fuse c 10 229
         mount --bind fuse /dev/fuse; chown 65534:65534 . state
         by='setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/nowhere'
         $by ./keepfs mount --state state {token} mount >log 2>&1 &
         until $by test -e mount/.keepfs/status; do kill -0 $!; sleep 0.1; done
         $by sh -c 'echo mine >mount/theirs/file'
         kill $!; wait $!",
        quoted(home.path()),
        support::KEEPFS,
    );
    shell::sh(&format!("unshare --mount bash -euc {}", quoted(script.as_ref())));
    assert_eq!(fs::read_to_string(user_dir.join("file")).unwrap(), "mine\n");
    let metadata = fs::metadata(user_dir.join("file")).unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::uid(&metadata), 65534);
}

/// P4: with `root_squash`, root on an observer has the permissions of user 65534.
#[test]
fn root_squash_applies_to_root_on_an_observer() {
    if !can_mount() || !has_programs(&["setfattr", "setpriv"]) {
        return;
    }
    let cluster = Cluster::start(1);
    let observer = ObserverProcess::start(&cluster, "g", &[]);
    let run_on_observer = |script: &str| {
        cluster
            .try_sh(&format!("cd {}; {script}", observer.mount.display()), Duration::from_secs(30))
    };
    cluster.sh("cd $a; mkdir -m 1777 open; mkdir -m 700 shut; mkdir lock/roots; mkdir -m 1777 once
        echo 1 | tee conf open/roots shut/file secret; chmod 600 secret
        setfattr -n user.keepfs.root_squash -v 1 .");
    for refused in [
        "echo 2 > conf",
        "rm -f conf",
        "chmod 666 conf",
        "mkdir new",
        "mv open/roots open/x",
        "cat secret",
        "echo > lock/roots/ticket",
        "touch -d 2001-01-01 open",
        "cat shut/file",
        "ln conf open/l",
        "touch open/own; chown 0 open/own",
        "setfattr -x user.keepfs.root_squash .",
    ] {
        let ran = run_on_observer(refused);
        assert!(ran.err.contains("Permission denied"), "{refused}: {ran:?}");
    }
    let ran =
        run_on_observer("flock conf cat conf > open/own; stat -c %u:%g open/own; rm open/own");
    assert_eq!((ran.code, &*ran.out), (Some(0), "65534:65534\n"), "{ran:?}");
    let once = format!("{} once job --per day --at . -- true", support::KEEPFS);
    let ran = run_on_observer(&format!(
        "mkdir lock/own; echo hi > lock/own/ticket; {once}; cd $a; {once}"
    ));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    cluster.sh("mkdir -m 2777 $a/shared");
    for gid in [7, 0] {
        let copy = format!("mkdir d{gid} && echo > d{gid}/f && cp -a d{gid} e{gid}");
        let user = format!("setpriv --reuid 7 --regid {gid} --clear-groups");
        let ran = run_on_observer(&format!("cd shared; {user} sh -c '{copy}'"));
        assert_eq!(ran.code, Some(0), "copying files of group 0 failed: {ran:?}");
    }
    cluster.sh("echo 2 > $a/conf; setfattr -x user.keepfs.root_squash $a");
    assert_eq!(run_on_observer("echo 3 > conf").code, Some(0));
}

/// C1: writes stay visible on observers that get their entries from a relay, even if the relay
/// fails.
#[test]
fn observers_relay_entries_and_survive_failed_relays() {
    if !can_mount() {
        return;
    }
    // A hung relay costs a quarter of the timeout, which leaves the rest for the fallback.
    let delay = write_after_relay_failure(libc::SIGSTOP);
    assert!((RELAY_VISIBILITY / 8..RELAY_VISIBILITY).contains(&delay), "{delay:?}");
    let delay = write_after_relay_failure(libc::SIGKILL);
    assert!(delay < RELAY_VISIBILITY, "{delay:?}");
}

/// The `visibility_timeout` in the relay test. Its fractions must stand out from the time that 15
/// daemons on one machine take to be scheduled.
const RELAY_VISIBILITY: Duration = Duration::from_secs(5);

/// Sends `signal` to the relays of 12 observers, and returns how long the next write takes. Panics
/// unless all observers see every write.
fn write_after_relay_failure(signal: i32) -> Duration {
    let timeout: &str = format!("{}s", RELAY_VISIBILITY.as_secs()).leak();
    let cluster = Cluster::start_with(1, vec![("KEEPFS_VISIBILITY_TIMEOUT", timeout)].leak());
    let config = cluster.dir.path().join("observer.toml").display().to_string();
    fs::write(&config, format!("visibility_timeout = {timeout:?}")).unwrap();
    let start = |name, options: &[&str]| {
        ObserverProcess::start(&cluster, name, &[options, &["--config", &config]].concat())
    };
    let relays = ["f1", "f2"].map(|name| start(name, &["--feed", "127.0.0.1:0"]));
    let observers: Vec<_> = (0..12).map(|it| start(format!("g{it}").leak(), &[])).collect();
    observers.iter().for_each(wait_until_in_sync);

    let mut round = 0;
    let mut write = || {
        round += 1;
        let text = format!("{round:9}\n").repeat(10_000);
        let began = std::time::Instant::now();
        fs::write(cluster.path(0, "large"), &text).unwrap();
        let took = began.elapsed();
        for observer in &observers {
            let read = fs::read_to_string(observer.path("large")).unwrap();
            assert!(read == text, "an observer missed write {round}, which took {took:?}");
        }
        took
    };
    let uses_relay = |observer: &&ObserverProcess| {
        let metrics = fs::read_to_string(observer.path(".keepfs/metrics")).unwrap();
        metrics.lines().any(|it| it.starts_with("keepfs_fed_bytes") && !it.ends_with(" 0"))
    };
    eventually("at least six observers use a relay", Duration::from_secs(60), || {
        write();
        observers.iter().filter(uses_relay).count() >= 6
    });

    relays.iter().for_each(|relay| relay.signal(signal));
    let took = write();
    write();
    took
}

/// Waits until the replica knows that the observer has caught up. The first barrier catches up, and
/// the second follows the observer's confirmation.
fn wait_until_in_sync(observer: &ObserverProcess) {
    let root = File::open(&observer.mount).unwrap();
    (0..2).for_each(|_| root.sync_all().unwrap());
}

#[test]
fn a_host_that_only_reads_keeps_its_session() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let observer = ObserverProcess::start(&cluster, "g", &[]);
    let session = || observer.status()["session"].clone();
    eventually("the observer has a session", Duration::from_secs(30), || !session().is_null());
    let first = session();
    std::thread::sleep(Duration::from_secs(11));
    assert_eq!(session(), first);
}

#[test]
fn an_observer_follows_address_changes_of_all_replicas() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let mut observer = ObserverProcess::start(&cluster, "g", &[]);
    let address_file = cluster.dir.path().join("g.state/replicas");
    for index in 0..3 {
        let new_address = free_address();
        cluster.replicas[index].stop();
        cluster.replicas[index].address.clone_from(&new_address);
        cluster.run(&[index]);
        cluster.wait_ready();
        let is_recorded =
            || fs::read_to_string(&address_file).is_ok_and(|all| all.contains(&new_address));
        eventually("the observer records the new address", Duration::from_secs(30), is_recorded);
    }
    fs::write(observer.path("f"), "still here").unwrap();
    observer.kill();
    observer.run();
    assert_eq!(fs::read(observer.path("f")).unwrap(), b"still here");
}

/// An observer runs in a minimal container. The shared libraries are copied in, unless
/// `KEEPFS_STATIC` names a static build.
#[test]
fn a_container_needs_only_a_token_and_dev_fuse() {
    if !can_mount() || !support::can_make_namespaces() {
        return;
    }
    let cluster = Cluster::start(1);
    let (program, libraries) = match std::env::var("KEEPFS_STATIC") {
        Ok(program) => (program, ":"),
        Err(_) => (KEEPFS.into(), "cp --parents $(ldd box/keepfs | grep -o '/[^ ]*') box"),
    };
    let script = format!(
        "mkdir -p box/{{dev,proc}}; cp {program} box/keepfs; mknod box/dev/fuse c 10 229
         {libraries}; mount --bind box box
         mount -t proc proc box/proc; chroot box /keepfs mount {} /keep >log 2>&1 &
         until test -e box/keep/.keepfs/status; do kill -0 $!; sleep 0.1; done
         flock box/keep/file echo boxed > box/keep/file; umount -f box/keep; wait $!",
        support::guest::token(&cluster, 0),
    );
    let boxed =
        format!("unshare --mount-proc --pid --kill-child bash -euc {}", quoted(script.as_ref()));
    assert_eq!(cluster.sh(&format!("cd $a/..; {boxed} || cat log; cat $a/file")), "boxed");
}

/// C1, L5: an observer lists lock holders without delay. If its replica does not respond, `keepfs
/// lock -w` reports an error rather than a busy lock.
#[test]
fn an_observer_lists_lock_holders_and_does_not_report_a_timeout_as_busy() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(1, support::cluster::LONG_TIMEOUTS);
    let observer = ObserverProcess::start(&cluster, "web7", &[]);
    let file = File::create(cluster.path(0, "job")).unwrap();
    let is_listed = || fs::read_to_string(observer.path(".keepfs/locks")).unwrap().contains("/job");
    let has_holder =
        || rustix::fs::getxattr(observer.path("job"), "user.keepfs.holder", &mut [0; 64]).is_ok();
    assert!(!is_listed() && !has_holder());
    wait_until_in_sync(&observer);
    for round in 0..20 {
        file.lock().unwrap();
        assert!(is_listed(), "the observer missed lock {round}");
        file.unlock().unwrap();
        assert!(!has_holder(), "the observer missed unlock {round}");
    }
    // Child processes would close their copy of the descriptor, and block on the paused mount.
    drop(file);
    cluster.replicas[0].signal(libc::SIGSTOP);
    let script = format!("{KEEPFS} lock {} -w 1 true", quoted(&observer.path("job")));
    let ran = shell::try_sh(&script, TIMEOUT);
    cluster.replicas[0].signal(libc::SIGCONT);
    assert_eq!(ran.code, Some(77), "{ran:?}");
}
