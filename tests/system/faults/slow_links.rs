//! Tests of replicas in network namespaces with slow links.

use crate::support::cluster::{Cluster, Settings, quoted};
use crate::support::network::Network;
use crate::support::{KEEPFS, can_make_namespaces, can_mount, eventually, guest};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The link rate in kbit/s. The leader needs 17 s to send the write to both followers, which
/// exceeds the election and session timeouts.
const KILOBITS: u32 = 1000;
const SETTINGS: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "90s"),
    ("KEEPFS_SESSION_TIMEOUT", "16s"),
    ("KEEPFS_ELECTION_TIMEOUT", "4s"),
];

#[test]
fn a_large_write_on_a_follower_costs_no_election_and_no_session() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), network.addresses(), SETTINGS);
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    let terms_and_sessions = || {
        let status = cluster.replicas.iter().map(|replica| replica.status().unwrap());
        status.map(|it| [it["term"].clone(), it["session"].clone()]).collect::<Vec<_>>()
    };
    let (before, leader) = (terms_and_sessions(), cluster.leader(0));
    let follower = (leader + 1) % 3;
    (0..3).for_each(|host| network.limit_rate(host, KILOBITS));

    let data: Vec<u8> = (0..1_000_000).map(|at| (at % 251) as u8).collect();
    fs::write(cluster.path(follower, "large"), &data).unwrap();

    assert!(fs::read(cluster.path(follower, "large")).unwrap() == data);
    assert_eq!(terms_and_sessions(), before);
}

/// The kernel counts locally dropped packets as sent. A pacer that relied on those counters would
/// consider the connection full, and the writes would exceed `op_timeout`.
#[test]
fn packets_that_the_sender_drops_do_not_throttle_its_connections() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), network.addresses(), SETTINGS);
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    let leader = cluster.leader(0);
    let write = || fs::write(cluster.path(leader, "large"), vec![7; 1_000_000]).unwrap();
    write();
    std::thread::scope(|scope| {
        network.drop_at_sender(leader);
        scope.spawn(write);
        std::thread::sleep(Duration::from_secs(2));
        network.limit_rate(leader, 100_000);
    });
    write();
}

const WAIT: Duration = Duration::from_secs(120);

/// Returns a cluster with the default settings, in which `a` leads.
fn cluster_on(network: &Network) -> Cluster {
    let cluster = Cluster::at(network.addresses()[..3].to_vec());
    cluster.transfer_leadership(0);
    cluster
}

/// A short `op_timeout`, and no session that ends while a test's host is overloaded.
const IMPATIENT: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "4s"),
    ("KEEPFS_SESSION_TIMEOUT", "16s"),
    ("KEEPFS_ELECTION_TIMEOUT", "2s"),
];

/// Returns three replicas, of which `a` leads, and the observer `d`.
fn impatient_cluster(network: &Network) -> Cluster {
    let mut addresses = network.addresses();
    let (_, namespace) = addresses.remove(3);
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, IMPATIENT);

    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    cluster.transfer_leadership(0);
    cluster.add_observer(namespace, Vec::new());
    cluster
}

/// E1: the large writes need 10 s, and the small ones wait behind them.
#[test]
fn no_write_fails_behind_large_ones_unless_the_quorum_is_lost() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(4);
    let mut cluster = impatient_cluster(&network);
    let client = format!(
        "ip netns exec {} {KEEPFS} file put --cluster {} --state {}/client",
        network.addresses()[3].1.as_ref().unwrap(),
        guest::token(&cluster, 0),
        quoted(cluster.dir.path()),
    );
    cluster.sh(&format!("cd $a; touch $(seq 12) b d; echo | {client} /client"));
    network.limit_rate(0, 20_000);

    let large = "for n in $(seq 12); do
                     dd if=/dev/zero of=$a/$n bs=1M count=1 conv=notrunc status=none &
                 done";
    let script = format!(
        "{large}
         sleep 1
         echo small >> $b/b & echo small >> $d/d & echo small | {client} /client &
         wait; cat $a/b $a/d $a/client; cat $a/[0-9]* | wc -c"
    );
    let ran = cluster.try_sh(&script, WAIT);
    assert_eq!((ran.out.trim_end(), &*ran.err), ("small\nsmall\nsmall\n12582912", ""));

    cluster.replicas[1..3].iter_mut().for_each(|replica| replica.kill());
    let ran = cluster.try_sh(&format!("{large}; wait"), Duration::from_secs(60));
    assert!(ran.code.is_some() && ran.err.lines().count() >= 12, "{}", ran.err);
}

/// E1: the write needs 7 s, in which nothing commits and nothing arrives.
#[test]
fn a_write_does_not_time_out_while_its_host_sends_it() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(4);
    let cluster = impatient_cluster(&network);
    cluster.sh("touch $a/a $a/d");

    for (host, name, kilobits) in [(3, "d", 1200), (0, "a", 2400)] {
        network.limit_rate(host, kilobits);
        let write = format!("dd if=/dev/zero of=${name}/{name} bs=1M count=1 conv=notrunc");
        let ran = cluster.try_sh(&write, WAIT);
        assert_eq!(ran.code, Some(0), "{}", ran.err);
        assert!(!fs::read_to_string(cluster.replicas[host].log()).unwrap().contains("is offline"));
    }
}

/// C7, O6: `c` needs 25 s for the copy.
#[test]
fn a_replica_that_is_behind_says_so_and_reads_nothing_old() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(3);
    let cluster = cluster_on(&network);
    cluster.sh("echo old > $a/setting; touch $a/log");
    network.limit_incoming_rate(2, 2000);

    let script = format!(
        "exec 3<> $c/log; echo >&3
         for n in $(seq 10); do dd if=/dev/zero of=$a/$n bs=600K count=1 status=none; done
         echo new > $a/setting
         for n in 1 2; do echo $n >&3 || true; done &
         cat $c/setting &
         for host in $a $b $c; do
             until {KEEPFS} status --check $host | grep -q 'replica c is behind'; do sleep 0.2; done
         done
         wait"
    );
    let ran = cluster.try_sh(&script, WAIT);

    assert_eq!(ran.out.trim_end(), "new", "{}", ran.err);
    assert_eq!(ran.err, "", "its own writes wait for the download");
    let check = format!("{KEEPFS} status --check $a | grep '1 may fail'");
    eventually("the warning ends", WAIT, || cluster.try_sh(&check, WAIT).code == Some(0));
}

/// E12: the file needs 14 s.
#[test]
fn an_atomic_file_that_takes_longer_than_op_timeout_is_saved() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let network = Network::new(3);
    let cluster = cluster_on(&network);
    cluster.sh("mkdir $a/d; setfattr -n user.keepfs.atomic -v 1 $a/d");
    network.limit_rate(0, 1200);

    let ran = cluster.try_sh("dd if=/dev/zero of=$a/d/f bs=1M count=1 && wc -c < $b/d/f", WAIT);
    assert_eq!(ran.out.trim_end(), "1048576", "{}", ran.err);
}
