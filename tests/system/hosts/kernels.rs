//! Tests of a daemon on older kernels, simulated by a preloaded library that removes features.

use crate::support::cluster::{Cluster, quoted};
use crate::support::watcher::Watcher;
use crate::support::{self, KEEPFS, can_mount, eventually, has_programs, is_root, shell};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
/// A pipeline whose producer fails after the consumer's first write to the stream, which is when
/// producers are traced.
const FAILING_PIPELINE: &str =
    "rm -f $a/seen; (echo x; until [ -e $a/seen ]; do sleep 0.02; done; exit 3) |
    { head -n 1; touch $a/seen; exec cat; }";

/// A single-replica cluster on a simulated old kernel.
///
/// In scripts, `$keepfs` lacks the same features as the daemon, `$n` is a backup node, and `$m` is
/// a second mount point.
struct OldHost {
    cluster: Cluster,
    second_mount: PathBuf,
    dir: tempfile::TempDir,
}

impl OldHost {
    fn prepare(without: &str) -> Option<OldHost> {
        if !can_mount() || !is_root() || !has_programs(&["cc"]) {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("old.c"), include_str!("old_kernel.c")).unwrap();
        shell::sh(&format!(
            r#"cd {}; cc -shared -fPIC -o old.so old.c; ln -s {KEEPFS} mount.keepfs
               printf '#!/bin/sh\nWITHOUT={without} LD_PRELOAD=%s exec {KEEPFS} "$@"\n' \
                   $PWD/old.so > keepfs; chmod +x keepfs"#,
            quoted(dir.path())
        ));
        let addresses = vec![(support::free_address(), None)];
        let mut cluster = Cluster::prepare(&dir.path().join("keepfs"), addresses, &[]);
        cluster.run(&[0]);
        Some(OldHost { second_mount: cluster.dir.path().join("m"), cluster, dir })
    }

    fn start(without: &str) -> Option<OldHost> {
        let mut host = OldHost::prepare(without)?;
        host.cluster.wait_ready();
        eventually("the feature level rises", SOON, || {
            let status = host.cluster.replicas[0].status();
            status.is_some_and(|status| status["level"] == keepfs::tree::LEVEL)
        });
        host.sh("mkdir $n");
        Some(host)
    }

    fn sh(&self, script: &str) -> String {
        let (dir, second) = (quoted(self.dir.path()), quoted(&self.second_mount));
        let variables = format!("cd {dir}; keepfs=$PWD/keepfs n=$a/backup/node/n m={second}");
        self.cluster.sh(&format!("{variables}\n{script}"))
    }

    fn mount_second(&self, options: &str) {
        self.sh(&format!("./mount.keepfs $a/../data/a $m -o {options}"));
    }

    fn doctor(&self) -> String {
        self.sh("$keepfs doctor $a/lock | grep -w kernel")
    }

    fn wait_for_manifest(&self, text: &str) {
        let search = format!("grep -ls '{text}' $n*/snapshots/*/manifest || true");
        eventually(text, SOON, || !self.sh(&search).is_empty());
    }

    fn assert_streams_are_refused(&self, reason: &str) {
        let output = self.sh("(echo x > $n/backup) 2>&1 || true");
        assert!(output.contains("not supported"), "{output}");
        self.cluster.replicas[0].wait_for_log(reason);
        assert!(self.doctor().contains(reason));
    }
}

impl Drop for OldHost {
    fn drop(&mut self) {
        support::detach(&self.second_mount);
    }
}

#[test]
fn without_pidfds_nothing_is_mounted() {
    let Some(mut host) = OldHost::prepare("pidfd_open") else { return };
    let (code, log) = host.cluster.replicas[0].wait_for_exit();
    assert!(code == Some(1) && log.contains("lacks pidfd_open"), "{log}");
}

/// C1
#[test]
fn on_linux_7_0_a_new_file_is_found() {
    let Some(host) = OldHost::start("absences") else { return };
    host.mount_second("rw");

    host.sh("for n in $(seq 20); do
                 test ! -e $m/new-a$n; touch $a/new-a$n; test -e $m/new-a$n
                 test ! -e $a/new-m$n; touch $m/new-m$n; test -e $a/new-m$n
             done");
}

#[test]
fn on_linux_5_10_files_and_read_only_mounts_work_and_streams_are_refused() {
    let Some(host) = OldHost::start("ino,mount_setattr,pidfd_info") else { return };
    host.assert_streams_are_refused("inode numbers");

    // The shell closes a copy of the descriptor before it writes, which must not empty the file.
    host.mount_second("ro");
    assert_eq!(host.sh("echo old > $a/f; { cat $m/f >&3; echo new; } 3>&1 > $a/f"), "old");
    assert_eq!(host.sh("cat $m/f; : > $a/f; wc -c < $m/f"), "new\n0");
    let mut watcher = Watcher::new(&[&host.second_mount]);
    host.sh("echo > $a/heard");
    watcher.expect_events(&["CREATE heard", "CLOSE_WRITE heard"]);
    host.sh("! touch $m/f");

    host.sh("mkdir -p $n.2/backup; echo x | tee $n.2/backup/f");
    host.wait_for_manifest("tracing it needs Linux 5.14");
}

#[test]
fn before_linux_6_15_a_failed_producer_is_found_by_process_events() {
    let Some(host) = OldHost::start("pidfd_info,children") else { return };
    if host.doctor().contains("exit statuses") {
        // The test runs in a container, which receives no process events.
        return host.assert_streams_are_refused("exit statuses");
    }
    assert_eq!(host.sh("seq 3 | cat > $n/backup; wc -l < $n/backup"), "3");
    host.sh(&format!("{FAILING_PIPELINE} > $n/backup || true"));
    host.wait_for_manifest("failed with exit code 3");
    host.sh("perl -e 'print 1; close STDOUT; exit 4' > $n/backup || true");
    host.wait_for_manifest("failed with exit code 4");
    assert_eq!(
        host.sh("wc -l < $n/backup"),
        "3",
        "the good snapshot is no longer the latest complete one"
    );
}

#[test]
fn without_exit_statuses_streams_need_trust_producers() {
    let Some(host) = OldHost::start("pidfd_info,connector") else { return };
    host.assert_streams_are_refused("exit statuses");
    host.mount_second("trust_producers");
    assert_eq!(host.sh("seq 3 | cat > $m/backup/node/n/backup; wc -l < $n/backup"), "3");
}

/// Before Linux 5.14, that is the case for every daemon without root.
#[test]
fn a_daemon_that_cannot_read_its_own_fdinfo_unmounts() {
    let Some(mut host) = OldHost::start("own_fdinfo") else { return };
    let count = r#"grep -cF " $a " /proc/mounts || true"#;
    assert_eq!(host.sh(count), "1");

    assert_eq!(host.cluster.replicas[0].stop(), Some(0));
    assert_eq!(host.sh(count), "0");
}
