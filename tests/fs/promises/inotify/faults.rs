//! inotify under faults and contention: watchers converge on the final state, and do not block
//! other operations.

use super::HOST;
use super::{names, shared};
use crate::support::cluster::Replica;
use crate::support::dice::Rng;
use crate::support::is_root;
use crate::support::needs::needs;
use crate::support::seeds;
use crate::support::threads::{StoppedThread, thread_id};
use crate::support::watcher::{EVENT_TIMEOUT, Watcher};
use crate::support::{can_mount, eventually, has_linux, has_programs, send};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Returns the pid of the daemon's `keepfs replay` helper, which generates the events for remote
/// changes. Returns `None` if no helper runs.
pub fn helper(replica: &Replica) -> Option<u32> {
    let parent = format!("PPid:\t{}", replica.pid());
    let mut processes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let id = entry.ok()?.file_name().to_str()?.parse().ok()?;
        let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        status.lines().any(|line| line == parent).then_some(id)
    });
    let is_helper = |id: &u32| {
        let command = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        command.split(|byte| *byte == 0).nth(1) == Some(b"replay")
    };
    processes.find(is_helper)
}

/// Makes random changes to four names that another host changes too.
fn churn_names(dir: &Path, seed: u64) {
    let mut rng = Rng(seed);
    for _ in 0..300 {
        let (one, other) = (dir.join(rng.below(4).to_string()), dir.join(rng.below(4).to_string()));
        // Conflicts with the other host make some operations fail.
        let _ = match rng.below(4) {
            0 => fs::remove_file(one),
            1 => fs::rename(one, other),
            2 => fs::hard_link(one, other),
            _ => fs::write(one, "x"),
        };
    }
}

/// **W4** Events may be coalesced under load. A watcher that applies them ends up with the
/// directory's actual entries, even if several hosts change the same names.
#[test]
fn w4_a_watcher_converges_on_the_directory_contents() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "w4");
    let mut watcher = Watcher::new(&[&local]);
    let burst =
        "cd $a/w4; for i in {1..1000}; do echo $i > $i; done; rm *7; echo last > 1; mv 2 end";
    assert_eq!(cluster.try_sh(burst, 4 * EVENT_TIMEOUT).code, Some(0));
    let mut known = watcher.names_until("MOVED_TO end", Default::default());
    assert_eq!(known, names(&local));
    assert_eq!(fs::read_to_string(local.join("1")).unwrap(), "last\n");

    seeds::each(0..4, |seed| {
        std::thread::scope(|scope| {
            scope.spawn(|| churn_names(&remote, seed));
            scope.spawn(|| churn_names(&local, seed + 100));
        });
        File::create(remote.join("over")).unwrap();
        known = watcher.names_until("CREATE over", std::mem::take(&mut known));
        assert_eq!(known, names(&local));
        fs::remove_file(remote.join("over")).unwrap();
        watcher.expect_events(&["DELETE over"]);
        known.remove("over");
    });
}

/// **W5** No helper process runs without a watcher. The helper may be stopped or killed at any time
/// without losing events.
#[test]
fn w5_the_helper_may_be_stopped_or_killed() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "w5");
    fs::write(remote.join("f"), "").unwrap();
    assert_eq!(fs::read(local.join("f")).unwrap(), b"");
    fs::write(remote.join("f"), "data").unwrap();
    assert_eq!(helper(&cluster.replicas[1]), None);

    let mut watcher = Watcher::new(&[&local]);
    File::create(remote.join("begin")).unwrap();
    watcher.expect_events(&["CREATE begin", "CLOSE_WRITE begin"]);
    for round in 0..10 {
        let helper = helper(&cluster.replicas[1]).expect("a helper runs for the watcher");
        let signal = if round % 2 == 0 { libc::SIGSTOP } else { libc::SIGKILL };
        let name = format!("name-{round}");
        let (path, created) = (remote.join(&name), format!("CREATE {name}"));
        std::thread::scope(|scope| {
            scope.spawn(|| (0..20).for_each(|_| fs::write(remote.join("f"), "data").unwrap()));
            send(helper, signal);
            fs::write(path, "data").unwrap();
        });
        watcher.expect_events(&[&created, &format!("CLOSE_WRITE {name}")]);
    }
}

/// **W6** A watcher does not prevent an unmount or a daemon shutdown, and receives `IN_UNMOUNT`.
#[test]
fn w6_watchers_do_not_prevent_unmounting() {
    if !can_mount() || !has_programs(&["umount"]) {
        return;
    }
    let mut cluster = HOST.cluster(3);
    let (remote, local) = shared(&cluster, "w6");
    let third_host = cluster.path(2, "w6");
    let mut watchers = [Watcher::new(&[&local]), Watcher::new(&[&third_host])];
    let _changes = cluster.background("while echo x > $a/w6/f; do :; done");
    for watcher in &mut watchers {
        watcher.expect_events(&["CREATE f", "MODIFY f", "MODIFY f"]);
    }
    cluster.sh("umount $b");
    watchers[0].expect_events(&["UNMOUNT,ISDIR"]);
    eventually("the helper exits", EVENT_TIMEOUT, || helper(&cluster.replicas[1]).is_none());
    assert_eq!(cluster.replicas[2].stop(), Some(0));
    watchers[1].expect_events(&["UNMOUNT,ISDIR"]);
    assert!(
        !fs::read_to_string("/proc/self/mounts")
            .unwrap()
            .contains(cluster.replicas[2].mount.to_str().unwrap())
    );
    File::create(remote.join("g")).unwrap();
}

/// The daemon detects the watchers of other users, and generates events in directories that only
/// those users can read.
#[test]
fn another_user_receives_events() {
    if !can_mount() || !has_programs(&["inotifywait", "setpriv"]) || !is_root() {
        return;
    }
    let cluster = HOST.cluster(2);
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o755)).unwrap();
    let (remote, local) = shared(&cluster, "private");
    cluster.sh("chown 4321:4321 $a/private; chmod 700 $a/private; mkdir $a/private/d");
    let event_log = cluster.dir.path().join("heard");
    let inotifywait = format!(
        "setpriv --reuid 4321 --regid 4321 --clear-groups \
         inotifywait -qmr --format '%e %w%f' {} > {}",
        local.display(),
        event_log.display()
    );
    let _watcher = cluster.background(&inotifywait);
    let mut count = 0;
    eventually("a new file is reported", EVENT_TIMEOUT, || {
        count += 1;
        fs::write(remote.join(format!("d/{count}")), "x").unwrap();
        fs::read_to_string(&event_log).unwrap_or_default().contains("CREATE")
    });
    // `inotifywait -r` adds a watch for each new directory.
    fs::create_dir(remote.join("d/new")).unwrap();
    eventually("a file in the new directory is reported", EVENT_TIMEOUT, || {
        count += 1;
        fs::write(remote.join(format!("d/new/{count}")), "x").unwrap();
        let events = fs::read_to_string(&event_log).unwrap();
        events.contains(&format!("CLOSE_WRITE,CLOSE {}/d/new/", local.display()))
    });
}

/// The kernel detaches a submount when its mount point's dentry is invalidated. So the daemon must
/// not invalidate a name that still exists.
#[test]
fn submounts_stay_mounted() {
    if !can_mount() || !has_programs(&["mount", "umount"]) || !is_root() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "covered");
    cluster.sh("mkdir $a/covered/d; mount -t tmpfs none $b/covered/d; touch $b/covered/d/kept");
    std::thread::scope(|scope| {
        scope.spawn(|| churn_names(&remote, 1));
        scope.spawn(|| churn_names(&local, 2));
    });
    assert!(local.join("d/kept").exists(), "the submount was detached during concurrent changes");

    // Changes made before the daemon detects a watcher are replayed later. The watch begins after
    // the mount, because a mount at the instant of the replay may fail or be lost.
    for round in 0..5 {
        let watched = format!("covered/watched-{round}");
        fs::create_dir(cluster.path(0, &watched)).unwrap();
        assert!(cluster.path(1, &watched).is_dir());
        cluster.sh(&format!("mkdir $a/{watched}/d; mount -t tmpfs none $b/{watched}/d"));

        let mut watcher = Watcher::new(&[&cluster.path(1, &watched)]);
        cluster.sh(&format!("touch $b/{watched}/d/kept $a/{watched}/end"));
        watcher.expect_events(&["CREATE end"]);
        assert!(cluster.path(1, &watched).join("d/kept").exists(), "round {round}");
    }
}

/// systemd hides a directory from a service in this way.
#[test]
fn a_submount_of_another_namespace_stays_mounted() {
    if !can_mount() || !has_programs(&["mount", "nsenter", "unshare"]) || !is_root() {
        return;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("mkdir -p $b/hidden/{secret,busy}; touch $b/hidden/secret/key");
    let mut watcher = Watcher::new(&[&cluster.path(1, "hidden")]);
    cluster.sh("touch $a/hidden/begin");
    watcher.expect_events(&["CREATE begin"]);

    let script = "mount -t tmpfs none $0; touch $0/cover; exec sleep 600";
    let service = cluster.background(&format!(
        "unshare -m --propagation slave sh -c '{script}' $b/hidden/secret & echo $! >$b.pid; wait"
    ));
    let inside = "nsenter -m -t $(cat $b.pid) ls $b/hidden/secret";
    cluster.sh(&format!("until {inside} | grep cover; do sleep 0.1; done"));

    let (remote, local) = (cluster.path(0, "hidden/busy"), cluster.path(1, "hidden/busy"));
    std::thread::scope(|scope| {
        scope.spawn(|| churn_names(&remote, 1));
        scope.spawn(|| churn_names(&local, 2));
    });

    assert_eq!(cluster.sh(inside), "cover");

    // The host's watchers lose no event for it.
    cluster.sh("chmod 700 $a/hidden/secret");
    watcher.expect_events(&["ATTRIB,ISDIR secret"]);
    assert_eq!(cluster.sh(inside), "cover");
    drop(service);
}

/// On a busy host, a new name may be invalidated only after something is mounted on it.
#[test]
fn a_submount_survives_the_late_invalidation_of_its_name() {
    if !can_mount() || !has_programs(&["mount"]) || !is_root() || !has_linux([6, 2]) {
        return;
    }
    let cluster = HOST.cluster(2);
    let (_, local) = shared(&cluster, "late");
    // Beside a submount, names are invalidated one by one.
    cluster.sh("mkdir $b/late/first; mount -t tmpfs none $b/late/first");

    let names = StoppedThread::new(thread_id(&cluster.replicas[1], "mount-names"));
    if !needs("ptrace", names.is_some()) {
        return;
    }
    cluster.sh("mkdir $a/late/d; mount -t tmpfs none $b/late/d; touch $b/late/d/kept");
    cluster.sh("rmdir $a/late/first");
    drop(names);

    // The thread works in order, so it has passed `d` once it has dropped `first`.
    eventually("the mount on the removed directory is detached", EVENT_TIMEOUT, || {
        !fs::read_to_string("/proc/self/mountinfo").unwrap().contains("/late/first")
    });
    assert!(local.join("d/kept").exists(), "the submount was detached");
}

/// A read-only mount reports the writes of other hosts.
#[test]
fn a_read_only_mount_can_be_watched() {
    if !can_mount() || !has_programs(&["mount"]) || !is_root() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "ro");
    let refused = cluster.sh("mount -o remount,bind,ro $b; touch $b/ro/f 2>&1 || true");
    assert!(refused.contains("Read-only file system"), "{refused}");
    let mut watcher = Watcher::new(&[&local]);
    fs::write(remote.join("f"), "x").unwrap();
    watcher.expect_events(&["CREATE f", "MODIFY f", "CLOSE_WRITE f"]);
}

/// A watch keeps working when an ancestor directory is renamed.
#[test]
fn directories_above_a_watched_one_may_be_renamed() {
    if !can_mount() {
        return;
    }
    let cluster = HOST.cluster(2);
    let (remote, local) = shared(&cluster, "above");
    fs::create_dir_all(remote.join("a/b/c")).unwrap();
    let mut watcher = Watcher::new(&[&local.join("a/b/c")]);
    let mut current = remote.join("a");
    for round in 0..20 {
        let next = remote.join(format!("z{round}"));
        fs::write(current.join("b/c/before"), "x").unwrap();
        fs::rename(&current, &next).unwrap();
        fs::write(next.join("b/c/after"), "x").unwrap();
        fs::remove_file(next.join("b/c/after")).unwrap();
        watcher.expect_events(&["CREATE after", "DELETE after"]);
        current = next;
    }
}
