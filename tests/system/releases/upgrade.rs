//! U4: tests of rolling upgrades, while other hosts write and hold locks.

use super::{Release, assert_digests_agree};
use crate::support;
use crate::support::aging::{AGING, age};
use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::{KEEPFS, can_mount, eventually, has_programs};
use keepfs::tree::{LEVEL, Program};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

const NEXT: &str = env!("CARGO_BIN_EXE_keepfs-next");
const SOON: Duration = Duration::from_secs(60);

fn status(cluster: &Cluster, index: usize) -> Value {
    let mut status = None;
    eventually("the replica reports its status", SOON, || {
        status = cluster.replicas[index].status();
        status.is_some()
    });
    status.unwrap()
}

fn level(cluster: &Cluster, index: usize) -> u64 {
    status(cluster, index)["level"].as_u64().expect("a level")
}

/// Returns each member's version and supported feature level, as replica `index` reports them.
fn member_versions(cluster: &Cluster, index: usize) -> Vec<(String, u64)> {
    let status = status(cluster, index);
    let members = status["members"].as_array().expect("members").iter();
    let version_of = |member: &Value| {
        let version = member["version"].as_str().unwrap_or_default().to_owned();
        (version, member["level"].as_u64().unwrap_or_default())
    };
    members.map(version_of).collect()
}

fn this_build() -> (String, u64) {
    (Program::this().version, u64::from(LEVEL))
}

fn is_locked(cluster: &Cluster, mount: &str) -> bool {
    cluster.try_sh(&format!("flock -n ${mount}/lck true"), SOON).code == Some(1)
}

/// Stops a replica gracefully and restarts it with `program`, while a second host writes and the
/// third holds a lock.
fn restart(cluster: &mut Cluster, index: usize, program: &Path) {
    let [name, writer, holder] = [0, 1, 2].map(|at| cluster.replicas[(index + at) % 3].name);
    let lock = cluster.background(&format!("flock ${holder}/lck sleep 1000"));
    eventually("the lock is held", SOON, || is_locked(cluster, writer));
    let acked = cluster.dir.path().join("acked");
    let write = format!(
        "n=0; while sleep 0.02; do n=$((n + 1)); line={index}.$n
         echo $line >> ${writer}/log && echo $line >> {}; done",
        acked.display()
    );
    let writing = cluster.background(&write);
    let lines = || fs::read_to_string(&acked).unwrap_or_default().lines().count();
    let begun = lines();
    eventually("writes succeed before the restart", SOON, || lines() > begun + 5);

    assert_eq!(cluster.replicas[index].stop(), Some(0), "{name}");
    cluster.replicas[index].program = program.to_owned();
    let away = lines();
    eventually("writes succeed while the replica is down", SOON, || lines() > away + 5);
    cluster.run(&[index]);
    cluster.replicas[index].wait_ready();
    let back = lines();
    eventually("writes succeed after the restart", SOON, || lines() > back + 5);
    assert!(is_locked(cluster, name), "a live session lost its lock");
    let newer = format!(
        "cd ${name}; mkdir -p -m 1777 public; chown 7 public; echo older > public/f
         echo new > public/f; cat ${writer}/public/f; rm public/f"
    );
    assert_eq!(
        cluster.sh(&newer),
        "new",
        "an operation that newer levels optimize failed at this level"
    );
    drop((writing, lock));
}

/// Asserts that no update is lost and no read is stale, with a and then c as leader. All hosts
/// increment one counter under a lock, and then each in turn is the only writer of a file.
fn work_on_all_hosts(cluster: &Cluster) {
    let script = r#"echo 0 > $a/counter; workers=
        for host in $a $b $c; do
          for _ in $(seq 20); do
            exec 9< $host/counter; flock 9; read n <&9; echo $((n + 1)) > $host/counter
            exec 9<&-
          done & workers+=" $!"
        done
        for worker in $workers; do wait $worker; done
        for host in $a $b $c; do
          read n < $host/counter; test $n = 60
          exec 8> $host/alone; for n in $(seq 50); do echo $n >&8; done
          for reader in $a $b $c; do seq 50 | cmp - $reader/alone; done
        done"#;
    for leader in [0, 2] {
        cluster.transfer_leadership(leader);
        let ran = cluster.try_sh(script, SOON);
        assert_eq!(ran.code, Some(0), "led by replica {leader}: {ran:?}");
    }
}

/// Asserts that every mount has each acknowledged line exactly once.
fn assert_nothing_is_lost(cluster: &Cluster) {
    let acked = fs::read_to_string(cluster.dir.path().join("acked")).unwrap();
    for name in ["a", "b", "c"] {
        let log = cluster.sh(&format!("cat ${name}/log"));
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        log.lines().for_each(|line| *counts.entry(line).or_default() += 1);
        let wrong: Vec<_> = acked.lines().filter(|line| counts.get(line) != Some(&1)).collect();
        assert!(wrong.is_empty(), "{name}: lost or duplicated lines: {wrong:?}");
    }
}

#[test]
fn a_rolling_upgrade_from_0_1_9_works() {
    if can_mount() && has_programs(&["flock", "jq"]) && Release::V0_1_9.is_built() {
        let mut cluster = Release::V0_1_9.start(LONG_TIMEOUTS);
        cluster.sh("touch $a/lck $a/log");

        upgrade(&mut cluster);
    }
}

#[test]
fn a_rolling_upgrade_from_0_1_9_works_on_an_aged_cluster() {
    if can_mount() && has_programs(&["flock", "jq"]) && Release::V0_1_9.is_built() {
        let mut cluster = Release::V0_1_9.start(AGING);
        cluster.sh("touch $a/lck $a/log");
        let aged = age(&mut cluster);

        upgrade(&mut cluster);
        aged.check(&cluster);
    }
}

/// Upgrades each replica to this build. Asserts that every mix of versions serves writers on all
/// hosts, with an old and with a new leader.
fn upgrade(cluster: &mut Cluster) {
    let before = level(cluster, 0);
    cluster.sh("mkdir $a/backup/node/db; seq 500000 > $a/backup/node/db/backup");
    for index in 0..3 {
        restart(cluster, index, Path::new(KEEPFS));
        assert!(level(cluster, index) >= before, "the feature level decreased");
        if index < 2 {
            work_on_all_hosts(cluster);
            assert_digests_agree(cluster);
        }
    }
    assert_nothing_is_lost(cluster);
    let this_build = vec![this_build(); 3];
    eventually("all members report this build and its level", SOON, || {
        member_versions(cluster, 0) == this_build
            && (0..3).all(|index| level(cluster, index) == u64::from(LEVEL))
    });
    // The old release's snapshot is still readable, and the next one deduplicates against it.
    cluster.sh("cd $c/backup/node/db; seq 500000 | cmp - snapshots/*Z-full-*/stream
         seq 500000 | cmp - backup; grep -q '\"complete\"' snapshots/latest/manifest
         seq 500000 > $a/backup/node/db/backup; set -- snapshots/*; test $# = 2
         test $(jq .packs.bytes snapshots/latest/manifest) -lt 10000");
}

/// U1, U3: the feature level rises when the last host is upgraded, and a downgrade is then
/// rejected.
#[test]
fn the_level_rises_with_the_last_host() {
    if !can_mount() || !has_programs(&["flock"]) {
        return;
    }
    let mut cluster = Cluster::start_with(3, LONG_TIMEOUTS);
    cluster.sh("touch $a/lck $a/log");
    let before = level(&cluster, 0);
    let own = this_build();
    let next = (format!("{}-next", own.0), own.1 + 1);
    assert_eq!(before, own.1);
    for index in 0..2 {
        restart(&mut cluster, index, Path::new(NEXT));
        let mut mixed = vec![next.clone(); index + 1];
        mixed.resize(3, own.clone());
        for asked in 0..3 {
            eventually("versions are mixed", SOON, || member_versions(&cluster, asked) == mixed);
        }
        // The leader has applied the new version, so a raise would precede this write in the log.
        cluster.sh("touch $a/barrier; sync $a $b $c");
        assert!((0..3).all(|asked| level(&cluster, asked) == before));
    }
    let text = cluster.sh("cat $a/.keepfs/status");
    assert!(text.contains(&format!("{before} ({} when c can)", before + 1)), "{text}");

    restart(&mut cluster, 2, Path::new(NEXT));
    eventually("the level rises", SOON, || {
        (0..3).all(|asked| level(&cluster, asked) == before + 1)
    });
    assert_nothing_is_lost(&cluster);

    assert_eq!(cluster.replicas[1].stop(), Some(0));
    cluster.replicas[1].program = KEEPFS.into();
    cluster.run(&[1]);
    let (code, log) = cluster.replicas[1].wait_for_exit();
    assert_eq!(code, Some(3), "{log}");
    let expected = format!("written by a newer keepfs (level {}; this", before + 1);
    assert!(log.contains(&expected), "{log}");
    cluster.replicas[1].program = NEXT.into();
    support::detach(&cluster.replicas[1].mount);
    cluster.run(&[1]);
    cluster.replicas[1].wait_ready();
    assert_eq!(cluster.sh("echo on > $b/f; cat $c/f"), "on");
}
