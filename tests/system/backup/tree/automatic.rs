//! Tests of the automatic backup of the tree.

use crate::support::cluster::Cluster;
use crate::support::{can_mount, eventually};
use crate::system::backup::fixture::{BackupFixture, SOON};
use std::fs;

const NODE: &str = "/backup/node/.keepfs-tree";
const OFTEN: &[(&str, &str)] =
    &[("KEEPFS_TREE_BACKUP", "1s"), ("KEEPFS_LOG", "info,keepfs::backup::run::tree_backup=debug")];

/// Writes `text` through `mount`, and waits until a verified snapshot has it.
fn change_and_wait(runs: &BackupFixture, mount: &str, text: &str) {
    runs.sh(&format!("echo {text} > {mount}/file"));
    runs.until(&format!(
        "$k backup restore --at {mount} .keepfs-tree@$(cut -d' ' -f1 {mount}{NODE}/.saved) - |
             grep -c {text}"
    ));
}

/// Waits until a check that replica a starts from now on finds the tree unchanged.
fn wait_for_idle_check(runs: &BackupFixture) {
    let log = runs.cluster.replicas[0].log();
    let checks = || fs::read_to_string(&log).unwrap().matches("the tree is unchanged").count();
    let expected = checks() + 2;
    eventually("the tree is found unchanged", SOON, || checks() >= expected);
}

/// S3: the tree is saved if it has changed, by whichever replica is left.
#[test]
fn the_tree_is_backed_up_when_it_has_changed() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::on(Cluster::start_with(3, OFTEN));
    runs.until(&format!("test $(cat $a{NODE}/host) = a"));
    change_and_wait(&runs, "$a", "first-text");
    assert_eq!(runs.sh("ls $a/backup/node"), "web");
    runs.until(&format!("grep 'a=ok b=ok c=ok' $a{NODE}/status"));
    runs.until(&format!("grep '^keep = last 24' $a{NODE}/prune"));

    wait_for_idle_check(&runs);
    let snapshots = format!("ls $a{NODE}/snapshots");
    let before = runs.sh(&snapshots);
    runs.sh("touch $a/backup/lock/me; rm -f $a/backup/lock/me");
    wait_for_idle_check(&runs);
    assert_eq!(runs.sh(&snapshots), before);

    runs.cluster.replicas[0].stop();
    runs.until("touch $b/ready");
    runs.sh("rm -rf $b/* || true");
    change_and_wait(&runs, "$b", "second-text");
    runs.until(&format!("test $(cat $b{NODE}/host) = b -a -s $b{NODE}/strategy"));

    runs.sh("$k backup pause .keepfs-tree --at $b; echo > $b/one");
    runs.until(&format!("date +%N > $b/unsaved; grep 'has not been saved' $b{NODE}/status"));
}
