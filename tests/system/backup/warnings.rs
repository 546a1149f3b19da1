//! Tests of backups and restores that succeed, but need a warning.

use super::fixture::BackupFixture;
use crate::support::{has_programs, is_root};

#[test]
fn the_cluster_key_in_a_stream_and_a_password_in_a_command_are_reported() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let status = "$k backup status --allow-waiting --at $a";

    runs.sh(&format!("tar c -C {} key > $a$n/backup", runs.cluster.replicas[0].data.display()));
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
