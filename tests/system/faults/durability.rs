//! Tests that no acknowledged write is lost when all replicas are repeatedly killed under load,
//! or lose their power.

use crate::support::aging::{AGING, age};
use crate::support::cluster::{Cluster, quoted};
use crate::support::disk::{Disk, Filesystem, can_make_disks};
use crate::support::{self, KEEPFS, SetOnDrop, can_mount, free_address, shell};
use keepfs::disk::DataDirectory;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const LINE_BYTES: u64 = 20;

/// Returns the number of kill rounds: `KEEPFS_TEST_KILLS`, or 4 by default.
fn kill_rounds() -> u32 {
    std::env::var("KEEPFS_TEST_KILLS").ok().and_then(|text| text.parse().ok()).unwrap_or(4)
}

/// A writer's acknowledged and attempted writes, to its register file and to its log file.
struct Writer {
    name: String,
    mount: usize,
    acked_value: u64,
    attempted_value: u64,
    acked_lines: u64,
    attempted_lines: u64,
}

/// Overwrites the register with 1, 2, 3, ... and appends each value to the log, until the mount
/// fails or `stop` is set.
fn write(writer: &mut Writer, directory: &Path, stop: &AtomicBool) -> std::io::Result<()> {
    let open = || File::options().write(true).create(true).truncate(false).to_owned();
    let register = open().open(directory.join(&writer.name))?;
    let mut log = File::options()
        .append(true)
        .create(true)
        .open(directory.join(format!("{}.log", writer.name)))?;
    while !stop.load(Ordering::Relaxed) {
        writer.attempted_value = writer.attempted_value.max(writer.acked_value) + 1;
        register.write_all_at(format!("{:020}", writer.attempted_value).as_bytes(), 0)?;
        writer.acked_value = writer.attempted_value;
        writer.attempted_lines += 1;
        log.write_all(format!("{:019}\n", writer.acked_value).as_bytes())?;
        writer.acked_lines += 1;
    }
    Ok(())
}

/// Asserts that every mount has the writer's acknowledged writes.
///
/// The register must hold the last acknowledged value or a later attempt. The log must hold every
/// acknowledged line once and in order, and no more lines than were attempted.
fn check(writer: &mut Writer, cluster: &Cluster, round: u32) {
    for (index, replica) in cluster.replicas.iter().enumerate() {
        let name = &writer.name;
        let text = cluster.sh(&format!("cat ${}/{name}", replica.name));
        let value: u64 = text.parse().unwrap_or_else(|_| panic!("register {name}: {text:?}"));
        let bounds = (writer.acked_value, writer.attempted_value);
        assert!(
            (bounds.0..=bounds.1).contains(&value),
            "round {round}: {name} on mount {index} is {value}, acknowledged {}, tried {}",
            bounds.0,
            bounds.1
        );
        let text = cluster.sh(&format!("cat ${}/{name}.log", replica.name));
        let lines: Vec<u64> =
            text.lines().map(|line| line.parse().expect("a whole line")).collect();
        assert!(
            lines.is_sorted_by(|one, next| one < next),
            "round {round}: {name}.log is out of order or has duplicates"
        );
        let count = lines.len() as u64;
        assert!(
            count >= writer.acked_lines && count <= writer.attempted_lines,
            "round {round}: {name}.log has {count} lines, acknowledged {}, tried {}",
            writer.acked_lines,
            writer.attempted_lines
        );
    }
    // The current contents are committed, so later rounds must preserve them.
    let text = cluster.sh(&format!("cat $a/{}", writer.name));
    writer.acked_value = text.parse().unwrap();
    writer.attempted_value = writer.acked_value;
    let text = cluster.sh(&format!("wc -l < $a/{}.log", writer.name));
    writer.acked_lines = text.trim().parse().unwrap();
    writer.attempted_lines = writer.acked_lines;
}

#[test]
fn killing_all_replicas_loses_no_acknowledged_write() {
    if !can_mount() {
        return;
    }
    kill_all_under_load(&mut Cluster::start(3), &[], kill_rounds(), false);
}

/// F1, B1.
#[test]
fn power_cuts_on_ext4_lose_nothing_and_leave_any_two_a_quorum() {
    cut_power(Filesystem::Ext4);
}

/// F1, B1.
#[test]
fn power_cuts_on_xfs_lose_nothing_and_leave_any_two_a_quorum() {
    cut_power(Filesystem::Xfs);
}

fn cut_power(filesystem: Filesystem) {
    if !can_mount() || !can_make_disks() {
        return;
    }
    let addresses = (0..3).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, &[]);
    let disks = cluster.add_disks(filesystem);
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();

    cluster.sh("mkdir $a/backup/node/db; seq 100000 > $a/backup/node/db/backup");
    crash(&cluster, &disks);
    recover(&mut cluster, &disks, 0);
    cluster.sh("seq 100000 | cmp - $b/backup/node/db/backup");

    kill_all_under_load(&mut cluster, &disks, kill_rounds() / 4, false);
}

/// A replica renews its fingerprint once a minute, and does not vote if it finds it invalid.
#[test]
fn a_renewed_fingerprint_survives_a_power_cut() {
    if !can_make_disks() {
        return;
    }

    for filesystem in [Filesystem::Ext4, Filesystem::Xfs] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path().join("disk"), filesystem);
        let data = disk.mount.join("data");
        let directory = DataDirectory::open(&data).unwrap();
        File::create(data.join("identity")).unwrap();
        directory.settle().unwrap();

        // Any later sync, such as the log's, commits the rename too.
        directory.settle().unwrap();
        File::open(&data).unwrap().sync_all().unwrap();
        disk.fail();
        drop(directory);
        disk.repair();

        assert!(!DataDirectory::open(&data).unwrap().is_displaced().unwrap());
    }
}

/// H5. A replica that was killed may not have synced the segment that ends at its Raft snapshot.
#[test]
fn a_resumed_history_survives_a_power_cut() {
    if !can_mount() || !can_make_disks() {
        return;
    }
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), vec![(free_address(), None)], &[]);
    let disks = cluster.add_disks(Filesystem::Ext4);
    let start = |cluster: &mut Cluster| {
        cluster.run(&[0]);
        cluster.wait_ready();
    };
    let number = |cluster: &Cluster, field: &str| {
        cluster.replicas[0].status().and_then(|status| status[field].as_u64()).unwrap_or(0)
    };

    start(&mut cluster);
    support::eventually("feature level 4", Duration::from_secs(60), || {
        number(&cluster, "level") >= 4
    });
    cluster.sh("echo old > $a/f; echo new > $a/f");
    support::eventually("a Raft snapshot", Duration::from_secs(180), || {
        cluster.sh("for _ in {1..8}; do dd if=/dev/zero of=$a/big bs=1M count=1 status=none; done");
        number(&cluster, "snapshot") > 50
    });
    let snapshot = number(&cluster, "snapshot");
    cluster.replicas[0].kill();

    let history = quoted(&cluster.replicas[0].data.join("history"));
    shell::sh(&format!(
        "cd {history}
         newest=$(ls | grep -E '^[0-9-]+$' | awk -F- '$1 + 0 < {snapshot}' | tail -n 1)
         cp $newest copy; mv copy $newest"
    ));
    start(&mut cluster);
    cluster.sh(&format!("{KEEPFS} history $a/f"));

    crash(&cluster, &disks);
    cluster.replicas[0].kill();
    disks[0].repair();
    start(&mut cluster);
    assert_eq!(cluster.sh(&format!("{KEEPFS} undo $a/f > /dev/null; cat $a/f")).trim(), "old");
}

/// Overwrites a large file until the mount fails or `stop` is set, so that kills also hit long
/// writes, log rotation and Raft snapshots.
fn write_large(directory: &Path, stop: &AtomicBool) -> std::io::Result<()> {
    let file = File::create(directory.join("large"))?;
    let data: Vec<u8> = (0..1 << 20).map(|at| (at % 251 + 1) as u8).collect();
    while !stop.load(Ordering::Relaxed) {
        file.write_all_at(&data, 0)?;
    }
    Ok(())
}

/// Kills all replicas. Their `disks` lose what was not synced, which a kill alone would keep.
fn crash(cluster: &Cluster, disks: &[Disk]) {
    if !disks.is_empty() {
        cluster.replicas.iter().for_each(|replica| replica.signal(libc::SIGSTOP));
        disks.iter().for_each(Disk::fail);
    }
    cluster.replicas.iter().for_each(|replica| replica.signal(libc::SIGKILL));
}

/// Starts the replicas after a crash. After a power cut, `last` waits until the others have a
/// quorum without it.
fn recover(cluster: &mut Cluster, disks: &[Disk], last: usize) {
    cluster.replicas.iter_mut().for_each(|replica| replica.kill());
    disks.iter().for_each(Disk::repair);

    cluster.run(&[(last + 1) % 3, (last + 2) % 3]);
    if !disks.is_empty() {
        cluster.wait_ready();
    }
    cluster.run(&[last]);
    cluster.wait_ready();
}

fn kill_all_under_load(cluster: &mut Cluster, disks: &[Disk], kills: u32, with_large_writes: bool) {
    let new = |number: usize| Writer {
        name: format!("w{number}"),
        mount: number % 3,
        acked_value: 0,
        attempted_value: 0,
        acked_lines: 0,
        attempted_lines: 0,
    };
    let mut writers: Vec<Writer> = (0..6).map(new).collect();
    for round in 0..kills {
        let stop = AtomicBool::new(false);
        let log = |writer_state: &Writer| {
            (cluster.path(0, &format!("{}.log", writer_state.name)), writer_state.acked_lines)
        };
        let logs: Vec<_> = writers.iter().map(log).collect();
        std::thread::scope(|scope| {
            let running = SetOnDrop(&stop);
            for writer in &mut writers {
                let (directory, stop) = (cluster.replicas[writer.mount].mount.clone(), &stop);
                scope.spawn(move || write(writer, &directory, stop));
            }
            if with_large_writes {
                let (directory, stop) = (cluster.replicas[0].mount.clone(), &stop);
                scope.spawn(move || write_large(&directory, stop));
            }
            // A panic here would leave the writers running; `check` notices one that never wrote.
            let deadline = Instant::now() + Duration::from_secs(30);
            for (log, before) in logs {
                let lines = || fs::metadata(&log).map_or(0, |file| file.len() / LINE_BYTES);
                while lines() < before + 3 && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
            // Allow hundreds of writes, and vary the kill time between rounds.
            std::thread::sleep(Duration::from_millis(300 + u64::from(round) * 37 % 400));
            crash(cluster, disks);
            drop(running);
        });

        recover(cluster, disks, round as usize % 3);
        writers.iter_mut().for_each(|writer| check(writer, cluster, round));
    }
    assert!(
        writers.iter().all(|writer| writer.acked_value > u64::from(kills)),
        "a writer made too little progress"
    );
}

#[test]
fn an_aged_cluster_survives_kills_of_all_and_its_last_replica_can_be_recovered() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_with(3, AGING);
    let aged = age(&mut cluster);
    // A small write pads its block with zeros, which would hide what follows it in the log file.
    let (mut file, content) = (File::create(cluster.path(0, "last")).unwrap(), [7; 100_000]);
    file.write_all(&content).unwrap();
    cluster.replicas.iter().for_each(|replica| replica.signal(libc::SIGKILL));
    drop(file);
    cluster.replicas.iter_mut().for_each(|replica| replica.kill());
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    assert!(fs::read(cluster.path(0, "last")).unwrap() == content);
    kill_all_under_load(&mut cluster, &[], kill_rounds().div_ceil(4), true);
    aged.check(&cluster);

    cluster.replicas.iter_mut().for_each(|replica| replica.kill());
    cluster.replicas.drain(..2);
    let data = quoted(&cluster.replicas[0].data);
    let inspected = shell::sh(&format!("{KEEPFS} debug inspect --json {data}"));
    let inspected: serde_json::Value = serde_json::from_str(&inspected).unwrap();
    assert!(inspected["log"]["Ok"]["first"].as_u64() > Some(1), "{inspected}");
    shell::sh(&format!("{KEEPFS} recover --force --yes-lose-acknowledged-changes {data}"));
    cluster.run(&[0]);
    cluster.wait_ready();
    aged.check(&cluster);
}

/// A tmpfs that is unmounted on drop.
struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        support::detach(&self.0);
    }
}

#[test]
fn an_aged_replica_on_a_full_disk_needs_only_space() {
    if !can_mount() || !support::is_root() {
        return;
    }
    let mut cluster = Cluster::start_with(1, AGING);
    assert_eq!(cluster.replicas[0].stop(), Some(0));
    let disk = SmallDisk(cluster.replicas[0].data.clone());
    let data = quoted(&disk.0);
    // The daemon's output goes to a file outside the small disk.
    shell::sh(&format!(
        "cp -a {data} {data}.old; mount -t tmpfs -o size=200m,mode=700 none {data}
         cp -a {data}.old/. {data}/; ln -sf {data}.old/keepfs.log {data}/keepfs.log"
    ));
    cluster.run(&[0]);
    cluster.wait_ready();
    let aged = age(&mut cluster);
    let fill = || shell::sh(&format!("cat /dev/zero >> {data}/fill 2>/dev/null || true"));
    let assert_asks_for_space = |cluster: &mut Cluster| {
        let (code, log) = cluster.replicas[0].wait_for_exit();
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains("No space left on device") && !log.contains("damaged"), "{log}");
        fs::write(cluster.replicas[0].log(), "").unwrap();
    };

    // A purge may still free some space, so the disk is filled before each write.
    let content = |number: u8| vec![number; 300_000];
    let write = |number: &u8| {
        fill();
        fs::write(cluster.path(0, &format!("f{number}")), content(*number)).is_ok()
    };
    let acknowledged: Vec<u8> = (0..100).take_while(write).collect();
    assert_asks_for_space(&mut cluster);
    // Opening the log frees the zeros at its end, which might be just enough for a start.
    let inspected = shell::sh(&format!("{KEEPFS} debug inspect --json {data}"));
    assert!(!inspected.contains("damaged"), "{inspected}");
    fill();
    cluster.run(&[0]);
    assert_asks_for_space(&mut cluster);

    fs::remove_file(disk.0.join("fill")).unwrap();
    cluster.run(&[0]);
    cluster.wait_ready();
    aged.check(&cluster);
    for number in acknowledged {
        assert!(fs::read(cluster.path(0, &format!("f{number}"))).unwrap() == content(number));
    }
}
