//! Tests of backups and restores that succeed, but need a warning.

use super::fixture::BackupFixture;
use crate::support::cluster::Cluster;
use crate::support::{can_mount, has_programs, is_root};

#[test]
fn the_cluster_key_in_a_stream_and_a_password_in_a_command_are_reported() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let status = "$k backup status --allow-waiting --at $a";

    let data = runs.cluster.replicas[0].data.display();
    runs.sh(&format!("umask 077; tar c -C {data} key > $a$n/backup"));
    assert!(runs.sh(status).contains("it contains the cluster key"));
    runs.sh("tar c -C $s one > $a$n/backup");
    assert!(!runs.sh(status).contains("cluster key"));

    runs.sh("echo 'command = PGPASSWORD=word pg_dump app' > $a$n/strategy");
    for command in [status, "$k backup check --at $a"] {
        assert!(runs.sh(command).contains("seems to hold a password"), "{command}");
    }
}

#[test]
fn a_restore_by_name_says_that_acls_keep_their_ids() {
    if !is_root() || !has_programs(&["setfattr"]) {
        return;
    }
    let Some(runs) = BackupFixture::single_replica() else { return };
    // What `setfacl -m u:4711:r` makes of mode 0644.
    let acl = "0x0200000001000600ffffffff020004006712000004000400ffffffff\
               10000400ffffffff20000400ffffffff";
    runs.sh(&format!("setfattr -n system.posix_acl_access -v {acl} $s/one"));
    runs.sh("echo full path=$s > $a$n/strategy; echo full > $a$n/run");

    let restore = |rest| runs.sh(&format!("$k backup restore --at $a web:$s {rest} 2>&1"));
    assert!(!restore("$s.same").contains("ACLs"));
    assert!(restore("$s.mapped --owners-by-name").contains("the ACLs of 1 entries keep"));
}

#[test]
fn the_matrix_shows_each_backup_as_soon_as_it_is_stored() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::on(Cluster::start(1));

    for _ in 0..3 {
        let shown = runs.sh("echo dump | $k backup store --at $a web --json | jq .snapshot
            $k backup matrix --at $a --json | jq '.[] | select(.node == \"web\") | .snapshot'");
        let (stored, newest) = shown.split_once('\n').expect("the matrix has the node");
        assert!(stored == newest && stored != "null", "{shown}");
    }
}

#[test]
fn a_copy_stops_counting_as_soon_as_its_replica_is_unreachable() {
    if !can_mount() {
        return;
    }
    let settings = &[("KEEPFS_SESSION_TIMEOUT", "40s"), ("KEEPFS_ELECTION_TIMEOUT", "2s")];
    let mut runs = BackupFixture::on(Cluster::start_with(3, settings));
    runs.cluster.transfer_leadership(0);
    runs.sh("echo dump > $a$n/backup");
    runs.until("grep '^web 20.* ok.* ok.* ok' $a/backup/matrix");

    runs.cluster.replicas[2].kill();
    runs.until("$k status $a | grep 'replica c is unreachable'");
    assert!(runs.sh("$k backup status --at $a").contains("2 of 3, c=away"));
    runs.fails("$k backup matrix --at $a", "away");
}
