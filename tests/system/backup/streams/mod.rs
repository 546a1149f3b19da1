//! Tests of backup streams written by real programs: the B guarantees of
//! `docs/reference/semantics.md`.

mod producers;

use crate::support;
use crate::support::cluster::{Cluster, Replica};
use crate::support::events::wait_for_metric;
use crate::support::shell::{self, ScriptResult};
use crate::support::{can_mount, has_programs};
use std::path::PathBuf;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(90);

/// A cluster of two hosts. In scripts, `$B` is the stream on the first host, `$R` is the same
/// stream on the second, and `$f` is a 3 MB file.
struct Streams {
    cluster: Cluster,
}

impl Streams {
    fn start() -> Option<Streams> {
        if !can_mount() || !has_programs(&["tar", "gzip", "dd", "cmp", "timeout"]) {
            return None;
        }
        let streams = Streams { cluster: Cluster::start(2) };
        streams.sh("mkdir $a/backup/node/web1; head -c 3000000 /dev/urandom > $f");
        Some(streams)
    }

    fn script(&self, script: &str) -> String {
        format!(
            "export B=$a/backup/node/web1/backup R=$b/backup/node/web1/backup f={}/f\n{script}",
            self.cluster.dir.path().display()
        )
    }

    fn sh(&self, script: &str) -> String {
        self.cluster.sh(&self.script(script))
    }

    fn try_sh(&self, script: &str) -> ScriptResult {
        self.cluster.try_sh(&self.script(script), SOON)
    }

    /// Returns the number of snapshots on the writing host. The other host may lag on a busy
    /// machine.
    fn snapshots(&self) -> usize {
        self.snapshots_at("$a")
    }

    fn snapshots_at(&self, host: &str) -> usize {
        let names = self.sh(&format!("ls {host}/backup/node/web1/snapshots 2>/dev/null || true"));
        names.lines().count()
    }

    /// Runs `script`, and asserts that exactly one new snapshot exists when it exits.
    fn expect_snapshot(&self, script: &str) {
        let before = self.snapshots();
        self.sh(script);
        assert_eq!(self.snapshots(), before + 1, "{script}");
        let is_visible = || self.snapshots_at("$b") == before + 1;
        support::eventually("the snapshot is visible on the other host", SOON, is_visible);
    }

    /// Runs `script`, and asserts that it creates no snapshot and leaves the stream free for the
    /// next writer.
    fn expect_no_snapshot(&self, script: &str) -> ScriptResult {
        let before = self.snapshots();
        let ran = self.try_sh(script);
        assert!(ran.code.is_some(), "{script} did not exit");
        self.expect_snapshot(
            "for i in $(seq 100); do echo next > $B && exit; sleep 0.1; done; exit 1",
        );
        assert_eq!(self.snapshots(), before + 1, "{script}");
        ran
    }
}

/// B1: when `close` returns, the snapshot exists and is readable on every host.
#[test]
fn a_closed_stream_is_readable_on_other_hosts() {
    let Some(streams) = Streams::start() else { return };
    for write in ["cat $f > $B", "cp $f $B", "dd if=$f of=$B bs=64k status=none"] {
        streams.expect_snapshot(write);
        streams.sh("cmp $f $R && cmp $f $B");
    }
    streams.expect_snapshot("tar c -C /etc passwd hosts > $B");
    assert_eq!(streams.sh("tar t < $R"), "passwd\nhosts");
    assert_eq!(streams.sh("stat -c %s $B"), streams.sh("wc -c < $R"));
    streams.expect_snapshot("exec 3> $B; cat $f >&3; exec 3>&-; echo ok");
    streams.sh("cmp $f $R");
}

/// B2: a stream that several processes write ends when the last one closes it.
#[test]
fn several_processes_write_one_stream() {
    let Some(streams) = Streams::start() else { return };
    streams.expect_snapshot("(echo a; sleep 0.2; /bin/echo b) > $B");
    assert_eq!(streams.sh("cat $R"), "a\nb");
    streams.expect_snapshot("{ echo a; cat $f; /bin/echo c; } > $B");
    assert_eq!(streams.sh("wc -c < $R"), "3000004");
    streams.expect_snapshot("for i in $(seq 30); do /bin/echo $i; done > $B");
    assert_eq!(streams.sh("wc -l < $R"), "30");
    streams.expect_snapshot("(tar c -C /etc passwd; tar c -C /etc hosts) | gzip > $B");
    assert_eq!(streams.sh("zcat $R | tar ti"), "passwd\nhosts");
    // Killing a process that inherited the descriptor but never wrote does not fail the stream.
    streams.expect_snapshot("{ sleep 60 & /bin/echo x; kill $!; wait $! || true; echo y; } > $B");
    assert_eq!(streams.sh("cat $R"), "x\ny");
}

/// B2, E4: a stream survives `exec`, and closing it does not scan unrelated processes' descriptors.
#[test]
fn a_stream_survives_exec_and_unrelated_processes_are_not_scanned() {
    let Some(streams) = Streams::start() else { return };
    if !has_programs(&["perl", "python3"]) {
        return;
    }
    let opened = "$| = 1; open F, \">\", $ENV{B}; F->autoflush(1); print F \"a\\n\";";
    streams.expect_snapshot(&format!(
        "perl -MIO::Handle -e '{opened} system \"/bin/true\"; print F 1'"
    ));
    assert_eq!(streams.sh("cat $R"), "a\n1");
    streams.expect_snapshot(&format!("perl -MIO::Handle -e '{opened} exec \"/bin/true\"'"));
    assert_eq!(streams.sh("cat $R"), "a");
    let fastest_write_ms = || {
        let each = (0..5).map(|_| {
            streams.sh("t=$EPOCHREALTIME; echo x > $B; u=$EPOCHREALTIME
             echo $(((${u/.} - ${t/.}) / 1000))")
        });
        each.map(|ms| ms.parse::<u64>().unwrap()).min().unwrap()
    };
    let few = fastest_write_ms();
    let holder = "import os,resource,time; resource.setrlimit(resource.RLIMIT_NOFILE,(20000,20000))
z=os.open('/dev/null',0)
for i in range(19000): os.dup(z)
[os.fork() for i in range(3)]
open(os.environ['f']+'.has','w'); time.sleep(60)";
    let _holder =
        streams.cluster.background(&streams.script(&format!("python3 - <<'P'\n{holder}\nP")));
    support::eventually("the descriptors are open", SOON, || {
        streams.try_sh("[ -e $f.has ]").code == Some(0)
    });
    // A scan of these descriptors would slow down every write, and a busy machine only some.
    let many = (0..6).map(|_| fastest_write_ms()).find(|many| *many < few + 500);
    assert!(many.is_some(), "{few} ms with few descriptors open, always 500 more with 152000");
}

/// B1: streams with the same inode and name on two mounts are independent, even if one process has
/// both open.
#[test]
fn streams_of_two_mounts_are_written_at_the_same_time() {
    let Some(streams) = Streams::start() else { return };
    let counted = streams.sh("count() { ls $1/backup/node/web1/snapshots 2>/dev/null | wc -l; }
         exec 4> $R; echo theirs >&4
         echo mine > $B; count $a
         exec 4>&-; count $b");
    assert_eq!(counted, "1\n2");
    assert_eq!(streams.sh("cat $R"), "theirs");
}

/// B2: a stream's writers are found in other mount namespaces and under other paths.
#[test]
fn a_stream_is_tracked_through_bind_mounts_and_mount_namespaces() {
    let Some(streams) = Streams::start() else { return };
    if !has_programs(&["unshare", "mount", "mkfifo"]) {
        return;
    }
    streams.expect_snapshot("unshare -m bash -c '(echo a; sleep 0.2; /bin/echo b) > $B'");
    assert_eq!(streams.sh("cat $R"), "a\nb");
    streams.expect_snapshot(
        "mkdir $f.d; unshare -m bash -c \
         'mount --bind ${B%/*} $f.d; (echo c; sleep 0.2; /bin/echo d) > $f.d/backup'",
    );
    assert_eq!(streams.sh("cat $R"), "c\nd");
    streams.expect_snapshot(
        "touch $f.f; unshare -m bash -c \
         'mount --bind $B $f.f; (echo e; sleep 0.2; /bin/echo f) > $f.f'",
    );
    assert_eq!(streams.sh("cat $R"), "e\nf");
    // The last holder's descriptor was opened in another mount namespace.
    streams.expect_snapshot(
        "mkfifo $f.go; (unshare -m sh -c 'cat $f.go; echo late' & echo early) > $B
         echo go > $f.go; until grep -q late $R; do sleep 0.1; done",
    );
    assert_eq!(streams.sh("cat $R"), "early\ngo\nlate");
}

/// B3: no snapshot is created if the writer is killed, or exits with an error before it closes the
/// stream.
#[test]
fn an_interrupted_stream_leaves_no_snapshot() {
    let Some(streams) = Streams::start() else { return };
    for signal in ["INT", "TERM", "KILL"] {
        let kill_command = format!("bash -c 'cat $f; kill -{signal} $$; sleep 20' > $B || true");
        streams.expect_no_snapshot(&kill_command);
        // Repeat the signal, because a child that the shell has just forked drops a SIGINT.
        let kill_writer = format!(
            "(while :; do cat $f; : > $f.{signal}; done) > $B & p=$!
             until test -e $f.{signal}; do sleep 0.05; done
             while kill -{signal} $p $(cat /proc/$p/task/$p/children); do sleep 0.1; done
             wait $p || true"
        );
        streams.expect_no_snapshot(&kill_writer);
    }
    let ran = streams.expect_no_snapshot("sh -c 'echo part; exit 3' > $B");
    assert_eq!(ran.code, Some(3));
    // Once a writer has been killed, further writes to the stream fail.
    let ran = streams
        .expect_no_snapshot("(bash -c 'echo part; kill -9 $$' || true; sleep 0.2; echo rest) > $B");
    assert!(ran.err.contains("Input/output error"), "{ran:?}");
}

/// B3: no snapshot is created if the daemon exits, and the stream is writable after a restart.
#[test]
fn a_daemon_exit_leaves_no_snapshot() {
    let Some(mut streams) = Streams::start() else { return };
    let stop = |replica: &mut Replica| assert_eq!(replica.stop(), Some(0));
    let ends: [fn(&mut Replica); 2] = [Replica::kill, stop];
    for end in ends {
        let writing = streams.script("(while :; do cat $f; done) > $B");
        let writer = streams.cluster.background(&writing);
        wait_for_metric(
            &streams.cluster.replicas[0].mount,
            "keepfs_backup_taken_bytes_total",
            1 << 20,
        );
        end(&mut streams.cluster.replicas[0]);
        drop(writer);
        support::detach(&streams.cluster.replicas[0].mount);
        streams.cluster.run(&[0]);
        streams.cluster.wait_ready();
        assert_eq!(streams.snapshots(), 0);
    }
    streams.expect_snapshot("cat $f > $B");
    streams.sh("cmp $f $R");
}

/// B3: a process that waits in `close` can be killed, and its stream is still finished.
#[test]
fn a_close_that_waits_for_a_hanging_peer_can_be_killed() {
    let Some(streams) = Streams::start() else { return };
    streams.expect_snapshot("echo before > $B");
    let hanging = &streams.cluster.replicas[1];
    let pid = hanging.pid();
    let close = libc::SYS_close;
    let ran = streams.try_sh(&format!(
        "bash -c 'exec 3> $B; cat $f >&3; kill -STOP {pid}; touch $f.closing; exec 3>&-' & p=$!
         until [ -e $f.closing ] && grep -q '^{close} ' /proc/$p/syscall; do sleep 0.05; done
         kill -0 $p && kill -9 $p && timeout 3 tail --pid=$p -f /dev/null; echo $?"
    ));
    hanging.signal(libc::SIGCONT);
    assert_eq!(ran.out, "0\n", "{ran:?}");
    // The stream becomes free again, whether the peer timed out or resumed in time.
    streams.sh("for i in $(seq 100); do echo next > $B && exit; sleep 0.1; done; exit 1");
    let last = || streams.try_sh("cat $R").out == "next\n";
    support::eventually("the next stream is read", SOON, last);
}

/// A tmpfs that is detached on drop.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(at: PathBuf, size: &str) -> Tmpfs {
        shell::sh(&format!("mount -t tmpfs -o size={size} none {}", at.display()));
        Tmpfs(at)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        support::detach(&self.0);
    }
}

/// B1, B3: a full disk fails the `write`, not only the `close`.
#[test]
fn a_full_disk_fails_the_write_and_leaves_no_snapshot() {
    let Some(streams) = Streams::start() else { return };
    let repositories = streams.cluster.replicas[0].data.join("backup/repository");
    let small = Tmpfs::mount(repositories, "40m");
    let ran = streams.expect_no_snapshot(&format!(
        "head -c 500M /dev/urandom > $B && exit; code=$?
         mount -o remount,size=1g {}; exit $code",
        small.0.display()
    ));
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains("No space left on device"), "{ran:?}");
    streams.cluster.replicas[0].wait_for_log("reserved for the log");
    streams.sh("echo next | cmp - $R");
}

/// B4, B5: unsupported operations are rejected, and operations that write no data create no
/// snapshot.
#[test]
fn a_stream_rejects_ordinary_file_operations() {
    let Some(streams) = Streams::start() else { return };
    streams.expect_snapshot("cat $f > $B");
    for (attempt, hint) in
        [("echo x >> $B", "write all of it with `>`"), ("exec 3<> $B", "make `backup` a directory")]
    {
        let ran = streams.expect_no_snapshot(attempt);
        assert!(ran.err.contains("Operation not supported"), "{ran:?}");
        streams.cluster.replicas[0].wait_for_log("a stream does not support");
        streams.cluster.replicas[0].wait_for_log(hint);
    }
    for nothing in [": > $B", "touch $B", "cp /dev/null $B", "chmod 600 $B"] {
        assert_eq!(streams.expect_no_snapshot(nothing).code, Some(0), "{nothing}");
    }
    let ran = streams.try_sh("exec 3> $B; echo mine >&3; (echo x > $B)");
    assert!(ran.err.contains("Device or resource busy"), "{ran:?}");
    // A node's name must be UTF-8, because manifests store it.
    let ran = streams.try_sh(r"mkdir $a/backup/node/$'\xff'");
    assert!(ran.err.contains("Invalid argument"), "{ran:?}");
    if has_programs(&["python3"]) {
        let back = "import os,sys; fd=os.open(sys.argv[1],os.O_WRONLY); os.write(fd,b'abc'); \
                    os.pwrite(fd,b'x',0)";
        let ran = streams.try_sh(&format!("python3 -c \"{back}\" $B"));
        assert!(ran.err.contains("Illegal seek"), "{ran:?}");
    }
}

/// B5: holes are stored as zeros, including a trailing one.
#[test]
fn a_sparse_file_is_stored_as_it_reads() {
    let Some(streams) = Streams::start() else { return };
    streams.sh("truncate -s 5M $f; echo data >> $f; truncate -s 9M $f");
    streams.expect_snapshot("cp --sparse=never $f $B");
    streams.sh("cmp $f $R");
    if has_programs(&["python3"]) {
        let end = "python3 -c 'import os; os.ftruncate(3, 9 << 20)'";
        streams.expect_snapshot(&format!("exec 3> $B; head -c 5242885 $f >&3; {end}"));
        streams.sh("cmp $f $R");
    }
}

/// B5: a stream is not seekable, so programs that would rewrite a header treat it as a pipe.
#[test]
fn programs_that_can_write_to_a_pipe_can_write_a_stream() {
    let Some(streams) = Streams::start() else { return };
    streams.expect_snapshot("tar cf $B -C /etc passwd hosts");
    assert_eq!(streams.sh("tar tf $R"), "passwd\nhosts");
    if has_programs(&["python3"]) {
        let script = "import os,sys,zipfile
with zipfile.ZipFile(sys.argv[1], 'w') as z: z.write('/etc/passwd')
fd = os.open(sys.argv[1], os.O_WRONLY)
try: os.lseek(fd, 0, os.SEEK_CUR)
except OSError as e: print(e.strerror)";
        let zip = format!("python3 - $B > $f.said <<'P'\n{script}\nP");
        streams.expect_snapshot(&zip);
        assert_eq!(streams.sh("cat $f.said"), "Illegal seek");
        let read = "import sys,zipfile; print(zipfile.ZipFile(sys.argv[1]).read('etc/passwd') == \
                    open('/etc/passwd','rb').read())";
        assert_eq!(streams.sh(&format!("python3 -c \"{read}\" $R")), "True");
    }
    if has_programs(&["rsync"]) {
        streams.expect_snapshot("rsync --inplace $f $B");
        streams.sh("cmp $f $R");
    }
}

/// B7: no file operation, including `rm -r`, deletes, modifies or forges a snapshot.
#[test]
fn users_cannot_delete_or_forge_backups() {
    let Some(streams) = Streams::start() else { return };
    streams.expect_snapshot("cat $f > $B");
    streams.sh("cat $a/backup/node/web1/snapshots/*/manifest > $f.was");
    for (attempt, error) in [
        ("rm -r ${R%/*}", "not permitted"),
        ("rmdir ${R%/*}", "not empty"),
        ("mv ${R%/*} $b/elsewhere", "not empty"),
        ("rm $R", "not permitted"),
        ("ln -s /dev/null $f.l; mv -T $f.l $R", "not permitted"),
        (": > $b/backup/node/web1/snapshots/2*/manifest", "not permitted"),
        ("echo x >> $b/backup/node/web1/snapshots/2*/manifest", "not permitted"),
        ("chmod 666 $b/backup/node/web1/snapshots/2*/manifest", "not permitted"),
        ("echo x > $b/backup/node/web1/snapshots/2030-01-01T00-00-00Z-ffffffff", "not permitted"),
    ] {
        let ran = streams.try_sh(attempt);
        assert!(ran.code != Some(0) && ran.err.contains(error), "{attempt}: {ran:?}");
    }
    streams.sh("cat $a/backup/node/web1/snapshots/*/manifest | cmp - $f.was; cmp $f $R; cmp $f $B");
    streams.sh("mv ${B%/*} $a/backup/node/web2; cmp $f $a/backup/node/web2/backup");
    if has_programs(&["restic"]) {
        let repository = streams.cluster.replicas[0].data.join("backup/node/web2");
        support::eventually("the repository is linked under the new name", SOON, || {
            repository.join("config").exists()
        });
        streams.sh(&format!(
            "RESTIC_PASSWORD=$({} backup key password --at $a web2) \
             restic --no-cache -r {} dump latest /backup | cmp - $f",
            support::KEEPFS,
            repository.display()
        ));
    }
}

/// B6: a reader keeps the snapshot it opened.
#[test]
fn a_reader_keeps_its_snapshot() {
    let Some(streams) = Streams::start() else { return };
    assert_eq!(streams.sh(": > $B; cat $B"), "");
    // The stream is busy until the empty write above has created the repository.
    streams.expect_snapshot("until echo old > $B; do sleep 0.1; done");
    assert_eq!(
        streams.sh("echo old > $B; exec 3< $R; echo newer > $B; cat <&3; cat $R"),
        "old\nnewer"
    );
}
