//! Tests of backups from observers and from hosts without a mount.

use super::fixture::BackupFixture;
use crate::support::can_mount;
use crate::support::guest::{ObserverProcess, token};

/// B28: an observer can write and read backups and request jobs, but cannot configure commands.
#[test]
fn an_observer_writes_reads_and_requests_backups() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::start();
    let observer = ObserverProcess::start(&runs.cluster, "g", &[]);
    let on_observer = |script: &str| format!("g={}; {script}", observer.mount.display());
    runs.sh(&on_observer(
        "head -c 5000000 /dev/urandom > $s/large; cp $s/large $g$n/backup
        cmp $s/large $b$n/backup; cmp $s/large $g$n/backup; cmp $s/large $g$n/snapshots/*/stream
        sleep 1; echo full path=$s > $a$n/strategy; echo full > $g$n/run
        diff -r $s $g$n/snapshots/latest/files$s
        mkdir -p $g$n.d/backup; cp -r $s/. $g$n.d/backup; echo > $g$n.d/commit
        diff -r $s $c$n.d/snapshots/latest/files",
    ));
    runs.fails(&on_observer("(echo x; sleep 1; exit 3) | cat > $g$n/backup"), "Input/output error");
    for command in [
        "echo full command=id >> $g$n/strategy",
        "echo before=id >> $g/backup/strategy/full",
        "echo b > $g$n/host",
        "ln $g$n/strategy $g/mine",
        "echo full command=id > $g/x; mv $g/x $g$n.d/strategy",
    ] {
        runs.fails(&on_observer(command), "Permission denied");
    }
    runs.fails(&on_observer("truncate -s 1E $g$n/backup"), "too large");
    runs.fails(&on_observer("echo $s.there > $g$n/restore"), "not supported");

    // When the observer's replica dies, a reader fails over and a writer gets an error.
    let (before, followed) = (runs.snapshots(), observer.follows(&runs.cluster).unwrap());
    let pid = runs.cluster.replicas[followed].pid();
    let script = format!(
        "exec 8< $g$n/backup 9> $g$n/backup; head -c 1000 <&8 > $s.read; echo half >&9
         kill -9 {pid}; cat <&8 >> $s.read; cmp $s/large $s.read && echo rest >&9"
    );
    runs.fails(&on_observer(&script), "echo: write error: Transport endpoint is not connected");
    runs.cluster.replicas[followed].kill();
    assert_eq!(runs.sh(&on_observer("ls $g$n/snapshots | wc -l")), before.to_string());
}

/// B28, B30: backup subcommands work with `--cluster`, except those that would expose a key.
#[test]
fn subcommands_work_without_a_mount_but_expose_no_key() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    let token = token(&runs.cluster, 0);
    let remote =
        |subcommand: &str| format!("$k backup {subcommand} --cluster {token} --state $s.state");
    runs.sh("echo full path=$s > $a$n/strategy");
    for subcommand in ["run web", "check", "verify web", "status", "list", "restore web:$s $s.back"]
    {
        runs.sh(&remote(subcommand));
    }
    runs.sh("diff -r $s $s.back");
    for subcommand in
        ["key password web", "key recovery-key web", "key restic web", "rebuild-catalog"]
    {
        runs.fails(&remote(subcommand), "requires root on a replica's host");
    }
    runs.sh("mkdir $a$n.own; echo full path=$s key=host > $a$n.own/strategy");
    runs.sh(&remote("run web.own"));
    runs.fails(&remote("ls web.own"), "key = host");
    runs.sh("setfattr -n user.keepfs.root_squash -v 1 $a");
    runs.fails(&remote("ls web"), "root_squash");
}
