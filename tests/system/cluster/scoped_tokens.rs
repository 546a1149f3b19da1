//! Tests of read-only, path-restricted and squashed tokens on real processes.

use crate::support::cluster::{Cluster, quoted};
use crate::support::guest::ObserverProcess;
use crate::support::zookeeper::{
    Client, Code, Mode, Request, WAIT_TIMEOUT, server_mode, start_cluster,
};
use crate::support::{KEEPFS, can_mount, eventually, free_address, has_programs};

/// An observer with a ZooKeeper listener.
struct Host {
    process: ObserverProcess,
    token: String,
    zookeeper: String,
}

impl Host {
    fn start(cluster: &Cluster, name: &'static str, scope: &str) -> Host {
        let token = cluster.sh(&format!("{KEEPFS} token --at $a --uses 2 {scope}"));
        let token = token.trim().to_owned();
        let zookeeper = free_address();
        let process = ObserverProcess::enroll(
            cluster,
            name,
            &token,
            &["--backups", "--zookeeper", &zookeeper],
        );
        Host { process, token, zookeeper }
    }

    /// Returns a script that runs in the mount, and in which `far` is `keepfs` with `--cluster`.
    fn script(&self, script: &str) -> String {
        let state = quoted(&self.process.mount.with_extension("client"));
        let mount = quoted(&self.process.mount);
        format!(
            "cd {mount}; far() {{ KEEPFS_CLUSTER={} {KEEPFS} \"$1\" --state {state} \"${{@:2}}\"; }}
            {script}",
            self.token
        )
    }

    fn runs(&self, cluster: &Cluster, script: &str) -> String {
        cluster.sh(&self.script(script))
    }

    fn is_denied(&self, cluster: &Cluster, scripts: &[&str]) {
        for script in scripts {
            let ran = cluster.try_sh(&self.script(script), WAIT_TIMEOUT);
            let is_clear =
                ["ermission denied", "token", "root_squash"].iter().any(|it| ran.err.contains(it));
            assert!(ran.code != Some(0) && is_clear, "{}: {script}: {ran:?}", self.process.name);
        }
    }

    fn client(&self) -> Client {
        eventually("the observer serves", WAIT_TIMEOUT, || server_mode(&self.zookeeper).is_some());
        Client::connect(&self.zookeeper)
    }
}

/// Changes in and around `/etc`, which none of the tokens allows.
const OUTSIDE: &[&str] = &[
    "echo new > etc/conf",
    ": > etc/conf",
    "mkdir etc/new",
    "rm -f etc/conf",
    "chmod 666 etc/conf",
    "mv etc/conf app/",
    "ln etc/conf app/link",
    "setfattr -n user.a -v 1 etc/conf",
    "echo me > lock/other/ticket",
    "echo dump > backup/node/db/backup",
    "echo full > backup/node/db/run",
    "mkdir backup/node/new",
    "echo new | far put /etc/conf",
    "far rm /etc/conf",
    "far undo /etc/conf",
    "far lock /lock/other -- true",
    "far backup run db",
    "far unlock --break /lock/other",
];

/// P6, P7: a scope holds for the mount, `--cluster` and ZooKeeper, also after restarts.
#[test]
fn scopes_hold_for_mounts_commands_and_zookeeper_clients() {
    if !can_mount() || !has_programs(&["setfattr"]) {
        return;
    }
    let mut cluster = start_cluster(3);
    cluster.sh("cd $a; mkdir app etc lock/other backup/node/db backup/node/own; mkdir -m 1777 tmp
        echo first > etc/conf; echo old > etc/conf; echo key > etc/key; chmod 600 etc/key
        echo good > backup/node/db/backup");
    let mut direct = Client::connect(cluster.zookeeper(0));
    for path in ["/app", "/other"] {
        direct.create(path, b"old", Mode::Persistent);
    }

    let reader = Host::start(&cluster, "reader", "--read-only");
    let paths = "--write /app/ --write /zk/app --write /backup/node/own";
    let mut writer = Host::start(&cluster, "writer", paths);
    let squashed = Host::start(&cluster, "squashed", "--role mount --root-squash");
    check_issuing(&cluster);
    for host in [&reader, &writer, &squashed] {
        assert_eq!(host.runs(&cluster, "cat etc/conf; far cat /etc/conf"), "old\nold");
        host.is_denied(&cluster, OUTSIDE);
    }
    check_files(&cluster, &reader, &writer, &squashed);
    check_backup_runs(&cluster, &reader, &writer);
    check_znodes(&direct, &reader, &writer, &squashed);

    // The observer moves to another replica, restarts, and then meets restarted replicas.
    let followed = writer.process.follows(&cluster).unwrap();
    assert_eq!(cluster.replicas[followed].stop(), Some(0));
    let writes = |cluster: &Cluster, writer: &Host| {
        let script = writer.script("echo again > app/file");
        eventually("it writes", WAIT_TIMEOUT, || {
            cluster.try_sh(&script, WAIT_TIMEOUT).code == Some(0)
        });
        writer.is_denied(cluster, &["mkdir etc/new", "far rm /etc/conf"]);
    };
    writes(&cluster, &writer);
    assert_eq!(writer.process.stop(), Some(0));
    for replica in &mut cluster.replicas {
        replica.stop();
    }
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    writer.process.run();
    writes(&cluster, &writer);
    assert_eq!(cluster.sh("cat $a/etc/conf $a/backup/node/db/backup"), "old\ngood");
}

fn check_issuing(cluster: &Cluster) {
    for (flags, expected) in [
        ("--write $a/app", "leave out the mount point"),
        ("--read-only --write /app", "cannot be used with"),
        ("--read-only --role replica", "use --role observer"),
    ] {
        let ran = cluster.try_sh(&format!("{KEEPFS} token --at $a {flags}"), WAIT_TIMEOUT);
        assert!(ran.code != Some(0) && ran.out.is_empty() && ran.err.contains(expected), "{ran:?}");
    }

    let listed = cluster.sh(&format!("{KEEPFS} token --at $a list"));
    let paths = "write /app, write /backup/node/own, write /zk/app";
    for scope in ["SCOPE", "read-only", paths, "root-squash"] {
        assert_eq!(listed.lines().filter(|line| line.ends_with(scope)).count(), 1, "{listed}");
    }
    assert_eq!(listed.lines().count(), 4, "{listed}");
}

fn check_files(cluster: &Cluster, reader: &Host, writer: &Host, squashed: &Host) {
    let inside = format!(
        "echo 1 > app/file; sed -i s/1/2/ app/file; mkdir app/d; ln app/file app/d/link
        rm -r app/d; flock app/file true; echo 3 | far put /app/file; far undo /app/file >&2
        {KEEPFS} lock app/job -- true; far lock /app/job -- true
        {KEEPFS} once app/daily --per day --at . -- true
        echo dump > backup/node/own/backup; cat app/file backup/node/own/backup"
    );
    assert_eq!(writer.runs(cluster, &inside), "2\ndump");
    let jobs = format!("{KEEPFS} lock app/job true 2>&1; far lock /app/job true 2>&1");
    assert_eq!(writer.runs(cluster, &jobs), "");
    assert_eq!(squashed.runs(cluster, "far lock /tmp/lock true 2>&1"), "");
    writer.is_denied(cluster, &["flock etc/conf true", "mv app/file tmp/", "mv app moved"]);

    assert_eq!(reader.runs(cluster, "cat etc/key backup/node/db/backup"), "key\ngood");
    reader.is_denied(cluster, &["touch tmp/file", "flock -s app/file true"]);

    let as_nobody = format!(
        "echo 1 > tmp/a; echo 1 | far put /tmp/b; stat -c %u tmp/a tmp/b
        for _ in 1 2; do {KEEPFS} once tmp/job --per 36500d --at . -- echo ran; done"
    );
    assert_eq!(squashed.runs(cluster, &as_nobody), "65534\n65534\nran");
    squashed.is_denied(cluster, &["cat etc/key", "far cat /etc/key", "chown 0 tmp/a"]);
}

/// An observer runs the backups of its nodes only if they are in its scope.
fn check_backup_runs(cluster: &Cluster, reader: &Host, writer: &Host) {
    cluster.sh("cd $a/backup/node; mkdir foreign; for node in own foreign; do
        echo writer > $node/host; echo 'full command=\"echo ran\"' > $node/strategy; done");
    eventually("the status names the token", WAIT_TIMEOUT, || {
        let status = cluster.try_sh("cat $a/backup/node/foreign/status", WAIT_TIMEOUT);
        status.out.contains("the token of writer may not write this node")
    });
    let run = "far backup run own >&2; sort backup/node/own/snapshots/*/stream";
    assert_eq!(writer.runs(cluster, run), "dump\nran");

    let log = reader.process.mount.with_extension("log");
    eventually("the reader is refused", WAIT_TIMEOUT, || {
        std::fs::read_to_string(&log).unwrap().contains("token may write no backup node")
    });
    cluster.sh("test ! -e $a/backup/strategy/.observer-reader");
}

fn check_znodes(direct: &Client, reader: &Host, writer: &Host, squashed: &Host) {
    let top = || Request::create("/top", b"", Mode::Persistent);
    for (host, inside, outside) in
        [(reader, false, false), (writer, true, false), (squashed, true, true)]
    {
        let mut client = host.client();
        assert_eq!(client.get("/other"), b"old");
        for (request, may) in [
            (Request::create("/app/member", b"", Mode::Ephemeral), inside),
            (Request::delete("/app/member"), inside),
            (Request::set("/other", b"old"), outside),
            (top(), false),
        ] {
            let error = client.call(request.clone()).err();
            assert_eq!(
                error,
                (!may).then_some(Code::NO_AUTH),
                "{}: {request:?}",
                host.process.name
            );
        }
        assert!(Client::try_connect(&host.zookeeper, &direct.resumption()).is_err());
    }

    let mut client = writer.client();
    let steps =
        client.call(Request::Multi(vec![Request::set("/app", b"new"), top()])).unwrap().steps;
    assert_eq!(steps, [Err(Code::ROLLED_BACK), Err(Code::NO_AUTH)]);
    assert_eq!(client.get("/app"), b"old");
}
