//! Tests of backup sources that lose their data or are block devices.

use crate::support::needs::needs;
use crate::support::{detach, is_root};
use crate::system::backup::fixture::BackupFixture;
use std::path::PathBuf;

const RUN: &str = "$k backup run web --at $a";
const ACCEPT: &str = "$k backup accept web --at $a";

/// A mount point that is detached on drop.
pub struct Mounted(pub PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        detach(&self.0);
    }
}

/// B11, B34: an unmounted source fails every job until it is mounted again, accepted or excluded.
#[test]
fn a_disk_that_is_not_mounted_fails_each_run_until_it_is_back_or_accepted() {
    let Some(runs) = BackupFixture::single_replica().filter(|_| is_root()) else { return };
    let _mounted = Mounted(runs.cluster.dir.path().join("files/sub"));
    // A bind mount has the device number of its parent, and the directory below it is not empty.
    let mount = "mount --bind $s.disk $s/sub";
    runs.sh("mkdir -p $s.disk/db $s/sub/db; echo 1 | tee $s.disk/db/row > $s/sub/db/row");
    for path in ["$s/sub/db", "$s"] {
        runs.sh(&format!("echo full path={path} > $a$n/strategy; {mount} && {RUN}"));
        runs.sh("umount -l $s/sub");
        runs.fails(RUN, "/sub had data in an earlier run and is not mounted");
        runs.fails(RUN, "is not mounted");
        runs.sh(&format!("{mount} && {RUN} && umount -l $s/sub"));
    }
    runs.fails(RUN, "is not mounted");
    runs.sh("mkdir $s.more; echo full path=$s path=$s.more > $a$n/strategy");
    runs.fails(RUN, "is not mounted");
    runs.sh(&format!("{ACCEPT} && {RUN}"));
    runs.sh(&format!("{mount} && {RUN} && umount -l $s/sub"));
    runs.sh(&format!("echo full path=$s exclude=sub > $a$n/strategy; {RUN}"));
}

/// B15, B19, B34: a sharply smaller snapshot does not replace the last good one until `accept`.
#[test]
fn a_source_that_has_shrunk_is_suspect_until_it_is_accepted() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let fill = "head -c 100000 /dev/urandom > $s/one";
    let size = |target: &str| runs.sh(&format!("$k backup restore {target} - --at $a | wc -c"));
    for (line, target) in [("path=$s", "web:$s/one"), ("command=\\\"cat $s/one\\\"", "web:/backup")]
    {
        runs.sh(&format!("echo \"full {line} keep='last 1'\" > $a$n/strategy; {fill}; {RUN}"));
        if line.starts_with("command") {
            // This confirms the end of the other line.
            runs.sh(ACCEPT);
        }
        runs.fails(ACCEPT, "nothing to accept");
        runs.sh("echo new > $s/one");
        runs.fails(RUN, "has shrunk from 97.7 KiB");
        runs.fails(RUN, "keepfs backup accept");
        assert_eq!(size(target), "100000");
        runs.sh("echo yes > $a$n/prune");
        runs.until("grep 'newest complete' $a$n/prune");
        runs.sh(ACCEPT);
        assert_eq!(size(target), "4");
        runs.until("grep -x 'state = ok' $a$n/status");
        runs.sh(RUN);
    }
    runs.sh(&format!("echo \"stream keep='last 1'\" > $a$n/strategy; {fill}"));
    runs.sh("cp $s/one $a$n/backup");
    runs.fails("cp $s/sub/two $a$n/backup", "Input/output error");
    assert_eq!(size("web:/backup"), "100000");
    runs.sh(ACCEPT);
    assert_eq!(size("web:/backup"), "4");

    runs.fails(&format!("echo full path=$s path=$s.none > $a$n/strategy; {RUN}"), "No such file");
    runs.fails(ACCEPT, "only a source that has shrunk");
}

/// B34: shrinking is detected per path. The shell writes the strategy line by line, and its first
/// line alone is incomplete.
#[test]
fn one_path_that_loses_its_files_is_noticed_beside_a_larger_one() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh(&format!(
        "mkdir $s.small; seq 1000 | split -n r/30 - $s.small/; seq 10000 | split -n r/200 - $s/
         {{ echo 'kind = full'; echo \"path = $s\"; echo \"path = $s.small\"; }} > $a$n/strategy
         {RUN}; rm $s.small/*; touch $s.small/.keep"
    ));
    runs.fails(RUN, ".small has shrunk from 31 entries to 2");
    runs.sh("mkdir $s.more; echo path = $s.more >> $a$n/strategy");
    runs.fails(RUN, ".small has shrunk from 31 entries to 2");
    runs.sh(&format!("{ACCEPT} && {RUN}"));
}

/// A loop device that is detached on drop.
struct LoopDevice(String);

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = std::process::Command::new("losetup").args(["-d", &self.0]).status();
    }
}

/// B11: a `path` that resolves to a block device is stored by content. Other links to it stay
/// links.
#[test]
fn a_path_to_a_block_device_stores_its_contents() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let attached = runs.try_sh("head -c 1M /dev/urandom > $s.image; losetup -f --show $s.image");
    if !needs("a loop device", attached.code == Some(0)) {
        return;
    }
    let device = LoopDevice(attached.out.trim().to_owned());
    runs.sh(&format!("ln -s {0} $s/named; ln -s {0} $s/other", device.0));
    for paths in ["path=$s/named", "path=$s path=$s/named"] {
        runs.sh(&format!("echo increment {paths} > $a$n/strategy; {RUN}"));
        runs.sh(&format!("date +%N | dd of=$s/named conv=notrunc,fsync status=none; {RUN}"));
        runs.sh("$k backup restore web:$s/named - --at $a | cmp - $s.image");
    }
    runs.sh("test -L $a$n/snapshots/latest/files$s/other");
}
