//! Tests of `keepfs init` when it is mistyped, repeated or run on the wrong host.

use super::fixture::{Site, join_line};

const NOTHING_WRITTEN: &str = "[ -z \"$(find /etc -maxdepth 1 -name 'keepfs*')\" ]";

#[test]
fn it_overwrites_nothing_and_never_creates_a_second_cluster() {
    let Some(Site { hosts: [host], .. }) = &Site::new() else { return };
    host.fails("setpriv --reuid nobody keepfs init", "needs root");
    for (flags, message) in [
        ("--mount /etc", "would hide its files"),
        ("--data /etc", "data directory /etc"),
        ("--data /keep/data", "/keep/data"),
        ("--name 'a b'", "name"),
        ("--listen 0.0.0.0", "--advertise"),
        ("--listen 10.77.0.9", "10.77.0.9:7411"),
        ("--join ''", "token"),
    ] {
        host.fails(&format!("keepfs init {flags}"), message);
    }
    host.sh(NOTHING_WRITTEN);

    host.sh(
        "rmdir /run/systemd/system; keepfs key > /etc/keepfs.key; sha256sum /etc/keepfs.key > sums",
    );
    assert!(host.sh("keepfs init").contains("Start `keepfs serve`"));
    host.sh("sha256sum /etc/keepfs.toml >> sums; setsid -f keepfs serve &> /var/log/keepfs
        until keepfs status; do sleep 0.1; done");
    assert!(join_line(&host.sh("keepfs init --name web1")).is_some());
    assert!(join_line(&host.sh("keepfs init --replicas 1")).is_none());
    host.fails("keepfs init --name other", "has another `name`");
    host.sh("sha256sum --check sums");

    host.stop_daemon();
    host.fails("mv /etc/keepfs.toml .; keepfs init", "holds a replica's data");
    host.fails("mv keepfs.toml /etc; mv /var/lib/keepfs lost; keepfs init", "holds no replica");
    host.fails("keepfs serve", "is empty");
}

#[test]
fn a_failed_join_names_its_cause_and_can_be_repeated() {
    let Some(Site { hosts: [web1, web2], .. }) = &Site::new() else { return };
    let join = join_line(&web1.sh("keepfs init --replicas 2")).unwrap();

    web2.sh("keepfs init");
    web2.fails(&join, "from another cluster");
    web2.stop_daemon();
    web2.sh("mv /etc/keepfs.key /etc/keepfs.toml /var/lib/keepfs .");

    web2.fails(&join[..join.len() - 10], "token");
    for (flags, message) in [("--ttl 1s; sleep 2", "expired"), ("--role mount", "for a mount")] {
        let token = web1.sh(&format!("keepfs token {flags}"));
        web2.fails(&format!("keepfs init --join {token}"), message);
    }
    web1.stop_daemon();
    web2.fails(&join, "10.77.0.1:7411: Connection refused");
    web1.sh("keepfs init");
    web2.fails(&format!("{join} --name web1"), "web1 is a member already");
    web2.sh(NOTHING_WRITTEN);

    // The token has a single use, which the failures have not taken from this host.
    for host in [web2, web2, web1] {
        assert!(host.sh(&join).contains("is ready. Replicas: web1, web2."));
    }
    let key = "stat -c %a /etc/keepfs.key; cat /etc/keepfs.key";
    assert_eq!(web2.sh(key), web1.sh(key));
}
