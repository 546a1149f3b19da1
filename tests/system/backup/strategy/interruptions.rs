//! Tests of runs whose daemon stops or crashes.

use crate::support::can_mount;
use crate::support::cluster::Cluster;
use crate::support::guest::ObserverProcess;
use crate::system::backup::fixture::BackupFixture;

/// Starts an endless run on `host`. Its `after` hook appends `name` to a file in that host's mount.
fn begin_run(runs: &BackupFixture, host: &str, name: &str) {
    runs.until(&format!("echo {host} > $a$n/host"));
    runs.sh(&format!(
        r#"cat > $a/backup/strategy/{name} <<END
period = 1d
command = touch $s.{name}; while echo dump; do sleep 0.1; done
after = sleep 0.3; echo \$KEEPFS_STRATEGY >> ${{a%/*}}/{host}/hooks
failed = echo \$KEEPFS_ERROR > $s.failed.{name}
END
        echo {name} > $a$n/strategy"#
    ));
    runs.until(&format!("test -e $s.{name} && grep '^state = running' $a$n/status"));
}

/// B35
#[test]
fn a_replica_runs_the_after_hook_at_its_stop_or_after_its_crash() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::on(Cluster::start(3));

    begin_run(&runs, "c", "stopped");
    assert_eq!(runs.cluster.replicas[2].stop(), Some(0));
    assert_eq!(runs.sh("sync $a; cat $a/hooks"), "stopped");
    runs.sh("grep '^state = failed' $a$n/status; grep 'keepfs is stopping' $a$n/run");

    runs.cluster.run(&[2]);
    runs.cluster.wait_ready();
    begin_run(&runs, "c", "crashed");
    runs.cluster.replicas[2].kill();
    runs.cluster.run(&[2]);
    runs.until("grep crashed $a/hooks");
    assert_eq!(runs.sh("xargs < $a/hooks"), "stopped crashed");
    runs.until("grep stopping $s.failed.stopped && grep interrupted $s.failed.crashed");

    runs.sh(r#"cat > $a/backup/strategy/bare <<END
period = 1d
command = touch $s.bare; while echo dump; do sleep 0.1; done
failed = touch $s.failed.bare
END
        mkdir $b/backup/node/bare; echo bare > $b/backup/node/bare/strategy"#);
    runs.until("test -e $s.bare");
    runs.cluster.replicas[1].kill();
    runs.cluster.run(&[1]);
    runs.until("test -e $s.failed.bare");
}

/// B35
#[test]
fn an_observer_runs_the_after_hook_whichever_daemon_ends() {
    let Some(mut runs) = BackupFixture::single_replica() else { return };
    let mut observer = ObserverProcess::start(&runs.cluster, "g", &["--backups"]);
    runs.until("ls $a/backup/.orders/g@a");

    begin_run(&runs, "g", "stopped");
    assert_eq!(observer.stop(), Some(0));
    assert_eq!(runs.sh("cat $a/hooks"), "stopped");
    runs.until("grep 'keepfs is stopping' $a$n/run && ! grep '^state = running' $a$n/status");

    observer.run();
    begin_run(&runs, "g", "crashed");
    observer.kill();
    observer.run();
    runs.until("grep crashed $a/hooks");

    begin_run(&runs, "g", "canceled");
    assert_eq!(runs.cluster.replicas[0].stop(), Some(0));
    runs.cluster.run(&[0]);
    runs.cluster.wait_ready();

    begin_run(&runs, "g", "orphaned");
    runs.cluster.replicas[0].kill();
    runs.cluster.run(&[0]);
    runs.until("grep orphaned $a/hooks");
    assert_eq!(runs.sh("xargs < $a/hooks"), "stopped crashed canceled orphaned");
    runs.until("ls $s.failed.{stopped,crashed,orphaned}");
}
