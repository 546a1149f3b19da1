//! Browsing backup snapshots as directories under `/backup/node/NODE/snapshots/SNAPSHOT/`, on any
//! host.

use crate::support;
use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::mounted::Mounted;
use crate::support::shell::ScriptResult;
use crate::support::{can_mount, eventually, has_programs};
use keepfs::backup_api::snapshots::{
    DirectoryId, Listing, Snapshot, SnapshotEntry, SnapshotStore, SnapshotSummary, directory_name,
};
use keepfs::backup_api::streams::{StreamDone, StreamSource};
use keepfs::cluster::Cluster as _;
use keepfs::mount::{Mount, MountConfig};
use keepfs::tree::{Command, Ino, Kind};
use std::fs;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A script that fills `$s` with files that are easy to copy incorrectly.
const CREATE_SPECIAL_FILES: &str = r"cd $s; ln one hard; ln -s one link; mkfifo pipe; truncate -s 3M sparse
     setfattr -n user.color -v blue one; touch -d 2001-02-03T04:05:06.789 one; mkdir empty
     chmod 4711 sub/two; chown 1234:4321 sub; chmod 2750 sub; printf x > $'odd \xff\n name'
     head -c 3000000 /dev/urandom > sub/large; echo end >> sparse; touch nothing
     ln sub/large sub/also; ln -s /nowhere/at/all dangling";

/// Defines `list DIRECTORY`, which prints the metadata of everything in a directory.
const LIST: &str = r"list() { (
     cd $1; find . -printf '%p %y %m %U %G %s %n %l %T@\n' | sort; getfattr -R -d . | grep user
 ) }";

/// Three replicas and the backup node `web`, which replica `a` owns.
///
/// Scripts get these variables:
///
/// * `$n`: the node's directory, relative to a mount point.
/// * `$s`: the local source directory.
/// * `$f`: the source directory's copy in the latest snapshot, on mount `b`.
struct Browsing(Cluster);

impl Browsing {
    fn start() -> Browsing {
        let browsing = Browsing(Cluster::start_with(3, LONG_TIMEOUTS));
        browsing.sh("mkdir $a$n; mkdir -p $s/sub; echo one > $s/one; echo two > $s/sub/two
             echo full path=$s > $a$n/strategy");
        browsing
    }

    fn try_sh(&self, script: &str) -> ScriptResult {
        let files = self.0.dir.path().join("files");
        let variables = format!("n=/backup/node/web s={}", files.display());
        self.0.try_sh(&format!("{variables} f=$b$n/snapshots/latest/files$s\n{script}"), TIMEOUT)
    }

    fn sh(&self, script: &str) -> String {
        let result = self.try_sh(script);
        assert_eq!(result.code, Some(0), "{script}\n{result:#?}");
        result.out.trim_end().to_owned()
    }
}

/// B21: `cp -a` and `tar` copy every kind of file out of a snapshot with its metadata.
#[test]
fn files_are_copied_out_of_a_snapshot_with_their_metadata() {
    let programs = ["setfattr", "getfattr", "tar", "diff"];
    if !can_mount() || !has_programs(&programs) {
        return;
    }
    let browsing = Browsing::start();
    browsing.sh(&format!(
        "{CREATE_SPECIAL_FILES}; [ $UID != 0 ] || mknod device c 1 3; echo full > $c$n/run"
    ));
    browsing.sh(&format!(
        "{LIST}; cp -a $f $s.copied; diff <(list $s) <(list $s.copied)
         diff -r --no-dereference $s/sub $f/sub; cmp $s/sparse $f/sparse
         mkdir $s.packed; tar c --xattrs --sparse -C $f . | tar x --xattrs -p -C $s.packed
         diff <(list $s) <(list $s.packed); diff -r --no-dereference $s/sub $s.packed/sub"
    ));
    // Inode numbers are stable, and hard links share one. A remount empties the kernel's cache of
    // names for this mount alone.
    let evict = "[ $UID != 0 ] || mount -i -o remount $b";
    let list_inodes = "find $f -printf '%i %P\\n' | sort -k2";
    let first = browsing.sh(list_inodes);
    assert_eq!(first, browsing.sh(&format!("{evict}; {list_inodes}")));
    assert_eq!(browsing.sh("stat -c %i $f/one"), browsing.sh("stat -c %i $f/hard"));
    let sparse_size = browsing
        .sh("[ $(stat -c %b $s.copied/sparse) -lt 3000 ] && du -B1 --apparent-size \
         $f/sparse | cut -f1");
    assert_eq!(
        sparse_size,
        (3 * 1024 * 1024 + 4).to_string(),
        "the copy of a sparse file must be sparse"
    );
    assert!(browsing.sh("getfattr -d -m - $f/one").contains("user.color=\"blue\""));
    let absent = browsing.sh("getfattr -n user.none $f/one 2>&1 || true");
    assert!(absent.contains("No such attribute"), "{absent}");
}

/// B21: each snapshot is a directory, `latest` links to the newest complete one, and manifest names
/// still resolve.
#[test]
fn each_snapshot_is_a_directory_and_latest_is_the_newest_complete_one() {
    if !can_mount() {
        return;
    }
    let browsing = Browsing::start();
    assert_eq!(
        browsing.try_sh("ls $a$n/snapshots/latest").code,
        Some(2),
        "there is no snapshot yet"
    );
    browsing.sh("echo full > $a$n/run; sleep 1; echo 2 > $s/one; echo increment > $a$n/run");
    let names = browsing.sh("ls $c$n/snapshots");
    let names: Vec<&str> = names.lines().collect();
    let [full, increment] = names[..] else { panic!("{names:?}") };
    assert!(full.contains("Z-full-") && increment.contains("Z-increment-"), "{names:?}");
    assert_eq!(browsing.sh("readlink $c$n/snapshots/latest"), increment);
    assert_eq!(browsing.sh("ls -t $c$n/snapshots | head -n 1"), increment);
    assert_eq!(browsing.sh(&format!("ls $b$n/snapshots/{full}")), "files\nmanifest");
    assert_eq!(browsing.sh(&format!("cat $b$n/snapshots/{full}/files$s/one $f/one")), "one\n2");

    // A name without the snapshot's kind, as keepfs prints it and scripts store it, resolves to the
    // manifest.
    let manifest_name = full.replace("-full", "");
    let compare = format!(
        "cd $c$n/snapshots; cmp {manifest_name} {full}/manifest; grep -c signature {manifest_name}"
    );
    assert_eq!(browsing.sh(&compare), "1");
    let restore = format!("{} backup restore --at $c web@{full}:$s/one -", support::KEEPFS);
    assert_eq!(browsing.sh(&restore), "one");

    // An incomplete snapshot is listed, but does not become `latest`.
    browsing.sh("sleep 1; echo full path=$s path=/nowhere/at/all > $a$n/strategy");
    assert_ne!(browsing.try_sh("echo full > $a$n/run").code, Some(0));
    assert_eq!(
        browsing.sh("ls $c$n/snapshots | wc -l; readlink $c$n/snapshots/latest"),
        format!("3\n{increment}")
    );
    // Older streams are readable too.
    browsing.sh("mkdir $a/backup/node/db; cd $a/backup/node/db
         echo first > backup; sleep 1; echo second > backup");
    let streams = "cd $b/backup/node/db/snapshots; ls latest; cat */stream latest/stream";
    assert_eq!(browsing.sh(streams), "manifest\nstream\nfirst\nsecond\nsecond");
}

/// B22: snapshots are read-only, and only root can enter `files`. Other users can read a
/// stream once they are named.
#[test]
fn snapshots_are_read_only_and_only_root_can_browse_their_files() {
    if !can_mount() || !has_programs(&["setpriv"]) {
        return;
    }
    let browsing = Browsing::start();
    browsing.sh("chmod 644 $s/one; echo full > $a$n/run; mkdir $a/backup/node/db
         echo dump > $a/backup/node/db/backup");
    for change in [
        "rm -f $f/one",
        "rm -rf $b$n/snapshots/*",
        "rmdir $b$n/snapshots/*",
        "echo x > $f/one",
        "echo x >> $f/one",
        "touch $f/new",
        "touch -d yesterday $f/one",
        "mkdir $f/sub/new",
        "mv $f/one $f/other",
        "mv $b$n/snapshots/* $b/elsewhere",
        "ln $f/one $b/link",
        "ln -s x $f/x",
        "chmod 777 $f",
        "truncate -s 0 $f/one",
        "touch $b$n/snapshots/latest/new",
        "rm $b$n/snapshots/latest",
    ] {
        let result = browsing.try_sh(change);
        assert!(result.code != Some(0), "{change}: {result:?}");
        assert!(result.err.contains("not permitted"), "{change}: {result:?}");
    }
    assert_eq!(browsing.sh("cat $f/one; find $f | wc -l"), "one\n4");
    assert_eq!(browsing.sh("flock -s $f/one cat $f/one"), "one");

    let other = "other() { setpriv --reuid 65534 --regid 65534 --clear-groups \"$@\"; }";
    let assert_denied = |command: &str| {
        let result = browsing.try_sh(&format!("{other}; other {command}"));
        assert!(result.err.contains("Permission denied"), "{command}: {result:?}");
    };
    assert_denied("cat $f/one");
    assert_denied("ls $b$n/snapshots/latest/files");
    assert_denied("cat $b/backup/node/db/snapshots/latest/stream");
    let read = "other cat $b$n/snapshots/latest/manifest | grep -c signature";
    assert_eq!(browsing.sh(&format!("{other}; {read}")), "1");
    browsing.sh("chmod 644 $a/backup/node/db/backup; echo user:65534 > $a/backup/node/db/readers");
    let read = "other cat $b/backup/node/db/snapshots/latest/stream";
    assert_eq!(browsing.sh(&format!("{other}; {read}")), "dump");
}

/// B21, B9: a pack that is missing locally is fetched from a peer. If all copies are lost, reads
/// fail with EIO and return no data.
#[test]
fn missing_packs_are_fetched_from_a_peer_or_fail_the_read() {
    if !can_mount() {
        return;
    }
    let browsing = Browsing::start();
    browsing.sh("for file in large other; do head -c 3000000 /dev/urandom > $s/$file; done
         echo full > $a$n/run");
    let packs = |index: usize| {
        let data = self::quoted(&browsing.0.replicas[index].data);
        format!("find {data}/backup/repository/*/data -type f -size +100k")
    };
    browsing.sh(&format!("{} -delete; cmp $f/large $s/large", packs(1)));
    eventually("the pack is restored locally", TIMEOUT, || {
        browsing.sh(&format!("{} | wc -l", packs(1))) != "0"
    });

    // While the peers that have the pack are paused, a read fails or blocks. It succeeds after they
    // resume.
    let others = [0, 2].map(|index| &browsing.0.replicas[index]);
    others.iter().for_each(|replica| replica.signal(libc::SIGSTOP));
    browsing.sh(&format!("{} -delete", packs(1)));
    assert_ne!(browsing.try_sh("timeout -s KILL 2 cmp $f/other $s/other").code, Some(0));
    others.iter().for_each(|replica| replica.signal(libc::SIGCONT));
    eventually("the file is readable again", TIMEOUT, || {
        browsing.try_sh("cmp $f/other $s/other").code == Some(0)
    });

    for index in 0..3 {
        browsing.sh(&format!("{} -delete", packs(index)));
    }
    let cat = "cat $c$n/snapshots/latest/files$s";
    let lost = browsing.try_sh(&format!("{cat}/large"));
    assert!(lost.code == Some(1) && lost.err.contains("Input/output error"), "{lost:?}");
    assert_eq!(lost.out, "");
    // The directory listing is stored in another pack, so it is still readable.
    assert_eq!(browsing.sh("ls $c$n/snapshots/latest/files$s"), "large\none\nother\nsub");
}

fn quoted(path: &std::path::Path) -> String {
    support::cluster::quoted(path)
}

/// B25: `expand=tar` makes the members of a tar stream browsable, and deduplicates them against
/// earlier snapshots.
#[test]
fn tar_members_are_browsable_and_deduplicated() {
    if !can_mount() || !has_programs(&["tar", "setfattr", "getfattr"]) {
        return;
    }
    let browsing = Browsing::start();
    browsing.sh(&format!(
        "{CREATE_SPECIAL_FILES}; echo full > $a$n/run
         echo full path=$s > $a$n/strategy; echo stream expand=tar >> $a$n/strategy
         sleep 1; tar c --xattrs --sparse -C / ${{s#/}} | tee $s.tar > $b$n/backup"
    ));
    browsing.sh(&format!(
        "{LIST}; x=$c$n/snapshots/latest; cmp $x/stream $s.tar; cmp $c$n/backup $s.tar
         cp -a $x/files$s $s.copied; diff <(list $s) <(list $s.copied)
         diff -r --no-dereference $s/sub $x/files$s/sub"
    ));
    let added = browsing.sh("grep -A 3 '\"packs\"' $c$n/snapshots/latest/manifest | grep bytes");
    let added: u64 = added.trim().trim_start_matches("\"bytes\": ").parse().unwrap();
    assert!(added < 300_000, "the 3 MB file must be deduplicated, but {added} bytes were added");
    let restore = format!("{} backup restore --at $c web:$s/one -", support::KEEPFS);
    assert_eq!(browsing.sh(&restore), "one");

    // A damaged archive is stored and marked as suspect.
    let assert_suspect = |change: &str, reason: &str| {
        browsing.try_sh(&format!("cp $s.tar $s.cut; {change}; sleep 1; cat $s.cut > $b$n/backup"));
        browsing.sh(&format!(
            "x=$(ls -d $c$n/snapshots/*full* | tail -n 1); cmp $x/stream $s.cut
             grep '\"state\": \"suspect\"' $x/manifest; ls $x/files > /dev/null
             grep -q '{reason}' $x/manifest || {{ cat $x/manifest; exit 1; }}"
        ));
    };
    assert_suspect("truncate -s 1M $s.cut", "the tar stream is truncated");
    let fifth = "at=$(grep -abo ustar $s.cut | sed -n '5{s/:.*//;p}')";
    let flip = format!("{fifth}; printf x | dd of=$s.cut bs=1 seek=$((at - 200)) conv=notrunc");
    assert_suspect(&flip, "the archive is damaged: after [0-9]* files, a header is invalid");
    browsing
        .sh("sleep 1; echo no archive > $b$n/backup; grep warning $c$n/snapshots/latest/manifest");
    assert_eq!(browsing.sh("ls $c$n/snapshots/latest"), "manifest\nstream");
}

/// A snapshot store that lists `files/` at once, but blocks the listing of a subdirectory until its
/// channel is closed. A manifest is its own name, with a final `!` if the snapshot is incomplete.
struct SlowStore(crossbeam_channel::Receiver<()>);

struct EmptyStream;

impl StreamSource for EmptyStream {
    fn size(&self) -> u64 {
        0
    }

    fn read(&self, _: u64, _: u32, done: StreamDone<Vec<u8>>) {
        done(Ok(Vec::new()));
    }
}

impl SnapshotStore for SlowStore {
    fn describe(&self, manifest: &[u8]) -> Option<SnapshotSummary> {
        let text = std::str::from_utf8(manifest).ok()?;
        let name = directory_name(text.trim_end_matches('!'), "full");
        Some(SnapshotSummary {
            name,
            is_complete: !text.ends_with('!'),
            stream: None,
            dump: None,
            has_files: true,
            is_directory: false,
            aside: None,
            names_cut_files: false,
        })
    }

    fn listed(&self, _: &Snapshot, _: Option<&DirectoryId>) -> Option<Listing> {
        None
    }

    fn list(&self, _: &Snapshot, directory: Option<&DirectoryId>) -> io::Result<Listing> {
        if directory.is_some() {
            let _ = self.0.recv();
        }
        let directory = SnapshotEntry {
            name: b"slow".into(),
            kind: Kind::Directory,
            mode: 0o755,
            uid: 0,
            gid: 0,
            modified: (0, 0),
            links: 1,
            shared: None,
            device: 0,
            target: Vec::new(),
            attributes: Vec::new(),
            size: 0,
            holes: Vec::new(),
            pieces: vec![[1; 32]],
            lengths: None,
        };
        Ok(Listing::from(vec![directory]))
    }

    fn open(&self, _: &Snapshot, _: &SnapshotEntry) -> io::Result<Box<dyn StreamSource>> {
        Ok(Box::new(EmptyStream))
    }

    fn open_stream(&self, _: &Snapshot) -> io::Result<Box<dyn StreamSource>> {
        Ok(Box::new(EmptyStream))
    }
}

/// B21: the kernel's cache shows no `latest` or snapshot that a change has outdated.
#[test]
fn cached_snapshots_follow_each_change_of_the_manifests() {
    if !can_mount() {
        return;
    }
    let mounted = Mounted::start(1);
    let writer = mounted.node(0).attach(b"writer");
    let session = writer.wait_for_session().unwrap();
    let submit = |command| drop(writer.submit_and_wait(session, command).unwrap());
    fs::create_dir(mounted.root(0).join("backup/node/web")).unwrap();
    let host = writer.tree().lookup(Ino::BACKUP_NODE, b"web").unwrap();
    let record = |name: &[u8]| {
        submit(Command::RecordSnapshot {
            host,
            name: name.into(),
            size: None,
            manifest: name.into(),
        });
    };
    let version = |name: &str| {
        let tree = writer.tree();
        let manifest = tree.at_path(format!("/backup/node/web/snapshots/{name}").as_bytes());
        tree.attributes(manifest.unwrap()).unwrap().mzxid
    };

    let mount_point = tempfile::tempdir().unwrap();
    let mut config = MountConfig::new(mount_point.path());
    config.snapshots = Some(Arc::new(SlowStore(crossbeam_channel::never())));
    let mount = Mount::start(Arc::new(mounted.node(0).attach(b"reader")), config).unwrap();
    let snapshots = mount_point.path().join("backup/node/web/snapshots");
    let latest = || fs::read_link(snapshots.join("latest")).ok();
    let has = |name: &str| snapshots.join(name).join("files/slow").exists();

    record(b"1-a");
    assert_eq!(latest(), Some("1-full-a".into()));
    record(b"2-b");
    assert_eq!(latest(), Some("2-full-b".into()));

    let (name, manifest) = (b"2-b"[..].into(), b"2-b!"[..].into());
    submit(Command::AmendSnapshot { host, name, seen: version("2-b"), manifest, shows: None });
    assert_eq!(latest(), Some("1-full-a".into()));

    assert!(has("1-full-a"));
    submit(Command::ForgetSnapshot { host, name: b"1-a"[..].into(), seen: version("1-a") });
    assert_eq!((latest(), has("1-full-a"), has("2-full-b")), (None, false, true));

    submit(Command::ForgetSnapshot { host, name: b"2-b"[..].into(), seen: version("2-b") });
    assert!(snapshots.exists());
    fs::remove_dir(mounted.root(0).join("backup/node/web/snapshots")).unwrap();
    assert!(!snapshots.exists());
    mount.unmount();
}

/// B21: a read that waits for a slow disk or peer blocks no other request, and its process can be
/// killed.
#[test]
fn a_slow_snapshot_blocks_no_other_request_and_its_readers_can_be_killed() {
    if !can_mount() {
        return;
    }
    let mounted = Mounted::start(1);
    let client = mounted.node(0).attach(b"second");
    let session = client.wait_for_session().unwrap();
    fs::create_dir(mounted.root(0).join("backup/node/web")).unwrap();
    let host = client.tree().lookup(Ino::BACKUP_NODE, b"web").unwrap();
    let (name, size, manifest) = (b"time-id"[..].into(), None, b"time-id"[..].into());
    let record = Command::RecordSnapshot { host, name, size, manifest };
    client.submit_and_wait(session, record).unwrap();

    let (unblock, blocked) = crossbeam_channel::bounded::<()>(0);
    let mount_point = tempfile::tempdir().unwrap();
    let mut config = MountConfig::new(mount_point.path());
    config.snapshots = Some(Arc::new(SlowStore(blocked)));
    let mount = Mount::start(Arc::new(client), config).unwrap();
    let files = mount_point.path().join("backup/node/web/snapshots/time-full-id/files");
    assert_eq!(fs::read_dir(&files).unwrap().count(), 1);

    let read = || {
        let mut ls = std::process::Command::new("ls");
        ls.arg(files.join("slow")).stdout(Stdio::null()).stderr(Stdio::null());
        ls.spawn().unwrap()
    };
    let mut readers: Vec<_> = (0..20).map(|_| read()).collect();
    for number in 0..50 {
        let file = mount_point.path().join(format!("{number}"));
        fs::write(&file, "fast").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"fast");
    }
    assert!(files.parent().unwrap().join("manifest").exists());
    for reader in &mut readers {
        assert!(reader.try_wait().unwrap().is_none(), "the reader must still be blocked");
        reader.kill().unwrap();
    }
    for reader in &mut readers {
        eventually("the killed reader exits", TIMEOUT, || reader.try_wait().unwrap().is_some());
    }
    drop(unblock);
    assert_eq!(fs::read_dir(files.join("slow")).unwrap().count(), 1);
    mount.unmount();
}
