//! The fault run: clients use three replicas and two observers while seeded faults hit them, and
//! checkers compare the recorded history with the promises of docs/reference/semantics.md.
//!
//! `faults` plans the faults and `testbed` injects them. `workloads` are the client processes,
//! which append to the `history`. `run` coordinates them. See docs/internals/testing.md.
//!
//! Each daemon runs in a network namespace and with the default settings. All but one replica have
//! a persistent mount, all hosts have `offline=fail`, and three have `lost_lock = "stop"`. Each
//! replica has an ext4 filesystem on a loop device. Clients on all five mounts and ZooKeeper
//! listeners record a history while faults hit the daemons, about one every five seconds. A long
//! run takes about three minutes, and several runs can share a machine.
//!
//! Variables, with their defaults:
//!
//! - `KEEPFS_SEED=7`: the sequence of faults (1; `--long`: from the commit's id). Timing is not
//!   reproduced.
//! - `KEEPFS_TEST_FAULT_SECONDS=7200`: how long faults are injected (40; `--long`: 160)
//! - `KEEPFS_TEST_FAULTS=1000`: how many faults are injected, in place of a time
//! - `KEEPFS_TEST_FAULT_KINDS=pause,isolate`: the kinds of fault (all)
//! - `KEEPFS_TEST_PAUSE_FACTOR=3`: a factor for the pauses of the clients on the mounts, so that
//!   more runs fit on a machine (1)
//! - `KEEPFS_TEST_PROGRAM=PATH`: the `keepfs` binary to test (the one that cargo built for the
//!   tests)
//! - `KEEPFS_TEST_KEEP=1`: keeps the history and the logs of a run that passes
//! - `KEEPFS_TEST_HISTORY=DIR`: checks a kept history again, and starts no cluster
//!
//! A run prints its counts of faults and operations, its recovery times and each daemon's memory.
//! To see whether memory grows, choose kinds that restart no daemon. A failure prints the seed and
//! the violations, and keeps `history.jsonl` and all logs in `target/tmp/faults-SEED-PID/`.
//!
//! # Faults
//!
//! A fault lasts from 50 ms to 15 s, and about one in eight outlasts `session_timeout`. Some
//! overlap in pairs, and a third are aimed at the leader. The next one comes after every host has
//! written again.
//!
//! - `kill`, `terminate`, `pause`: SIGKILL, SIGTERM or SIGSTOP for one daemon
//! - `restart`: SIGTERM for a daemon with a persistent mount, and a start as soon as it has exited
//! - `kill-replicas`, `kill-all`: SIGKILL for all replicas, or for all daemons, at once
//! - `isolate`, `drop-inbound`, `drop-outbound`: one host loses its packets, in both directions or
//!   in one
//! - `cut-link`, `cut-from-replicas`, `split-replicas`: one host loses one replica, or all
//!   replicas; all replicas lose each other
//! - `cut-all`: all hosts lose each other
//! - `slow-link`, `lose-packets`: one host sends at 2 Mbit/s, or loses a tenth of what it is sent
//! - `transfer`: the leader hands over
//! - `hang-disk`, `hang-all-disks`: the filesystem of one replica, or of all, is frozen
//! - `slow-disk`, `slow-all-disks`: it is frozen again and again, for 20 to 500 ms
//! - `fail-disk`, `fail-all-disks`: it returns EIO and loses what was not synced; it is then
//!   mounted again, and the replica restarted
//!
//! Reads that hang, clock jumps, packet delay and membership changes are not part of this run.
//!
//! # Checks
//!
//! Each workload has its check:
//!
//! - registers, written in place, with `O_TRUNC` and by `rename`: Reads return written values, and
//!   miss no write that has returned. Reads after `fsync` are linearizable.
//! - a write on one host, then a read of an open file on another: No mount misses three writes
//!   between two faults while it keeps up (C1).
//! - appends: Each acknowledged append is there once and in order.
//! - counters under `flock`, `fcntl` and tickets with a fence: Holders do not overlap, tokens grow,
//!   no increment is lost, and the fence refuses other hosts.
//! - a lock that each host keeps and writes under: While one disk is the only fault, the other
//!   hosts keep their locks and their writes succeed, on replicas within 5 s (E7). While all disks
//!   hang or are slow, no lock is lost (E9).
//! - appends, counters and kept locks: No call fails and no lock is lost because of a `restart`.
//! - a queue whose workers exit with claims: No job is lost, finished twice or claimed twice at
//!   once, and claims return.
//! - `once`: No period has two runs.
//! - `elect`, with a command that ignores SIGTERM; plain `flock`: No command runs after its
//!   successor has started.
//! - backup streams: Each acknowledged stream reads back on another host, and each complete
//!   snapshot is a whole stream.
//! - pipelined reads and writes of a znode, by kazoo on every host: Writes, and reads after `sync`,
//!   are linearizable. No write is lost or applied twice. Each session's requests keep their order,
//!   and no session expires before its timeout.
//! - a znode under kazoo's lock, with a holder that pauses for about its session timeout: Nobody
//!   else writes between a holder's read and its write.
//! - all: Each workload succeeds during the faults and after them. No daemon exits by itself,
//!   except an observer without a cache that starts before any replica listens. Recovery and the
//!   clients' last operations take less than two minutes.
//!
//! A failed operation has an unknown outcome: it may take effect, even later. The checks of open
//! files, E7, E9 and jobs depend on time, so they skip the moments in which the machine stalled. No
//! check asserts `op_timeout`.
//!
//! # A longer run
//!
//! Set `KEEPFS_TEST_PROGRAM` to a release build, `KEEPFS_TEST_FAULTS=1000` and `TEST_SECONDS=7200`,
//! and run `tests/run --test clusters promises_hold`.

mod checkers;
mod history;
mod injection;
mod options;
mod run;
mod summary;
mod testbed;
mod workloads;

use crate::support::disk::can_make_disks;
use crate::support::needs::announce;
use crate::support::zookeeper::has_kazoo;
use crate::support::{can_make_namespaces, can_mount, has_programs};
use history::History;
use options::Options;
use std::fs;
use std::path::Path;

/// How many violations a failure prints. The file `violations` has all of them.
const PRINTED_VIOLATIONS: usize = 20;

/// Client processes are this test too, started again with their role in the environment.
#[test]
fn promises_hold_under_faults() {
    if let Some(assignment) = workloads::Assignment::from_environment() {
        return workloads::perform(assignment);
    }
    let options = Options::from_environment();
    if let Some(directory) = &options.recheck {
        return check(directory, "");
    }
    if !can_mount()
        || !can_make_namespaces()
        || !has_programs(&["nft", "tc", "setfattr"])
        || !has_kazoo()
        || !can_make_disks()
    {
        return;
    }
    let name = format!("faults-{}-{}", options.seed, jiff::Timestamp::now().as_millisecond());
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&directory).unwrap();
    announce(&format!("the history and the logs go to {}", directory.display()));
    crate::support::seeds::run(options.seed, |seed| {
        run::run(&options, &directory);
        check(&directory, &format!("seed {seed}: "));
    });
    if !options.keep {
        fs::remove_dir_all(&directory).unwrap();
    }
}

/// Prints the summary of the history in `directory`, and fails if it breaks a promise.
fn check(directory: &Path, label: &str) {
    let history = History::load(directory);
    let violations: Vec<String> = checkers::check(&history).iter().map(|v| v.to_string()).collect();
    let verdict =
        format!("{label}{} faults, {} violations", history.faults.len(), violations.len());
    announce(&format!("{}{verdict}", summary::text(&history)));
    if !violations.is_empty() {
        fs::write(directory.join("violations"), violations.join("\n") + "\n").unwrap();
        let first = violations[..violations.len().min(PRINTED_VIOLATIONS)].join("\n");
        panic!("{verdict}; the history and the logs are in {}\n{first}", directory.display());
    }
}
