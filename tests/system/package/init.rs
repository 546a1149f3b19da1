//! Tests of `keepfs init` when it is mistyped, repeated or run on the wrong host.

use super::fixture::{Site, join_line};

const NOTHING_WRITTEN: &str = "[ -z \"$(find /etc -maxdepth 1 -name 'keepfs*')\" ]";
/// Runs its arguments while it listens on the default HTTP port.
const WITH_HTTP_PORT_TAKEN: &str = "perl -MIO::Socket::INET -e '
    $s = IO::Socket::INET->new(LocalAddr => q(127.0.0.1:7480), Listen => 1) or die;
    exit(system(@ARGV) >> 8)'";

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
        ("--join - < /dev/zero", "that `keepfs init` printed"),
        ("--join ''", "that `keepfs init` printed"),
        ("--http 0", "http takes a port"),
        ("--http 0.0.0.0:7411", "the port is in use"),
    ] {
        host.fails(&format!("keepfs init {flags}"), message);
    }
    host.fails(&format!("{WITH_HTTP_PORT_TAKEN} keepfs init"), "choose another --http");
    host.sh(NOTHING_WRITTEN);

    host.sh(
        "rmdir /run/systemd/system; keepfs key > /etc/keepfs.key; sha256sum /etc/keepfs.key > sums",
    );
    assert!(host.sh("keepfs init --http 7481").contains("Start `keepfs serve`"));
    host.sh("sha256sum /etc/keepfs.toml >> sums; setsid -f keepfs serve &> /var/log/keepfs
        until keepfs status; do sleep 0.1; done");
    assert!(join_line(&host.sh("keepfs init --name web1 --http 127.0.0.1:7481")).is_some());
    assert!(join_line(&host.sh("keepfs init --replicas 1")).is_none());
    assert!(host.sh("keepfs console login").contains("http://127.0.0.1:7481/"));
    host.fails("keepfs init --http 7480", "has another `http`");
    host.fails("keepfs init --name other", "cannot be renamed");
    host.fails("sed -i s/web1/other/ /etc/keepfs.toml; keepfs init", "cannot be renamed");
    host.sh("sed -i s/other/web1/ /etc/keepfs.toml; sha256sum --check sums");

    // The advice for another address and data directory works.
    host.fails("keepfs init --listen 10.77.0.1:7412", "stop keepfs, edit that file");
    host.fails("keepfs init --data /srv/keepfs", "move the data directory");
    host.stop_daemon();
    host.sh("mkdir /run/systemd/system; mv /var/lib/keepfs /srv
        sed -i.old 's/:7411/:7412/; s,/var/lib,/srv,' /etc/keepfs.toml
        keepfs init --listen 10.77.0.1:7412 --data /srv/keepfs
        until keepfs member list | grep :7412; do sleep 0.1; done");

    host.sh("ln -s /srv/keepfs /var/lib");
    host.stop_daemon();
    host.sh("rm /var/lib/keepfs; mv /srv/keepfs /var/lib; mv /etc/keepfs.toml{.old,}");
    host.fails("mv /etc/keepfs.toml .; keepfs init", "holds a replica's data");
    host.fails("mv keepfs.toml /etc; mv /var/lib/keepfs lost; keepfs init", "holds no replica");
    host.fails("keepfs serve", "is empty");
}

#[test]
fn a_stopped_host_gets_no_second_cluster_at_its_mount_point() {
    let Some(Site { hosts: [host], .. }) = &Site::new() else { return };
    host.sh("keepfs init --replicas 1; echo 1 > /keep/conf; ln -s /keep /link");
    host.stop_daemon();

    for place in ["", "web1", "/keep"] {
        host.sh(&format!(
            "keepfs status --check {place} > said || [ $? = 2 ]; grep ^CRIT.*systemctl said"
        ));
    }
    host.sh("$(cut -d '`' -f 2 said); keepfs status /keep");
    host.stop_daemon();

    for (set_up, advice) in [
        ("", "`systemctl start keepfs`"),
        ("mv /etc/keepfs.toml .; touch /etc/keepfs.token", "`systemctl start keepfs-mount`"),
        ("rm /etc/keepfs.token; echo 'web2 /keep keepfs nofail' >> /etc/fstab", "`mount -a"),
    ] {
        host.sh(set_up);
        for command in [
            "doctor",
            "doctor /keep",
            "status",
            "up /keep/",
            "up /link",
            "up /keep --data /srv/new",
        ] {
            host.fails(&format!("timeout 60 keepfs {command} >&2"), advice);
        }
    }
    host.fails("rm /etc/fstab; timeout 60 keepfs up /keep", "mount point of another keepfs");
    host.fails("mkdir /var/lib/keepfs/was.mount; timeout 60 keepfs up /was", "of another keepfs");

    host.sh("test ! -e /srv/new -a ! -e /var/lib/keepfs/keep; mv keepfs.toml /etc
        keepfs up /other & until test -e /other/.keepfs; do kill -0 $!; sleep 0.1; done
        kill -9 $!; wait; mv /var/lib/keepfs/other /srv");
    host.fails("timeout 60 keepfs up /other", "of another keepfs");
    host.sh("setsid -f keepfs serve &> /dev/null; until grep 1 /keep/conf; do sleep 0.1; done");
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
    web2.sh(&format!("echo {join} | keepfs init --join - --no-start"));
    assert!(web1.sh("keepfs init").contains("Warning: web2 "));
    for host in [web2, web2, web1] {
        assert!(host.sh(&join).contains("is ready. Replicas: web1, web2."));
    }
    let key = "stat -c %a /etc/keepfs.key; cat /etc/keepfs.key";
    assert_eq!(web2.sh(key), web1.sh(key));

    // The advice for another name works. A removed replica may have stopped by itself.
    web2.fails(&format!("{join} --name web3"), "`keepfs member remove web2`");
    let join = join_line(&web1.sh("keepfs member remove web2; keepfs init")).unwrap();
    web2.sh("keepfs stop /keep || true
        while grep -qsx keepfs /proc/[0-9]*/comm; do sleep 0.1; done
        mv /etc/keepfs.toml /var/lib/keepfs /srv");
    assert!(web2.sh(&format!("{join} --name web3")).contains("Replicas: web1, web3."));
}
