//! Tests of pruning when the peers' disks are full.

use super::fixture::BackupFixture;
use crate::support::cluster::Cluster;
use crate::support::{can_make_namespaces, can_mount, detach};
use std::path::PathBuf;

/// Mount points that are detached on drop.
struct Disks([PathBuf; 2]);

impl Drop for Disks {
    fn drop(&mut self) {
        self.0.iter().for_each(|disk| detach(disk));
    }
}

/// B20: a prune repacks in steps that fit the peers' free space.
///
/// Each disk has a reserve of 1,638 KiB, so one step copies 614 KiB of the 1,500 KiB that the kept
/// snapshot needs from older packs. The owner has plenty of space.
#[test]
fn a_prune_frees_full_disks_in_steps_and_reports_when_it_cannot() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let settings = &[("KEEPFS_GRACE", "1s")];
    let runs = BackupFixture::on(Cluster::start_with(3, settings));
    let disks = Disks([1, 2].map(|at| runs.cluster.replicas[at].data.join("backup/repository")));
    let [one, other] = disks.0.each_ref().map(|disk| disk.display());
    let tools = format!(
        "disks='{one} {other}'
         free() {{ echo $(( $(stat -f -c '%a * %S' $1) / 1024 )); }}
         leave() {{ for d in $disks; do fallocate -l $(( $(free $d) - $1 ))K $d/filler; done; }}"
    );
    runs.sh(&format!(
        "{tools}; for d in $disks; do mount -t tmpfs -o size=32m,mode=700 small $d; done
         echo full path=$s > $a$n/strategy
         for i in 1 2 3 4 5 6; do
             head -c 300K /dev/urandom > $s/stays$i; head -c 2M /dev/urandom > $s/goes
             echo full > $a$n/run
         done"
    ));
    // A replica keeps a snapshot for a day if it never saw its manifest. With this short grace
    // period, a manifest can be created and deleted between two passes of the reconciler.
    runs.until(&format!(
        "{tools}; for d in $disks; do test $(ls $d/*/snapshots | wc -l) = 6; done"
    ));
    runs.sh(&format!("{tools}; leave 900; echo \"full path=$s keep='last 1'\" > $a$n/strategy"));
    runs.until("! $k backup prune web --at $a &> $s.said && grep 'no space to prune' $s.said");
    runs.sh("grep -E 'the next step copies .*, and [bc] had room for 0' $s.said || ! cat $s.said");

    runs.sh(&format!("{tools}; for d in $disks; do truncate -s -700K $d/filler; done"));
    runs.until(&format!(
        "{tools}; $k backup prune web --at $a; for d in $disks; do test $(free $d) -gt 11000; done"
    ));
    runs.sh("$k backup restore web:$s $s.back --at $b; diff -r $s $s.back
             head -c 2M /dev/urandom > $s/goes; echo full > $a$n/run");
}
