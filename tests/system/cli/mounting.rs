//! Tests of the mount(8) helper, mount options and subtree mounts.

use crate::support;
use crate::support::cluster::{Cluster, quoted};
#[allow(dead_code)]
use crate::support::watcher;
use crate::support::{KEEPFS, can_mount, eventually, has_programs};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// A cluster with two more mount points for its first daemon, `$m` and `$n` in scripts.
struct Hosts {
    cluster: Cluster,
    mount_points: [PathBuf; 2],
}

fn hosts(count: usize) -> Hosts {
    let cluster = Cluster::start(count);
    let mount_points = ["m", "n"].map(|name| cluster.dir.path().join(name));
    std::os::unix::fs::symlink(KEEPFS, cluster.dir.path().join("mount.keepfs")).unwrap();
    Hosts { cluster, mount_points }
}

impl Hosts {
    /// Returns the scripts' variables. `$mount $source` is what `mount -t keepfs SOURCE` runs.
    fn variables(&self) -> String {
        let helper = quoted(&self.cluster.dir.path().join("mount.keepfs"));
        let [m, n] = self.mount_points.each_ref().map(|point| quoted(point));
        let source = quoted(&self.cluster.replicas[0].data);
        format!("mount={helper} m={m} n={n} source={source}\n")
    }

    fn sh(&self, script: &str) -> String {
        self.cluster.sh(&format!("{}{script}", self.variables()))
    }

    fn fails(&self, script: &str) -> String {
        let ran = self.cluster.try_sh(&format!("{}{script}", self.variables()), SOON);
        assert!(ran.code.is_some_and(|code| code != 0), "{script}\n{ran:#?}");
        ran.err
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.mount_points
            .iter()
            .filter(|place| place.exists())
            .for_each(|place| support::detach(place));
    }
}

/// **P1** A subtree mount gives no access outside its directory, by name, link or file handle.
#[test]
fn p1_a_subtree_mount_is_confined_to_its_directory() {
    if !can_mount() || !has_programs(&["umount"]) {
        return;
    }
    let hosts = hosts(2);
    hosts.sh("mkdir -p $a/app/conf; echo in > $a/app/conf/x; echo out > $a/secret
              $mount $source $m -o rw,subtree=/app");
    assert_eq!(
        hosts.sh("cat $m/conf/x; ls -A $m; ls $m/.."),
        hosts.sh("echo in; echo conf; ls $m/..")
    );
    assert_eq!(hosts.sh("stat -c %i $m $m/conf"), hosts.sh("stat -c %i $a/app $a/app/conf"));
    let control = "touch $b/app/.keepfs; ls -lA $m | grep -c keepfs || cat $m/.keepfs/version";
    assert_eq!(hosts.sh(control), hosts.sh("rm $b/app/.keepfs; echo 0; cat $a/.keepfs/version"));
    // Changes are visible in both directions.
    assert_eq!(
        hosts.sh("echo new > $b/app/conf/x; cat $m/conf/x; rm $b/app/conf/x; ls $m/conf"),
        "new"
    );
    assert_eq!(hosts.sh("echo here > $m/conf/y; mv $m/conf $m/c; cat $b/app/c/y"), "here");
    assert!(hosts.fails("ln $a/secret $m/l").contains("cross-device"));
    // The control files reveal no path outside the subtree.
    let locks = "exec 8> $m/mine; flock 8; exec 9> $a/secret; flock 9; cat $m/.keepfs/locks";
    let locks = hosts.sh(locks);
    assert!(locks.contains("/mine ") && !locks.contains("secret"), "{locks}");

    let root = File::open(&hosts.mount_points[0]).unwrap();
    let (inside, outside) = (hosts.cluster.path(0, "app/c/y"), hosts.cluster.path(0, "secret"));
    if let Ok(file) = open_by_handle(&root, &inside) {
        assert_eq!(io::read_to_string(file).unwrap(), "here\n");
        let refused = open_by_handle(&root, &outside).unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::ESTALE));
        let above = open_by_handle(&root, &hosts.cluster.path(0, "")).unwrap();
        assert_eq!(
            fs::read_link(format!("/proc/self/fd/{}", above.as_raw_fd())).unwrap(),
            hosts.mount_points[0]
        );
    }
    drop(root);
    // The mount follows its directory across a rename.
    assert_eq!(
        hosts.sh("mv $b/app $b/moved; cat $m/c/y; echo more >> $m/c/y; tail -n 1 $b/moved/c/y"),
        "here\nmore"
    );
}

/// Gets a file handle for `path`, which is in another mount, and opens it through the mount of
/// `root`.
fn open_by_handle(root: &File, path: &Path) -> io::Result<File> {
    use std::os::fd::FromRawFd;
    #[repr(C)]
    struct Handle {
        bytes: u32,
        kind: i32,
        handle: [u8; 128],
    }
    let mut handle = Handle { bytes: 128, kind: 0, handle: [0; 128] };
    let path = std::ffi::CString::new(path.as_os_str().as_bytes()).unwrap();
    let (pointer, mut mount) = ((&raw mut handle).cast(), 0);
    // SAFETY: the path ends in NUL, the handle is as large as it declares, and all arguments
    // outlive the call.
    let named =
        unsafe { libc::name_to_handle_at(libc::AT_FDCWD, path.as_ptr(), pointer, &mut mount, 0) };
    assert_eq!(named, 0, "{}", io::Error::last_os_error());
    // SAFETY: as above; the descriptor is open.
    let opened = unsafe { libc::open_by_handle_at(root.as_raw_fd(), pointer, libc::O_RDONLY) };
    match opened {
        ..0 => Err(io::Error::last_os_error()),
        // SAFETY: the kernel just returned this descriptor, so nothing else owns it.
        opened => Ok(unsafe { File::from_raw_fd(opened) }),
    }
}

/// **P2** `ro`, `noexec`, `uid=`, `gid=` and `umask=` have their usual meaning and affect only one
/// mount.
#[test]
fn p2_options_apply_to_one_mount() {
    if !can_mount() || !has_programs(&["umount", "setpriv"]) {
        return;
    }
    let hosts = hosts(2);
    hosts.sh("echo '#!/bin/sh' > $a/run; chmod 4700 $a/run; mkdir -m 700 $a/d; echo x > $a/d/f
              $mount $source $m -o ro,noexec,nofail,_netdev,x-systemd.automount
              $mount $source $n -o uid=1234,gid=77,umask=027");
    assert!(hosts.fails("echo > $m/new").contains("Read-only file system"));
    assert!(hosts.fails("rm $m/run").contains("Read-only file system"));
    assert!(hosts.fails("$m/run").contains("Permission denied"));
    assert_eq!(hosts.sh("grep -c \" $m fuse.keepfs ro,\" /proc/mounts"), "1");
    // A read-only mount still gets inotify events for remote changes.
    let mut watcher = watcher::Watcher::new(&[&hosts.mount_points[0]]);
    hosts.sh("echo > $b/heard");
    watcher.expect_events(&["CREATE heard", "CLOSE_WRITE heard"]);
    drop(watcher);
    hosts.sh("$mount $source $m -o remount,rw; $m/run; echo y > $m/new; cat $b/new");

    for fixed_option in ["uid=5", "gid=5", "umask=077", "subtree=/d", "noinotify", "noallow_other"]
    {
        let error = hosts.fails(&format!("$mount $source $n -o remount,ro,{fixed_option}"));
        assert!(error.contains(&format!("{fixed_option}: only ro and noexec")), "{error}");
    }
    // mount(8) repeats the unchanged options from fstab on a remount.
    hosts.sh("$n/run; $mount $source $n -o remount,noexec,uid=1234,umask=27,allow_other");
    assert!(hosts.fails("$n/run").contains("Permission denied"));

    assert_eq!(hosts.sh("stat -c '%u %g %a' $n $n/run $n/d"), "1234 77 750\n".repeat(3).trim_end());
    assert_eq!(
        hosts.sh("stat -c '%u %g %a' $a/run"),
        "0 0 4700",
        "another mount does not show the stored owner and mode"
    );
    let as_user = "setpriv --reuid 1234 --regid 77 --clear-groups";
    hosts.sh(&format!("{as_user} sh -c 'cat $1/d/f; echo mine > $1/d/g' - $n"));
    assert_eq!(hosts.sh("stat -c %u $a/d/g $n/d/g"), "1234\n1234");
    assert!(hosts.fails("setpriv --reuid 99 --clear-groups cat $n/d/f").contains("denied"));
}

/// **P3** A running daemon can unmount and mount again, and removes all its mounts when it stops.
#[test]
fn p3_mounts_are_added_and_removed_while_the_daemon_runs() {
    if !can_mount() || !has_programs(&["umount"]) {
        return;
    }
    let mut hosts = hosts(1);
    hosts.sh("echo kept > $a/f; umount $a; test ! -e $a/f; $mount $source $a; cat $a/f");
    let has_session = || hosts.sh("grep -c \":$m \" $a/.keepfs/sessions || true") == "1";
    hosts.sh("$mount $source $m; cat $m/f");
    eventually("the mount has a session", SOON, has_session);
    hosts.sh("umount $m");
    eventually("the mount's session is closed", SOON, || !has_session());
    // Even an immediate remount gets a new session.
    hosts.sh("for n in 1 2 3 4 5; do $mount $source $m; flock $m/f true; umount $m; done");
    let log = hosts.cluster.replicas[0].current_log();
    assert!(!log.contains("is lost"), "{log}");
    let invalid_mounts = [
        ("$mount $source $a", "mounted here already"),
        ("$mount $source $m -o subtree=/nowhere", "there is no directory /nowhere"),
        ("$mount $source $m -o subtree=/f", "is not a directory"),
        ("$mount $source $m -o huge", "unknown mount option \"huge\""),
        ("$mount nobody:/f $m", "cannot find the daemon nobody on this host"),
        ("$mount $source $source/m", "inside the data directory"),
    ];
    for (script, expected) in invalid_mounts {
        let error = hosts.fails(script);
        assert!(error.contains(expected), "{script}: {error}");
    }
    hosts.sh("$mount $source $m; $mount $source $n -s -o huge");
    assert_eq!(hosts.cluster.replicas[0].stop(), Some(0));
    let table = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!table.contains(&*hosts.cluster.dir.path().to_string_lossy()), "{table}");
}

/// **P1** All operations fail with ESTALE in a working directory that is moved out of the subtree.
#[test]
fn p1_a_moved_working_directory_does_not_escape_a_subtree() {
    if !can_mount() {
        return;
    }
    let hosts = hosts(1);
    let output = hosts.sh("mkdir -p $a/app/d/e; echo in > $a/app/d/e/f; $mount $source $m -o subtree=/app
        cd $m/d/e; cat f > /dev/null; mv $a/app/d $a/out; echo secret | tee $a/out/g > $a/out/e/f
        for try in 'cat f' 'cat ../g' ls 'touch new' 'mkdir new' 'rm f'; do $try 2>&1 || true; done");
    assert_eq!(output.matches("Stale file handle").count(), 6, "{output}");
}

#[test]
fn a_subtree_mount_reports_every_entry_of_a_removed_directory() {
    if !can_mount() {
        return;
    }
    let hosts = hosts(1);
    hosts.sh("mkdir -p $a/app/d/e; touch $a/app/d/e/f; $mount $source $m -o subtree=/app");
    let paths = ["", "d", "d/e"].map(|it| hosts.mount_points[0].join(it));
    let mut watcher = watcher::Watcher::new(&paths.each_ref().map(|it| it.as_path()));
    hosts.sh("rm -r $a/app/d");
    watcher.expect_events(&["DELETE f", "DELETE,ISDIR e", "DELETE,ISDIR d"]);
}

#[test]
fn with_noinotify_only_local_changes_cause_events() {
    if !can_mount() {
        return;
    }
    let hosts = hosts(1);
    hosts.sh("$mount $source $m -o noinotify; $mount $source $n");
    let [mut local_only, mut other] =
        hosts.mount_points.each_ref().map(|at| watcher::Watcher::new(&[at]));
    for name in ["one", "two"] {
        hosts.sh(&format!("touch $a/{name}"));
        other.expect_events(&[&format!("CLOSE_WRITE {name}")]);
    }
    hosts.sh("touch $m/here");
    assert_eq!(Vec::from_iter(local_only.names_until("CREATE here", [].into())), ["here"]);
}

/// **P5** With `direct_io`, each `close` releases the process's `fcntl` locks.
#[test]
fn p5_with_direct_io_every_close_reaches_the_daemon() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let hosts = hosts(1);
    hosts.sh(r#"set -e; $mount $source $m -o direct_io; echo text > $a/f
        python3 -c "if True:
            import fcntl
            early, locked = open('$m/f'), open('$m/f', 'r+')
            fcntl.lockf(locked, fcntl.LOCK_EX); early.close()
            fcntl.lockf(open('$a/f', 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)""#);
}

/// **F6** Without an option, each `read` returns one version of a file, and `cp` adds no zeros.
#[test]
fn f6_a_read_returns_one_version() {
    if !can_mount() || !crate::support::has_linux([6, 6]) {
        return;
    }
    let hosts = hosts(1);
    hosts.sh("$mount $source $m");

    let (written, versions) = (hosts.cluster.path(0, "f"), [vec![1; 9000], vec![2; 70_000]]);
    fs::write(&written, &versions[0]).unwrap();
    std::thread::scope(|scope| {
        let write = |n: usize| fs::write(&written, &versions[n % 2]).unwrap();
        let writer = scope.spawn(move || (0..500).for_each(write));
        let mut buffer = vec![0; 128 << 10];
        while !writer.is_finished() {
            let mut file = File::open(hosts.mount_points[0].join("f")).unwrap();
            let length = io::Read::read(&mut file, &mut buffer).unwrap();
            assert!(
                versions.iter().any(|it| *it == buffer[..length]),
                "torn read of {length} bytes"
            );

            let copy = hosts.mount_points[0].join("copy");
            hosts.sh("cp $m/f $m/copy");
            assert!(!fs::read(copy).unwrap().contains(&0), "the copy is padded");
        }
    });
}

/// L1: a rejected duplicate mount leaves the first mount's session and locks intact.
#[test]
fn a_second_mount_that_is_refused_ends_no_session() {
    if !can_mount() {
        return;
    }
    let hosts = hosts(1);
    hosts.sh("set -e; $mount $source $m; exec 9> $m/f; flock 9
        for _ in $(seq 150); do $mount $source $m && exit 1; done
        echo still mine >&9; code=0; flock -n -E 9 $a/f true || code=$?; test $code = 9");
}

/// Runs the real mount(8), with the helper and the daemon in a private mount namespace.
#[test]
fn mount_of_util_linux_reads_fstab_and_remounts() {
    if !can_mount() || !support::can_make_namespaces() || !has_programs(&["setpriv"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("script"), FSTAB).unwrap();
    let (here, address) = (quoted(dir.path()), support::free_address());
    let script = format!("cd {here}; unshare --mount bash -eu script {KEEPFS} {address}");
    let ran = support::shell::try_sh(&script, SOON * 4);
    assert_eq!(ran.out, "kept\nread-only\nprivate\nforced\n", "{ran:#?}");
}

const FSTAB: &str = r#"chmod 755 .; mkdir sbin etc m n
ln -s $1 sbin/mount.keepfs; ln -s $1 sbin/mount.fuse.keepfs; (umask 077; $1 key > key)
printf '%s\n' "name = 'z'" "data = '$PWD/data'" "run = '$PWD/run'" "key = '$PWD/key'" "mount = '$PWD/own'" \
    "listen = '$2'" "bootstrap = ['z=$2']" > etc/keepfs.toml
echo "$PWD/data $PWD/m keepfs _netdev,nofail,x-systemd.automount,allow_other 0 0" > etc/fstab
mount --bind sbin /sbin; mount --bind etc /etc
$1 serve >&2 & trap 'kill -9 $!' EXIT
until test -e own/.keepfs && echo kept > own/f; do sleep 0.1; done
user="setpriv --reuid 7 --regid 7 --clear-groups"
mount -a; $user cat m/f; : > etc/fstab
mount -o remount,ro m; touch m/f || echo read-only; mount -o remount,rw m; touch m/f
mount -t keepfs $PWD/data n -o noallow_other; $user cat n/f || echo private
kill -STOP $!; umount -c -f $PWD/m; grep -q " $PWD/m " /proc/mounts || echo forced
"#;

#[test]
fn doctor_and_status_examine_the_mount_that_a_path_resolves_to() {
    if !can_mount() || !support::can_make_namespaces() {
        return;
    }
    let hosts = hosts(2);
    let assert_prints = |before: &str, subcommand: &str, expected: &str| {
        let output = hosts.sh(&format!("cd $a/..; {before}\n{KEEPFS} {subcommand}"));
        assert!(output.contains(expected), "{subcommand}: {output}");
    };
    assert_prints("mkdir $a/d; ln -s $a/d link", "doctor link", "between hosts too");
    assert_prints("", "status --json link", "\"quorum\":true");
    assert_prints("", "doctor $a/..", "readers overtake a writer");
    assert_prints("", "doctor $a $b", "is not overtaken");
    assert_prints("mkdir $m; mount --bind $a/d $m", "doctor $m", "the cluster accepts writes");
    assert_prints("mount -t tmpfs none $m", "doctor $m; umount $m", "not shared with other hosts");
    assert_prints("$mount $source $n -o ro", "doctor $n", "Read-only");
    let without_inotify = "umount $n; $mount $source $n -o noinotify";
    assert_prints(
        without_inotify,
        "doctor $b $n || true",
        "does not hold between the two mounts: watchers",
    );
    assert_prints("", "doctor $n", "only of those made in this mount");
    assert_prints("mkdir $a/one $a/two", "doctor $a/one $a/two || true", "does not appear in");
    for role in ["sequential", "lock", "locks", "barrier", "queue", "ephemeral"] {
        let before = format!("mkdir $a/{role}.d; {KEEPFS} role $a/{role}.d {role}");
        assert_prints(
            &before,
            &format!("doctor $a/{role}.d; rmdir $a/{role}.d"),
            "not tested, because",
        );
    }
    let fence = "mkdir $a/fenced; touch $a/key; setfattr -n user.keepfs.fence -v /key $a/fenced";
    assert_prints(fence, "doctor $a/fenced", "not tested, because");
    assert_prints("", "doctor $a/backup/node; rmdir $a/one", "it belongs to the backups");
    hosts.cluster.replicas[0].signal(libc::SIGSTOP);
    let output = hosts.fails(&format!("{KEEPFS} status $a/never/seen"));
    hosts.cluster.replicas[0].signal(libc::SIGCONT);
    assert!(output.contains("does not answer"), "{output}");
}
