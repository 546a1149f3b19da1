//! Tests of replica address changes, and of host names that resolve to several addresses.

use crate::support::cluster::{Cluster, quoted};
use crate::support::{KEEPFS, can_mount, eventually, free_address, guest, shell};
use crate::system::hosts::run_in_namespace;
use std::fs;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(90);

/// Stops all replicas, and restarts them at `addresses` with a matching `--bootstrap` list.
fn move_all(cluster: &mut Cluster, addresses: &[String]) {
    let names = cluster.replicas.iter().map(|replica| replica.name);
    let list = Vec::from_iter(names.zip(addresses).map(|(name, at)| format!("{name}={at}")));
    let program = cluster.dir.path().join("with-list");
    shell::sh(&format!(
        "printf '%s\\n' '#!/bin/sh' 'exec {KEEPFS} \"$@\" --bootstrap {}' > {1}; chmod +x {1}",
        list.join(","),
        quoted(&program)
    ));
    for (replica, address) in cluster.replicas.iter_mut().zip(addresses) {
        replica.stop();
        (replica.address, replica.program) = (address.clone(), program.clone());
    }
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    for replica in &cluster.replicas {
        eventually("the new addresses are recorded", SOON, || {
            let status = replica.status().unwrap_or_default();
            (0..3).all(|index| status["members"][index]["address"] == addresses[index].as_str())
        });
    }
}

#[test]
fn a_stopped_cluster_restarts_at_new_and_swapped_addresses() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let state = quoted(&cluster.dir.path().join("state"));
    let cat =
        |target: &str| shell::sh(&format!("{KEEPFS} cat --cluster {target} --state {state} /f"));
    cluster.sh("echo kept > $a/f");
    assert_eq!(cat(&guest::token(&cluster, 0)), "kept");

    // The first two swap their addresses.
    let [a, b] = [0, 1].map(|index| cluster.replicas[index].address.clone());
    move_all(&mut cluster, &[b, a, free_address()]);
    let addresses = [free_address(), free_address(), free_address()];
    move_all(&mut cluster, &addresses);
    assert_eq!(cat(&addresses[1]), "kept", "the observer's certificate is no longer valid");
    assert_eq!(cluster.sh("echo more >> $b/f; cat $c/f"), "kept\nmore");

    // The new addresses are persisted, so the list is no longer needed.
    for replica in &mut cluster.replicas {
        replica.stop();
        replica.program = KEEPFS.into();
    }
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    assert_eq!(fs::read_to_string(cluster.path(0, "f")).unwrap(), "kept\nmore\n");
}

/// The name resolves to the joining replica, a replica of another cluster, and the actual member.
#[test]
fn a_join_tries_every_address_of_a_name() {
    let script = r#"port=${address#*:}
        printf '127.0.0.%s all.test\n' 1 2 3 > hosts; mount --bind hosts /etc/hosts
        echo 'multi on' > host.conf; export RESOLV_HOST_CONF=$PWD/host.conf
        set -- $(getent ahosts all.test | grep STREAM | cut -d ' ' -f 1)
        $keepfs up foreign --name foreign --data foreign.data --listen $2:$port >&2 &
        address=$3:$port; up env; wait_until test -e foreign/.keepfs
        $keepfs serve --name two --data two --listen $1:$port --key data/key \
            --join all.test:$port >&2 &
        wait_until grep -qw two k/.keepfs/status; grep -cw two foreign/.keepfs/status || true
    "#;
    let Some(output) = run_in_namespace(script) else { return };
    assert_eq!(output, "0\n");
}

#[test]
fn the_check_notices_a_name_that_resolves_to_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let port = crate::support::free_port();
    let check = |own: &str, other: &str| {
        let ran = shell::try_sh(
            &format!(
                "cd {}; umask 077; {KEEPFS} key > key; {KEEPFS} serve --check --name a --data data \
                 --key key --listen {own}:{port} --bootstrap a={own}:{port},b={other}:1",
                quoted(dir.path())
            ),
            SOON,
        );
        (ran.code, ran.err.contains("resolves to the loopback address"))
    };
    assert_eq!(check("localhost", "192.0.2.1"), (Some(2), true));
    assert_eq!(check("localhost", "127.0.0.1"), (Some(0), true));
    assert_eq!(check("127.0.0.1", "127.0.0.1"), (Some(0), false));
}
