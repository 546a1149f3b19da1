//! Tests that ZooKeeper clients and mounts see one tree.

use crate::support::cluster::Cluster;
use crate::support::watcher::Watcher;
use crate::support::zookeeper::{Client, EventKind, Mode, Request, start_cluster};
use crate::support::{KEEPFS, can_mount};

/// Asserts that a script prints `expected` in `/zk` of every mount, the gateway's own included.
fn assert_everywhere(cluster: &Cluster, script: &str, expected: &str) {
    for mount in ["a", "b", "c"] {
        assert_eq!(cluster.sh(&format!("cd ${mount}/zk; {script}")), expected, "on {mount}");
    }
}

#[test]
fn an_acknowledged_change_replaces_what_the_mounts_have_cached() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(3);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/app", b"one", Mode::Persistent);
    assert_everywhere(&cluster, "cat app", "one");
    client.set("/app", b"two");
    assert_everywhere(&cluster, "cat app", "two");
    client.create("/app/child", b"", Mode::Persistent);
    assert_everywhere(&cluster, "LC_ALL=C ls -A app; cat app/.zk-data", ".zk-data\nchild\ntwo");
    client.set("/app", b"");
    assert_everywhere(&cluster, "ls -A app", "child");
    cluster.sh("printf three > $b/zk/app/.zk-data");
    assert_everywhere(&cluster, "LC_ALL=C ls -A app", ".zk-data\nchild");
    assert_everywhere(&cluster, "getfattr --only-values -n user.keepfs.version app", "3");

    // Only a copy can be moved, because the original has a client's ACLs.
    cluster.sh("cd $b/zk; cp -r app copy; rm -r app; mv copy moved");
    assert_eq!(client.sync().get("/moved"), b"three");
    assert_eq!(client.children("/moved"), ["child"]);
    assert_eq!(client.stat("/copy"), None);
}

#[test]
fn each_side_is_notified_of_the_other_sides_changes() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let mut client = Client::connect(cluster.zookeeper(0));
    let mut watcher = Watcher::new(&[&cluster.path(0, "zk")]);
    client.create("/f", b"one", Mode::Persistent);
    watcher.expect_events(&["CREATE f", "CLOSE_WRITE f"]);
    client.set("/f", b"two");
    watcher.expect_events(&["MODIFY f", "CLOSE_WRITE f"]);

    client.call(Request::get("/f").watched()).unwrap();
    cluster.sh("sed -i s/two/three/ $a/zk/f");
    assert_eq!(client.next_event().unwrap(), EventKind::DataChanged.at("/f"));
    assert_eq!(client.get("/f"), b"three");

    client.create("/f/child", b"", Mode::Persistent);
    watcher.expect_events(&["CREATE,ISDIR f"]);
    watcher.add(&cluster.path(0, "zk/f"));
    client.delete("/f/child");
    watcher.expect_events(&["DELETE child"]);
    client.delete("/f");
    watcher.expect_events(&["DELETE,ISDIR f"]);
}

#[test]
fn a_leaf_becomes_a_lock_whose_listings_show_the_clients_address() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/l", b"", Mode::Persistent);
    assert_eq!(
        cluster.sh(&format!("{KEEPFS} role $a/zk/l lock --slots 1; {KEEPFS} role $a/zk/l")),
        "lock"
    );
    // The kernel must have forgotten the file when the role is set. One try may be lucky.
    for number in 0..30 {
        client.create(&format!("/leaf{number}"), b"", Mode::Persistent);
    }
    cluster.sh(&format!("for f in $a/zk/leaf*; do {KEEPFS} role $f lock --slots 2; done"));
    let ticket = client.create("/l/lock-", b"", Mode::EphemeralSequential);
    assert_eq!(cluster.sh("flock -n $a/zk/l/me true || echo busy"), "busy");
    let address = client.socket().local_addr().unwrap().to_string();
    for listing in ["sessions", "locks"] {
        let text = cluster.sh(&format!("{KEEPFS} {listing} --at $a"));
        assert!(text.contains(&address), "{text}");
    }
    client.delete(&ticket);
    cluster.sh("flock $a/zk/l/me true");
}

#[test]
fn a_mount_cannot_change_the_list_of_servers() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let mut client = Client::connect(cluster.zookeeper(0));
    for change in ["echo x >", "echo x >>", "truncate -s 1", "fallocate -l 1"] {
        let script = format!("{change} $a/zk/zookeeper/config || echo refused");
        assert_eq!(cluster.sh(&script), "refused", "{change}");
    }
    assert_eq!(client.sync().get("/zookeeper/config"), b"");
}

#[test]
fn unlock_breaks_a_clients_lock_or_says_how_to() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/l", b"", Mode::Persistent);
    let ticket = client.create("/l/lock-", b"", Mode::EphemeralSequential);
    let error = cluster.sh(&format!("! {KEEPFS} unlock --break $a/zk/l 2>&1"));
    assert!(error.contains("remove the holder's znode"), "{error}");
    cluster.sh(&format!("{KEEPFS} role $a/zk/l lock; {KEEPFS} unlock --break $a/zk/l"));
    assert_eq!(client.sync().stat(&ticket), None);
}

/// Both mounts and the gateway must release each znode, through a log that the client keeps full.
#[test]
fn deleted_znodes_are_freed_while_deletions_continue() {
    const PER_MULTI: u64 = 500;
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(1);
    cluster.add_observer(None, Vec::new());
    let mut client = Client::connect(cluster.zookeeper(0));

    let pair = |_| [Request::create("/n", b"", Mode::Persistent), Request::delete("/n")];
    let multi = Request::Multi((0..PER_MULTI).flat_map(pair).collect());
    (0..6).for_each(|_| client.send(&multi));

    let keeps_up = (1..=600).any(|answered| {
        client.receive().unwrap().outcome.unwrap();
        client.send(&multi);
        client.flush().unwrap();

        let usage = rustix::fs::statvfs(cluster.path(0, "zk")).unwrap();
        usage.f_files - usage.f_ffree < answered * PER_MULTI / 2
    });
    assert!(keeps_up, "most deleted znodes still take room");
}
