//! The T promises of `docs/reference/semantics.md`: ticket files in `lock` directories, across two
//! mounts.

use super::HOST;
use crate::support;
use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::shell::Background;
use crate::support::{can_mount, eventually, has_programs};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// Starts two hosts and creates the lock directory `lock/x`. Returns `None` if the test must be
/// skipped.
fn cluster() -> Option<Cluster> {
    if !can_mount() || !has_programs(&["awk", "timeout"]) {
        return None;
    }
    let cluster = HOST.cluster(2);
    cluster.sh("mkdir $a/lock/x");
    Some(cluster)
}

/// Waits until host `a` has handled all earlier exits and closes: it removes the ticket of a
/// process that exits after them.
const AWAIT_CLEANUP: &str = "export a; mkdir -p $a/lock/y; sh -c 'echo $$ > $a/lock/y/marker'
    while test -e $a/lock/y/marker; do sleep 0.05; done";

/// Starts a shell that writes its pid into the ticket `lock/x/NAME` on `host`, creates a marker
/// file once the ticket is granted, and keeps running.
fn taker(cluster: &Cluster, host: &str, name: &str) -> Background {
    let marker_path = cluster.dir.path().join(format!("has-{name}-{host}"));
    let marker = marker_path.display();
    cluster.background(&format!(
        "export a b; exec bash -c 'echo $$ > ${host}/lock/x/{name} && touch {marker}; sleep 60'"
    ))
}

/// Returns whether the ticket of that shell has been granted.
fn is_granted(cluster: &Cluster, host: &str, name: &str) -> bool {
    cluster.dir.path().join(format!("has-{name}-{host}")).exists()
}

/// Returns the queue from `.keepfs/locks` on host `a`, as `name:position` for each ticket.
fn queue(cluster: &Cluster) -> String {
    cluster.sh("awk '$1 ~ /^.lock.x./ {n=split($1,p,\"/\"); printf \"%s:%s \", p[n], $2}' \
                $a/.keepfs/locks")
}

fn wait_for_queue(cluster: &Cluster, expected: &str) {
    eventually(&format!("the queue is {expected}, not {}", queue(cluster)), SOON, || {
        queue(cluster).trim() == expected
    });
}

/// T1, T2: creating a name blocks until the grant, while the directory stays usable on both hosts.
/// Removing the holder's ticket grants the next one.
#[test]
fn creating_a_ticket_blocks_only_its_creator() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("echo mine > $a/lock/x/one");
    let _two = taker(&cluster, "b", "two");
    wait_for_queue(&cluster, "one:holder two:1");
    let _three = taker(&cluster, "a", "three");
    wait_for_queue(&cluster, "one:holder two:1 three:2");
    for host in ["$a", "$b"] {
        let inspect = format!(
            "cd {host}/lock/x; ls -U; stat -c %n two; cat two; touch two || :; ls -l >/dev/null"
        );
        let result = cluster.try_sh(&inspect, Duration::from_secs(5));
        assert_eq!(result.out, "one\ntwo\nthree\ntwo\n", "{result:?}");
    }
    assert!(!is_granted(&cluster, "b", "two"));
    cluster.sh("rm $b/lock/x/one");
    eventually("ticket two is granted", SOON, || is_granted(&cluster, "b", "two"));
    assert!(!is_granted(&cluster, "a", "three"));
    cluster.sh("rm $a/lock/x/two");
    eventually("ticket three is granted", SOON, || is_granted(&cluster, "a", "three"));
}

/// T7: no way to create a ticket succeeds, on any host, while another process holds that name.
#[test]
fn no_program_creates_a_ticket_that_is_held() {
    const FAILING: [&str; 18] = [
        "touch $f",
        "touch -a $f",
        "touch -c $f",
        "touch -d 2001-01-01 $f",
        "runuser -u root touch $f",
        "unshare --pid --fork touch $f",
        "truncate -s 0 $f",
        "(set -C; : > $f)",
        "flock -n $f true",
        "mkdir -p $f",
        "ln -sf job $f",
        "install /dev/null $f",
        "cp --remove-destination job $f",
        "cp job moved; mv moved $f",
        "tar -c job | tar -x -C ${f%/*}",
        "$k file put $f < job",
        "$k file put --cluster $(cat token) --state state /lock/x/job < job",
        "$k file create $f text",
    ];
    const WAITING: [&str; 6] = [
        ": > $f",
        "echo >> $f",
        "exec 9<> $f",
        "cp -f job $f",
        "tee $f < job",
        "python3 -c \"import pathlib; pathlib.Path('$f').touch()\"",
    ];

    let Some(cluster) = cluster() else { return };
    let prelude = format!("cd $a/..; k={}; echo text > job", support::KEEPFS);
    std::fs::write(cluster.dir.path().join("token"), support::guest::token(&cluster, 0)).unwrap();
    let holder = || cluster.sh("stat -c '%i %s %y' $a/lock/x/job");
    cluster.sh("touch $a/lock/x/job");
    let held = holder();

    for host in ["$a", "$b"] {
        let script = |way| format!("{prelude}; f={host}/lock/x/job; {way}");
        for way in FAILING {
            let ran = cluster.try_sh(&script(way), SOON);
            assert!(matches!(ran.code, Some(1 | 2)), "{way} on {host}: {ran:?}");
            assert_eq!(holder(), held, "{way} on {host}");
        }
        for way in WAITING {
            let mut waiter = cluster.background(&script(way));
            wait_for_queue(&cluster, "job:holder job:1");
            assert!(waiter.is_running(), "{way} on {host}");
            drop(waiter);
            wait_for_queue(&cluster, "job:holder");
        }
    }
}

/// T7: a `touch` also fails if the holder's ticket is removed while it runs.
#[test]
fn scripts_that_lock_with_touch_never_overlap() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("cd $a/..; workers=
        for host in $a $b $a $b; do
            for _ in {1..15}; do
                until touch $host/lock/x/job 2>/dev/null; do :; done
                mkdir inside; rmdir inside; rm $host/lock/x/job
            done & workers+=\" $!\"
        done
        for worker in $workers; do wait $worker; done");
}

/// T7: a script can touch the ticket that it holds.
#[test]
fn a_holder_can_touch_its_ticket() {
    let Some(cluster) = cluster() else { return };
    for take in ["echo $$ > $f;", "echo $$ | tee $f >&2;", ": > $f;", "exec 9> $f;", "flock $f"] {
        let touch = "sh -ec 'touch -d @7 $f; stat -c %Y $f; rm $f'";
        assert_eq!(cluster.sh(&format!("export f=$a/lock/x/job; {take} {touch}; :")), "7");
    }
}

/// T3: `rm` of a waiting ticket cancels the wait.
#[test]
fn removing_a_waiting_ticket_cancels_it() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("echo > $a/lock/x/one");
    let script = "(until grep -q '^/lock/x/two ' $a/.keepfs/locks; do sleep 0.05; done
        sleep 0.8; rm $a/lock/x/two) & echo $$ > $b/lock/x/two";
    let result = cluster.try_sh(script, SOON);
    assert!(result.err.contains("Operation canceled"), "{result:?}");
    wait_for_queue(&cluster, "one:holder");
}

/// T4: a ticket that contains a pid is deleted when that process exits.
#[test]
fn a_ticket_with_a_pid_is_deleted_when_that_process_exits() {
    let Some(cluster) = cluster() else { return };
    let one = taker(&cluster, "a", "one");
    eventually("ticket one is granted", SOON, || is_granted(&cluster, "a", "one"));
    let _two = taker(&cluster, "b", "two");
    wait_for_queue(&cluster, "one:holder two:1");
    drop(one);
    eventually("ticket two is granted", SOON, || is_granted(&cluster, "b", "two"));
    wait_for_queue(&cluster, "two:holder");
    // Any other content does not bind the ticket to a process.
    cluster.sh("rm $b/lock/x/two; export a; bash -c 'echo not $$ > $a/lock/x/note'");
    cluster.sh(AWAIT_CLEANUP);
    wait_for_queue(&cluster, "note:holder");
}

/// T5: creating a ticket with `O_EXCL` or `O_NONBLOCK` fails at once if the lock is held.
#[test]
fn exclusive_and_nonblocking_creation_do_not_wait() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("set -C; echo mine > $a/lock/x/one");
    let result = cluster.try_sh("set -C; echo mine > $b/lock/x/two", SOON);
    assert!(result.err.contains("File exists") || result.err.contains("existing"), "{result:?}");
    let open = |flags: &str| {
        format!(
            "python3 -c 'import os,sys,errno\ntry: \
             os.open(sys.argv[1], os.O_CREAT|os.O_WRONLY|{flags})\n\
             except OSError as e: print(errno.errorcode[e.errno])' $b/lock/x/two"
        )
    };
    if has_programs(&["python3"]) {
        assert_eq!(cluster.sh(&open("os.O_EXCL")), "EEXIST");
        assert_eq!(cluster.sh(&open("os.O_NONBLOCK")), "EAGAIN");
    }
    wait_for_queue(&cluster, "one:holder");
    cluster.sh("rm $a/lock/x/one; set -C; echo mine > $b/lock/x/two");
    wait_for_queue(&cluster, "two:holder");
}

/// T1: a caller keeps its queue position, even if the kernel's directory lock delays its OPEN for
/// much longer than usual.
///
/// Pausing the other replica causes the delay: the CREATE in flight then keeps holding the
/// directory lock.
#[test]
fn a_delayed_open_keeps_its_queue_position() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let cluster = HOST.cluster_with(2, LONG_TIMEOUTS);
    cluster.sh("mkdir $a/lock/x; echo > $b/lock/x/first");
    let takers = cluster.dir.path().join("takers.py");
    std::fs::write(&takers, TAKERS).unwrap();
    let script = format!("exec python3 {} $a/lock/x $a/took", takers.display());
    let mut takers = cluster.background(&script);
    let queued = || cluster.sh("ls -U $b/lock/x | wc -l").parse::<u32>().unwrap();
    eventually("some tickets are queued", SOON, || queued() > 10);
    cluster.voter(1).signal(libc::SIGSTOP);
    std::thread::sleep(Duration::from_secs(9));
    cluster.voter(1).signal(libc::SIGCONT);
    eventually("all tickets are queued", 2 * SOON, || queued() == 1 + TAKERS_COUNT);
    cluster.sh("rm $b/lock/x/first");
    eventually("every thread has held the lock", 2 * SOON, || !takers.is_running());
    let outcomes = cluster.sh("sort $a/took | uniq -c");
    assert_eq!(outcomes.trim(), format!("{TAKERS_COUNT} took"));
    wait_for_queue(&cluster, "");
}

const TAKERS_COUNT: u32 = 150;
const TAKERS: &str = r#"
import os, sys, threading
directory, out = sys.argv[1:]
threading.stack_size(65536)
outcomes = []
def take(name):
    try:
        ticket = os.open(f'{directory}/{name}', os.O_WRONLY | os.O_CREAT)
        os.unlink(f'{directory}/{name}')
        os.close(ticket)
        outcomes.append('took')
    except OSError as error:
        outcomes.append(error.strerror)
threads = [threading.Thread(target=take, args=(name,)) for name in range(150)]
for thread in threads: thread.start()
for thread in threads: thread.join()
open(out, 'w').write('\n'.join(outcomes) + '\n')
"#;

/// T6: an interrupted or killed waiter leaves no ticket.
#[test]
fn a_killed_waiter_leaves_the_queue() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("echo > $a/lock/x/one");
    // The first ticket stays, so only the signal can end a wait.
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGKILL] {
        let script = "export b; exec env --default-signal=INT bash -c 'echo $$ > $b/lock/x/two'";
        let mut waiter = cluster.background(script);
        wait_for_queue(&cluster, "one:holder two:1");
        let elapsed = waiter.signal_and_wait(signal, SOON);
        assert!(elapsed < Duration::from_secs(4), "signal {signal}: {elapsed:?}");
        wait_for_queue(&cluster, "one:holder");
    }
}

/// T7: several processes that open the same name queue separately, and hold the lock one at a time.
#[test]
fn the_same_name_twice_is_two_places_in_the_queue() {
    let Some(cluster) = cluster() else { return };
    let first = taker(&cluster, "a", "me");
    eventually("a holds the lock", SOON, || is_granted(&cluster, "a", "me"));
    let second = taker(&cluster, "b", "me");
    wait_for_queue(&cluster, "me:holder me:1");
    let script =
        "export a; exec bash -c 'echo $$ > $a/lock/x/me && echo third > $a/third; sleep 60'";
    let _third = cluster.background(script);
    wait_for_queue(&cluster, "me:holder me:1 me:2");
    assert_eq!(cluster.sh("ls $a/lock/x $b/lock/x | grep -c me"), "2");
    drop(first);
    eventually("b holds the lock", SOON, || is_granted(&cluster, "b", "me"));
    assert_eq!(cluster.try_sh("cat $a/third", SOON).out, "");
    drop(second);
    eventually("the third process holds the lock", SOON, || {
        cluster.try_sh("cat $a/third", SOON).out == "third\n"
    });
}

/// T7: two hosts that create the same name concurrently hold the lock one at a time.
#[test]
fn concurrent_creators_of_one_name_exclude_each_other() {
    let Some(cluster) = cluster() else { return };
    let worker = |host: &str| {
        cluster.background(&format!(
            "cd ${host}; for i in $(seq 30); do bash -c 'echo $$ > lock/x/me; \
             n=$(cat n || echo 0); echo $((n+1)) > n; rm lock/x/me'; done; touch done-{host}"
        ))
    };
    cluster.sh("echo 0 > $a/n");
    let _both = [worker("a"), worker("b")];
    eventually("both workers finish", Duration::from_secs(60), || {
        cluster.try_sh("[ -e $a/done-a ] && [ -e $a/done-b ]", SOON).code == Some(0)
    });
    assert_eq!(cluster.sh("cat $a/n"), "60");
    wait_for_queue(&cluster, "");
}

/// T8: an empty ticket is deleted when a process exits with it open. A ticket that was closed
/// earlier stays.
#[test]
fn an_empty_ticket_is_deleted_when_its_opener_exits() {
    let Some(cluster) = cluster() else { return };
    let holder = cluster.background("exec 9> $a/lock/x/one; sleep 60");
    wait_for_queue(&cluster, "one:holder");
    drop(holder);
    wait_for_queue(&cluster, "");
    for take in ["touch", ": >"] {
        cluster.sh(&format!("{take} $a/lock/x/two"));
        cluster.sh(AWAIT_CLEANUP);
        wait_for_queue(&cluster, "two:holder");
        cluster.sh("rm $b/lock/x/two");
    }
}

/// T10: `flock` on a name in a lock directory creates a ticket that lasts until the lock is
/// released, by any means.
#[test]
fn flock_creates_a_ticket_that_is_deleted_on_close() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("flock $a/lock/x/one true; flock -n $b/lock/x/one true; flock $b/lock/x/two true");
    wait_for_queue(&cluster, "");
    let holder = cluster.background("exec flock $a/lock/x/one sleep 60");
    wait_for_queue(&cluster, "one:holder");
    for name in ["one", "two"] {
        for host in ["$a", "$b"] {
            let nonblocking = cluster.try_sh(&format!("flock -n {host}/lock/x/{name} true"), SOON);
            assert_eq!(nonblocking.code, Some(1), "{nonblocking:?}");
            let timed = cluster.try_sh(&format!("flock -w 0.3 {host}/lock/x/{name} true"), SOON);
            assert_eq!(timed.code, Some(1), "{timed:?}");
        }
    }
    wait_for_queue(&cluster, "one:holder");
    let _next = cluster.background("flock $b/lock/x/one touch $b/has; sleep 60");
    wait_for_queue(&cluster, "one:holder one:1");
    assert!(cluster.try_sh("[ -e $a/has ]", SOON).code != Some(0));
    drop(holder);
    eventually("the next waiter holds the lock", SOON, || {
        cluster.try_sh("[ -e $a/has ]", SOON).code == Some(0)
    });
    wait_for_queue(&cluster, "");
}

/// T10: writes to the ticket by the command that `flock` runs do not release the lock.
#[test]
fn the_command_of_a_flock_may_write_into_its_ticket() {
    let Some(cluster) = cluster() else { return };
    let inner = format!(
        "sh -c 'echo $$ > $a/lock/x/one'; exec 8> $a/lock/x/one; exec 8>&-
         sh -c ': > $a/lock/x/one'; {AWAIT_CLEANUP}; flock -n $b/lock/x/one true || echo held"
    );
    let script =
        format!("export a b; cat > $a/inner <<'E'\n{inner}\nE\nflock $a/lock/x/one sh $a/inner");
    let result = cluster.try_sh(&script, SOON);
    assert_eq!(result.out, "held\n", "{result:?}");
    wait_for_queue(&cluster, "");
    // As with any `flock`, the lock is released although the shell whose pid was written keeps
    // running.
    cluster.sh("(flock 9; echo $$ >&9) 9> $a/lock/x/one; flock -w 20 $b/lock/x/one true
         exec 9> $a/lock/x/one; flock 9; echo $$ >&9; flock -u 9; flock -w 20 $b/lock/x/one true");
    wait_for_queue(&cluster, "");
}

/// T10: `flock` and ticket files share one queue, so there are never two holders.
#[test]
fn flocks_and_tickets_exclude_each_other() {
    let Some(cluster) = cluster() else { return };
    cluster.sh("echo 0 > $a/n");
    let count = |host: &str| format!("n=$(cat {host}/n); echo $((n+1)) > {host}/n");
    let worker = |number: usize, host: &str, name: &str| {
        let count = count(host);
        cluster.background(&format!(
            "export a b; for i in $(seq 4); do
               flock {host}/lock/x/{name} sh -c '{count}'
               (flock 9; {count}) 9> {host}/lock/x/{name}
               bash -c 'echo $$ > {host}/lock/x/{name}; {count}'
             done; touch $a/done-{number}"
        ))
    };
    let tickets = [("$a", "me"), ("$b", "me"), ("$a", "me"), ("$b", "you")];
    let workers: Vec<_> =
        tickets.iter().enumerate().map(|(index, (host, name))| worker(index, host, name)).collect();
    eventually("all workers finish", Duration::from_secs(90), || {
        cluster.try_sh("[ $(ls $a/done-* | wc -l) = 4 ]", SOON).code == Some(0)
    });
    drop(workers);
    assert_eq!(cluster.sh("cat $a/n"), "48");
    wait_for_queue(&cluster, "");
}

/// T9: a host's tickets are deleted when its session ends.
#[test]
fn tickets_are_deleted_when_their_session_ends() {
    let Some(mut cluster) = cluster() else { return };
    cluster.sh("echo mine > $b/lock/x/one");
    let _two = taker(&cluster, "a", "two");
    wait_for_queue(&cluster, "one:holder two:1");
    // A restarted daemon opens a new session, which ends the old one at once.
    cluster.replicas[1].kill();
    support::detach(&cluster.replicas[1].mount);
    cluster.run(&[1]);
    cluster.wait_ready();
    eventually("ticket two is granted", SOON, || is_granted(&cluster, "a", "two"));
    wait_for_queue(&cluster, "two:holder");
}
