//! Tests of clusters that mix this build and 0.1.9.

use super::{Release, assert_digests_agree};
use crate::support::cluster::{Cluster, LONG_TIMEOUTS, quoted};
use crate::support::guest::ObserverProcess;
use crate::support::zookeeper::{Client, Mode};
use crate::support::{KEEPFS, can_mount, eventually};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);
const BURST: Duration = Duration::from_millis(400);
const WRITES_MIN: usize = 200;

fn restart_as_this_build(cluster: &mut Cluster, index: usize) {
    assert_eq!(cluster.replicas[index].stop(), Some(0));
    cluster.replicas[index].program = Path::new(KEEPFS).to_owned();
    cluster.run(&[index]);
    cluster.wait_ready();
}

/// Appends byte by byte, and returns the number of bytes.
fn burst(file: &mut File) -> usize {
    let (start, mut length) = (Instant::now(), 0);
    while start.elapsed() < BURST || length < WRITES_MIN {
        length += file.write(b"x").unwrap();
    }
    length
}

/// Asserts that every write is acknowledged and reaches every mount, even while one follower is
/// paused and the other completes the quorum.
fn check_bursts(cluster: &Cluster, leader: usize, name: &str) {
    let term = || cluster.replicas[leader].status().expect("a status")["term"].as_u64().unwrap();
    let term_before = term();
    assert_eq!(cluster.leader(leader), leader);
    let mut file = File::create(cluster.path(leader, name)).unwrap();
    let mut length = 0;
    for paused in (0..3).filter(|index| *index != leader) {
        length += burst(&mut file);
        cluster.replicas[paused].signal(libc::SIGSTOP);
        length += (0..10).map(|_| file.write(b"x").unwrap()).sum::<usize>();
        cluster.replicas[paused].signal(libc::SIGCONT);
    }
    length += burst(&mut file);
    for index in 0..3 {
        eventually(&format!("replica {index} has all of {name}"), SOON, || {
            fs::read(cluster.path(index, name)).unwrap_or_default().len() == length
        });
    }
    assert_eq!(term(), term_before, "there was an election");
}

/// Runs one fast writer of one file on the leader's host, with each version as the leader.
#[test]
fn a_fast_writer_works_beside_0_1_9() {
    let release = Release::V0_1_9;
    if !can_mount() || !release.is_built() {
        return;
    }
    let mut cluster = release.start(LONG_TIMEOUTS);
    let old_leader = cluster.leader(0);
    let [first, second] = [1, 2].map(|next| (old_leader + next) % 3);

    restart_as_this_build(&mut cluster, first);
    cluster.transfer_leadership(first);
    check_bursts(&cluster, first, "new-leader-old-followers");

    restart_as_this_build(&mut cluster, second);
    cluster.transfer_leadership(old_leader);
    check_bursts(&cluster, old_leader, "old-leader-new-followers");
}

#[test]
fn commands_mean_the_same_to_0_1_9() {
    let release = Release::V0_1_9;
    if !can_mount() || !release.is_built() {
        return;
    }
    let cluster = release.start_mixed(LONG_TIMEOUTS);

    for leader in [0, 1] {
        cluster.transfer_leadership(leader);
        for (writer, reader) in [(0, 1), (1, 0)] {
            let mut client = Client::connect(cluster.zookeeper(writer));
            let znode = client.create("/n-", b"data", Mode::Sequential);
            assert_eq!(Client::connect(cluster.zookeeper(reader)).sync().get(&znode), b"data");

            // Each daemon is driven by the other version's command line.
            let keepfs = quoted(&cluster.replicas[reader].program);
            let written = quoted(&cluster.path(writer, "file"));
            let read = quoted(&cluster.path(reader, "file"));
            cluster.sh(&format!(
                "echo {znode} > {written}; rm {written}; {keepfs} undo {written}
                 sync $a $b; grep -x {znode} {read}; {keepfs} history --erase {written}"
            ));
        }
    }

    assert_digests_agree(&cluster);
}

/// Restarts an observer and its replica with each pair of programs. The observer compares the
/// replica's digest with the cache of either program.
#[test]
fn an_observer_continues_its_cache_beside_0_1_9() {
    let release = Release::V0_1_9;
    if !can_mount() || !release.is_built() {
        return;
    }
    let old = release.program();
    let new = Path::new(KEEPFS);
    let mut cluster = Cluster::start_as(&old, 1, &[]);
    let cache = cluster.dir.path().join("cache");
    cluster.add_observer(None, vec![format!("--cache={}", cache.display())]);

    for (round, programs) in [[&*old, new], [new, &*old], [new, new]].iter().enumerate() {
        assert_eq!(cluster.replicas[1].stop(), Some(0));
        cluster.sh(&format!("echo {round} > $a/file"));
        assert_eq!(cluster.replicas[0].stop(), Some(0));

        for (index, program) in programs.iter().enumerate() {
            cluster.replicas[index].program = program.to_path_buf();
            cluster.run(&[index]);
            cluster.wait_ready();
        }
        assert_eq!(cluster.sh("cat $b/file"), round.to_string());
    }
}

#[test]
fn an_observer_copies_a_large_atomic_file_through_0_1_9() {
    if can_mount() && Release::V0_1_9.is_built() {
        assert_eq!(copy_large_atomic_file(&Release::V0_1_9.start(LONG_TIMEOUTS)), 1);
    }
}

#[test]
fn an_observer_copies_a_large_atomic_file_in_one_write() {
    if can_mount() {
        assert_eq!(copy_large_atomic_file(&Cluster::start(1)), 1);
    }
}

/// Copies with one `copy_file_range`, on an observer of this build. Returns the number of writes
/// that this took.
fn copy_large_atomic_file(cluster: &Cluster) -> u64 {
    cluster.sh(&format!(
        "{KEEPFS} limits --at $a --file-size 16MiB; mkdir $a/whole; {KEEPFS} role $a/whole --atomic
         seq 950000 > $a/whole/large
         seq 2000000 | dd of=$a/longer bs=1M iflag=fullblock status=none"
    ));
    let observer = ObserverProcess::start(cluster, "observer", &[]);

    let writes = cluster.sh(&format!(
        "cd {}
         python3 -c 'import os; assert os.copy_file_range(0, 1, 1 << 30) == os.fstat(0).st_size' \
             < whole/large > at_once
         getfattr --only-values -n user.keepfs.version at_once
         for copy in new longer; do cp whole/large $copy; done
         for copy in at_once new longer; do seq 950000 | cmp - $a/$copy; done",
        quoted(&observer.mount)
    ));
    writes.trim().parse().unwrap()
}
