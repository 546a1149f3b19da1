//! Tests that this build opens archived data directories that earlier releases wrote.

use super::{Release, assert_digests_agree};
use crate::support::cluster::{Cluster, LONG_TIMEOUTS, quoted};
use crate::support::needs::needs;
use crate::support::shell::{self, ScriptResult};
use crate::support::zookeeper::has_kazoo;
use crate::support::{
    KEEPFS, LIBFAKETIME, can_mount, detach, eventually, free_address, has_programs, is_root, key,
};
use keepfs::disk::DataDirectory;
use keepfs::tree::LEVEL;
use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases");
const SOON: Duration = Duration::from_secs(60);
/// The addresses that the archives' member lists hold.
const ADDRESSES: [&str; 3] = ["127.0.41.1:9411", "127.0.41.1:9412", "127.0.41.1:9413"];
const SETTINGS: &[(&str, &str)] =
    &[LONG_TIMEOUTS[0], LONG_TIMEOUTS[1], ("KEEPFS_ELECTION_TIMEOUT", "1s")];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// An unpacked archive of a release's cluster.
struct Archive {
    cluster: Cluster,
    /// An abstract socket that reserves [`ADDRESSES`] against other tests, in any process.
    _addresses: Option<UnixListener>,
}

fn can_run() -> bool {
    is_root() && can_mount() && has_programs(&["getfattr", "flock", "tar", "gzip"])
}

impl Archive {
    fn unpack(archive: &str) -> Archive {
        let name = SocketAddr::from_abstract_name("keepfs-test-release-addresses").unwrap();
        let mut reservation = None;
        eventually("the archives' addresses are free", 10 * SOON, || {
            reservation = UnixListener::bind_addr(&name).ok();
            reservation.is_some()
        });
        let addresses = ADDRESSES.map(|address| (address.to_owned(), None)).into();
        let cluster = Cluster::prepare(Path::new(KEEPFS), addresses, SETTINGS);
        let release = Archive { cluster, _addresses: reservation };
        release.extract(archive, ".");
        release
    }

    fn extract(&self, archive: &str, member: &str) {
        let (archive, to) = (Path::new(RELEASES).join(archive), quoted(&self.data()));
        shell::sh(&format!("tar -xzf {}.tar.gz -C {to} {member}", quoted(&archive)));
    }

    fn data(&self) -> PathBuf {
        self.cluster.dir.path().join("data")
    }

    fn use_archived_key(&self) {
        for replica in &self.cluster.replicas {
            fs::copy(self.data().join("key"), replica.data.join("key")).unwrap();
        }
    }

    /// Lets the replicas take their directories for the originals. A replica on a copy would wait
    /// for both of its peers.
    fn settle_directories(&self) {
        for replica in &self.cluster.replicas {
            DataDirectory::open(&replica.data).unwrap().settle().unwrap();
        }
    }

    /// Gives the spool of a's mount to the present mount point, by whose hash it is named.
    fn adopt_spool(&self) {
        let replica = &self.cluster.replicas[A];
        let spools = replica.data.join("backup/spool");
        let name = format!("{:016x}", xxh3_64(replica.mount.as_os_str().as_encoded_bytes()));

        if let Some(old) = fs::read_dir(&spools).into_iter().flatten().next() {
            fs::rename(old.unwrap().path(), spools.join(name)).unwrap();
        }
    }

    /// Lets the replicas start a minute after the archive was made, before its history expires.
    fn turn_back_clocks(&mut self) {
        let made = fs::metadata(self.data().join("look")).unwrap().mtime();
        let offset = made + 60 - jiff::Timestamp::now().as_second();

        let wrapper = self.cluster.dir.path().join("keepfs-in-the-past");
        let script = format!(
            "#!/bin/sh
             export FAKETIME={offset:+} FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
             LD_PRELOAD='{LIBFAKETIME}' exec {KEEPFS} \"$@\""
        );
        fs::write(&wrapper, script).unwrap();
        shell::sh(&format!("chmod +x {}", quoted(&wrapper)));

        for replica in &mut self.cluster.replicas {
            replica.program = wrapper.clone();
        }
    }

    fn start(&mut self, which: &[usize]) {
        self.cluster.run(which);
        self.cluster.wait_ready();
    }

    fn await_level(&self, index: usize) {
        eventually("the replica has this build's feature level", SOON, || {
            self.cluster.replicas[index].status().is_some_and(|status| status["level"] == LEVEL)
        });
    }

    /// Asserts that the replica's mount has the same contents as it had under the release.
    fn assert_intact(&self, index: usize) {
        let mount = quoted(&self.cluster.replicas[index].mount);
        let expected = fs::read(self.data().join("look")).unwrap();
        let script = format!("{} {mount}", quoted(&Path::new(RELEASES).join("look.sh")));
        eventually("the tree is mounted", SOON, || self.cluster.path(index, "app").exists());
        assert_eq!(shell::sh(&script), String::from_utf8_lossy(&expected).trim_end());
    }

    /// Runs `keepfs serve` behind `wrapper` until it fails to bind its port, which comes after the
    /// migration.
    fn migrate(&self, index: usize, wrapper: &str) -> ScriptResult {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let (replica, address) = (&self.cluster.replicas[index], taken.local_addr().unwrap());
        let (name, data) = (replica.name, quoted(&replica.data));
        let serve = format!("{KEEPFS} serve --name {name} --data {data} --listen {address}");
        shell::try_sh(&format!("{wrapper} {serve}"), SOON)
    }

    /// Starts one replica without a quorum, and checks its tree.
    fn assert_intact_without_quorum(&mut self, index: usize) {
        // Other reads would first wait for `op_timeout`.
        let relaxed = &[("KEEPFS_MOUNT_OPTIONS", "relaxed")];
        let settings = std::mem::replace(&mut self.cluster.replicas[index].settings, relaxed);
        self.cluster.run(&[index]);
        self.cluster.replicas[index].settings = settings;

        self.assert_intact(index);
        self.cluster.replicas[index].kill();
        detach(&self.cluster.replicas[index].mount);
    }

    /// Asserts that old backups can be listed and restored, that new ones are stored, and that c
    /// fetches the one it missed. The stored streams are old enough for the default alarm.
    fn assert_backups_work(&self) {
        let out = quoted(&self.cluster.dir.path().join("restored"));
        self.cluster.sh(&format!(
            "cd $c/backup/node/db; set -- snapshots/*Z-full-*; test $# = 2
             test $({KEEPFS} backup list db --at $c | grep -c complete) = 2
             cat snapshots/*Z-full-*/stream | sort -n | cmp - <((seq 1000; seq 2000) | sort -n)
             {KEEPFS} backup restore db {out} --at $c; seq 2000 | cmp - {out}
             {KEEPFS} backup verify db --at $b; test ! -e .repository
             grep -E '^db +(ok|warning) ' <({KEEPFS} backup status db --at $a)
             seq 3000 > backup; seq 3000 | cmp - $a/backup/node/db/backup"
        ));
        for replica in &self.cluster.replicas {
            let snapshots = replica.data.join("backup/node/db/snapshots");
            eventually("every replica holds every backup", SOON, || {
                fs::read_dir(&snapshots).is_ok_and(|files| files.count() == 3)
            });
        }
    }
}

fn has_migrated(ran: &ScriptResult) -> bool {
    ran.err.contains("the port is in use")
}

/// a's log is the longest and c's the shortest, and only a has the directory `uncommitted`.
#[test]
fn replicas_agree_on_the_longest_log_of_the_first_majority() {
    if !can_run() {
        return;
    }
    let mut release = Archive::unpack("format1-cluster");
    release.start(&[A, C]);
    release.start(&[B]);
    for index in [A, B, C] {
        release.assert_intact(index);
        assert!(release.cluster.path(index, "uncommitted").exists());
    }
    release.assert_backups_work();
    // The old sessions are closed, and ticket numbers and fencing tokens continue to increase.
    release.cluster.sh("find $b/svc $b/lock/deploy -mindepth 1 | cmp - /dev/null
         get() { getfattr --only-values -n user.keepfs.$1 $2; }
         exec 9> $b/lock/deploy/next; test $(get sequence $b/lock/deploy/next) = 3
         test $(get token $b/lock/deploy/next) -gt $(get mzxid $b/backup/node/db)
         echo 3 > $b/app/first/seq/n; test -e $c/app/first/seq/n0000000002
         grep -qx 'kind = full' $a/backup/strategy/full; test -d $a/backup/.orders");
    assert_digests_agree(&release.cluster);
    for replica in &release.cluster.replicas {
        let migration_key = replica.data.join("migration-key");
        eventually("the plaintext migration key is deleted", SOON, || !migration_key.exists());
    }
    release.cluster.join();
    release
        .cluster
        .sh("diff -r $a/app/first/conf $d/app/first/conf; cmp {$a,$d}/backup/node/db/backup");
}

#[test]
fn a_replica_that_migrates_late_drops_its_uncommitted_entries() {
    if !can_run() {
        return;
    }
    let mut release = Archive::unpack("format1-cluster");
    release.start(&[B, C]);
    release.cluster.sh("echo later > $c/later");
    // After a restart, a must load the leader's snapshot, although its own had a higher term.
    for _ in 0..2 {
        release.start(&[A]);
        release.assert_intact(A);
        assert_eq!(release.cluster.sh("test ! -e $a/uncommitted; cat $a/later"), "later");
        assert_digests_agree(&release.cluster);
        release.cluster.replicas[A].kill();
    }
}

#[test]
fn backups_survive_a_migration_with_the_wrong_key() {
    if !can_run() {
        return;
    }
    let mut release = Archive::unpack("format1-cluster");
    let data = release.cluster.replicas[A].data.clone();
    shell::sh(&format!("{KEEPFS} key > {}/key", quoted(&data)));
    assert!(has_migrated(&release.migrate(A, "")));
    fs::remove_file(data.join("key")).unwrap();
    key::write_key(&data);
    release.start(&[A, C]);
    release.assert_intact(C);
}

#[test]
fn up_migrates_a_compacted_log_by_itself() {
    if !can_run() {
        return;
    }
    let release = Archive::unpack("format1-aged");
    let data = &release.cluster.replicas[A].data;
    assert_eq!(fs::read_dir(data.join("snapshots")).unwrap().count(), 1);
    assert!(!data.join("log/0000000000000001.raftlog").exists());
    fs::remove_file(data.join("key")).unwrap();
    let _up = release.cluster.background(&format!(
        "{KEEPFS} up $a --name a --data {} --listen {}",
        quoted(data),
        ADDRESSES[A]
    ));
    release.assert_intact(A);
    release.await_level(A);
    release.cluster.sh(
        "cd $a/backup; cat node/db/{status,note}.format1 strategy/full/mine | grep -c mine | grep -x 3
         find $a/svc $a/lock/deploy -mindepth 1 | cmp - /dev/null
         seq 3000 > node/db/backup; seq 3000 | cmp - node/db/backup
         truncate -s 2M $a/largest; if truncate -s +1 $a/largest; then exit 1; fi",
    );
}

#[test]
fn serve_without_a_key_changes_nothing() {
    if !can_run() {
        return;
    }
    let release = Archive::unpack("format1-cluster");
    let data = &release.cluster.replicas[B].data;
    fs::remove_file(data.join("key")).unwrap();
    let files = || shell::sh(&format!("find {} -printf '%p %m %s %C@\n' | sort", quoted(data)));
    let before = files();
    let ran = release.migrate(B, "");
    assert!(ran.code != Some(0) && ran.err.contains("`keepfs key --output FILE`"), "{ran:?}");
    assert_eq!(files(), before);
}

#[test]
fn a_migration_survives_a_kill_at_every_step() {
    if !can_run() || !has_programs(&["strace"]) {
        return;
    }
    let mut release = Archive::unpack("format1-cluster");
    let data = release.cluster.replicas[B].data.clone();
    for calls in ["fsync", "/^rename", "/^unlink"] {
        for step in 1.. {
            let inject = format!("-e trace={calls} -e inject={calls}:signal=KILL:when={step}");
            let ran = release.migrate(B, &format!("strace -o /dev/null {inject}"));
            release.assert_intact_without_quorum(B);
            fs::remove_dir_all(&data).unwrap();
            key::write_key(&data);
            release.extract("format1-cluster", "./b");
            if has_migrated(&ran) {
                assert!(step > 1, "strace killed nothing at {calls}");
                break;
            }
            assert!(ran.code == Some(-1) || ran.code == Some(128 + libc::SIGKILL), "{ran:?}");
        }
    }
}

#[test]
fn a_migration_on_a_full_disk_only_needs_space() {
    struct Mounted(PathBuf);
    impl Drop for Mounted {
        fn drop(&mut self) {
            detach(&self.0);
        }
    }
    if !can_run() {
        return;
    }
    let mut release = Archive::unpack("format1-cluster");
    let disk = Mounted(release.data());
    let mount = format!("mount -t tmpfs -o size=16m none {}", quoted(&disk.0));
    if !needs("the right to mount a tmpfs", shell::try_sh(&mount, SOON).code == Some(0)) {
        return;
    }
    release.extract("format1-cluster", "./b ./look");
    key::write_key(&release.cluster.replicas[B].data);
    let ballast = disk.0.join("ballast");
    assert!(fs::write(&ballast, vec![1; 16 << 20]).is_err());
    let ballast = fs::File::options().write(true).open(ballast).unwrap();
    let mut failures = 0;
    while let ran = release.migrate(B, "")
        && !has_migrated(&ran)
    {
        assert!(ran.err.contains("No space left on device"), "{ran:?}");
        failures += 1;
        ballast.set_len(ballast.metadata().unwrap().len() - 4096 * failures).unwrap();
    }
    assert!(failures > 1);
    ballast.set_len(0).unwrap();
    release.assert_intact_without_quorum(B);
}

#[test]
fn format_2_opens_intact() {
    if !can_run() {
        return;
    }
    let mut release = Archive::unpack("format2-cluster");
    release.use_archived_key();
    release.start(&[A, B, C]);
    [A, B, C].into_iter().for_each(|index| release.assert_intact(index));
    release.assert_backups_work();
    assert_digests_agree(&release.cluster);
}

#[test]
fn level_3_opens_intact() {
    assert_opens_with_znodes_and_history("level3-cluster");
}

#[test]
fn level_4_opens_intact() {
    assert_opens_with_znodes_and_history("level4-cluster");
}

#[test]
fn level_5_opens_intact() {
    let Some(release) = assert_opens_with_znodes_and_history("level5-cluster") else { return };

    let quota = fs::read_to_string(release.data().join("look5")).unwrap();
    assert_eq!(release.cluster.sh("stat -f -c '%b %f %c %d' $c/team"), quota.trim_end());
    let tokens = release.cluster.sh(&format!("{KEEPFS} token list --at $c"));
    assert!(tokens.contains("/team"), "{tokens}");
}

#[test]
fn level_6_opens_intact() {
    let Some(release) = assert_opens_with_znodes_and_history("level6-cluster") else { return };

    assert_has_atomic_directory(&release);
}

#[test]
fn level_6b_opens_intact() {
    let Some(release) = assert_opens_with_znodes_and_history("level6b-cluster") else { return };

    assert_has_atomic_directory(&release);
    assert_has_job_and_large_file(&release);
}

#[test]
fn level_6c_opens_intact() {
    let Some(release) = assert_opens_with_znodes_and_history("level6c-cluster") else { return };

    assert_has_atomic_directory(&release);
    assert_has_job_and_large_file(&release);
    assert_combines_snapshots(&release);
}

#[test]
fn level_6d_opens_intact() {
    let Some(release) = assert_opens_with_znodes_and_history("level6d-cluster") else { return };

    assert_has_atomic_directory(&release);
    assert_has_job_and_large_file(&release);
    assert_combines_snapshots(&release);

    // One run under `keepfs backup store` is one snapshot.
    let out = quoted(&release.cluster.dir.path().join("nightly"));
    release.cluster.sh(&format!(
        "jq -e .delivery.command $c/backup/node/nightly/snapshots/latest/manifest
         {KEEPFS} backup restore nightly {out} --at $c
         seq 5000 | cmp - {out}/dump; grep -x done {out}/log"
    ));
}

/// Each snapshot of the `backup` directory has one file, and a restore combines them.
fn assert_combines_snapshots(release: &Archive) {
    let out = quoted(&release.cluster.dir.path().join("combined"));
    release.cluster.sh(&format!(
        "cd $c/backup/node/steps/snapshots
         jq -es 'map(.delivery.count) == [1, 1]' *Z-*/manifest
         {KEEPFS} backup restore steps {out} --at $c
         seq 3000 | cmp - {out}/first; seq 4000 | cmp - {out}/second"
    ));
}

/// U1, U4: each archive reaches level 6 without c, which catches up when it returns.
#[test]
fn every_archive_reaches_level_6_with_one_member_dead() {
    if !can_run() {
        return;
    }

    let files = fs::read_dir(RELEASES).unwrap().map(|file| file.unwrap().file_name());
    let names = files.filter_map(|file| Some(file.to_str()?.strip_suffix(".tar.gz")?.to_owned()));
    let clusters = Vec::from_iter(names.filter(|name| name.ends_with("-cluster")));
    assert!(clusters.len() >= 9, "{clusters:?}");

    for archive in clusters {
        let mut release = Archive::unpack(&archive);
        if !archive.starts_with("format1") {
            release.use_archived_key();
            release.settle_directories();
        }

        release.start(&[A, B]);
        assert_catches_up(&mut release);
    }
}

/// U4: 0.1.9 applies the entries that raise the level for a dead member, and can be that member. As
/// the leader, it would wait for that member, so it must hand over.
#[test]
fn level_3_reaches_level_6_beside_0_1_9_with_one_member_dead() {
    if !can_run() || !Release::V0_1_9.is_built() {
        return;
    }
    let mut release = Archive::unpack("level3-cluster");
    release.use_archived_key();
    release.settle_directories();
    for replica in &mut release.cluster.replicas {
        replica.program = Release::V0_1_9.program();
    }
    release.start(&[A, B]);
    eventually("b leads", SOON, || {
        release.cluster.try_sh(&format!("{KEEPFS} member transfer b --at $b"), SOON);
        release.cluster.leader(B) == B
    });
    assert_eq!(release.cluster.replicas[B].status().unwrap()["level"], 3);

    // b has the longer log, so it leads again.
    release.cluster.replicas[A].kill();
    detach(&release.cluster.replicas[A].mount);
    release.cluster.try_sh("timeout 1 touch $b/uncommitted", SOON);
    release.cluster.replicas[A].program = KEEPFS.into();

    release.start(&[A]);
    assert_catches_up(&mut release);
    let log = fs::read_to_string(release.cluster.replicas[A].log()).unwrap();
    assert!(log.contains("does not reach the base level"), "{log}");
}

/// U4: a dead member keeps a cluster of 0.1.9 below level 6 until a replica is upgraded.
#[test]
fn observers_and_commands_refuse_a_cluster_below_level_6() {
    if !can_run() || !Release::V0_1_9.is_built() {
        return;
    }
    let old = Release::V0_1_9.program();
    let mut release = Archive::unpack("level5-cluster");
    release.use_archived_key();
    release.settle_directories();
    for replica in &mut release.cluster.replicas {
        replica.program = old.clone();
    }
    release.start(&[A, B]);

    let directory = quoted(release.cluster.dir.path());
    let script = include_str!("low_level_observer.sh");
    release.cluster.sh(&format!("cd {directory}; OLD={} NEW={KEEPFS}\n{script}", quoted(&old)));

    release.cluster.replicas[C].program = KEEPFS.into();
    release.start(&[C]);
    release.await_level(A);
    release.cluster.sh(&format!(
        "cd {directory}
         echo new | {KEEPFS} file put --state o.state --name o --cluster $(cat token) /target
         grep -x new $a/target"
    ));
}

/// Asserts that a and b write at level 6, and that c then starts and gets the same state.
fn assert_catches_up(release: &mut Archive) {
    release.cluster.sh("echo later > $a/later");
    assert_eq!(release.cluster.replicas[A].status().unwrap()["level"], LEVEL);
    release.await_level(B);

    release.start(&[C]);
    release.await_level(C);
    assert_eq!(fs::read_to_string(release.cluster.path(C, "later")).unwrap(), "later\n");
    assert_digests_agree(&release.cluster);
}

fn assert_has_job_and_large_file(release: &Archive) {
    release.cluster.sh("getfattr -n user.once.overdue $c/job
         mv $a/backup/node/large/{dump,backup}
         cmp <(yes large | head -c 3M) $c/backup/node/large/backup");
}

fn assert_has_atomic_directory(release: &Archive) {
    release.cluster.sh("cd $c/whole; test $(getfattr --only-values -n user.keepfs.atomic .) = 1
         seq 5000 | cmp - list; seq 1000 | cmp - published/f
         echo new > list; grep -x new $a/whole/list");
}

/// Returns the running cluster, or `None` if the test is skipped.
fn assert_opens_with_znodes_and_history(archive: &str) -> Option<Archive> {
    if !can_run() || !has_kazoo() || !has_programs(&["faketime", "jq"]) {
        return None;
    }
    let mut release = Archive::unpack(archive);
    release.use_archived_key();
    release.adopt_spool();
    release.turn_back_clocks();
    for replica in &mut release.cluster.replicas {
        replica.zookeeper = Some(free_address());
    }
    release.start(&[A, B, C]);

    let look = quoted(&Path::new(RELEASES).join("look3.sh"));
    let expected = fs::read_to_string(release.data().join("look3")).unwrap();
    for index in [A, B, C] {
        release.assert_intact(index);

        let mount = quoted(&release.cluster.replicas[index].mount);
        let zookeeper = release.cluster.zookeeper(index);
        assert_eq!(shell::sh(&format!("{look} {KEEPFS} {mount} {zookeeper}")), expected.trim_end());
    }
    release.assert_backups_work();
    assert_digests_agree(&release.cluster);
    Some(release)
}
