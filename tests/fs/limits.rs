//! The tree's limits: the error at each one, how it is reported, and raising it on a live cluster.

use crate::support::cluster::{Cluster, quoted};
use crate::support::mounted::Mounted;
use crate::support::shell::try_sh;
use crate::support::{KEEPFS, can_mount, eventually};
use keepfs::cluster::{Cluster as _, Failure};
use keepfs::tree::{Command, Create, Name, NewNode};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Asserts that `change` fails with the message `expected` and leaves the tree unchanged.
fn assert_rejected(cluster: &Cluster, change: &str, expected: &str) {
    let state =
        "cd $b/t; ls -lR --time-style=+; getfattr -dR . 2> /dev/null; df --output=used,iused .";
    // Removed files count as used until every mount has released them.
    cluster.sh("until grep -qx 'keepfs_tree_orphans 0' $b/.keepfs/metrics; do sleep 0.05; done");
    let before = cluster.sh(state);
    let result = cluster.try_sh(change, TIMEOUT);
    assert!(result.code != Some(0) && result.err.contains(expected), "{change}: {result:#?}");
    assert_eq!(cluster.sh(state), before, "{change}");
}

/// Asserts that the status of host `a` names `limit` as reached.
fn assert_reported(cluster: &Cluster, limit: &str) {
    let status = cluster.sh("cat $a/.keepfs/status");
    let reports = |line: &str| line.starts_with("limit reached") && line.contains(limit);
    assert!(status.lines().any(reports), "{limit}: {status}");
}

/// Reaches and changes the file size limit. `limits` is the `keepfs limits` command line.
fn check_file_size_limit(cluster: &Cluster, limits: &str) {
    assert_rejected(cluster, "truncate -s 2M $a/t/f", "File too large");
    assert_rejected(
        cluster,
        "head -c 100 /dev/zero | dd of=$a/t/f bs=100 seek=20000 conv=notrunc",
        "File too large",
    );
    assert_reported(cluster, "--file-size");
    cluster.sh(&format!("{limits} --file-size 4MiB; truncate -s 3M $b/t/f"));
    // That ends the warning. Reading the status must not make the next refusal a new log line.
    let status = cluster.sh("cat $a/.keepfs/status");
    assert!(!status.contains("--file-size"), "{status}");

    // A file above a lowered limit can be overwritten and shrunk, but cannot grow.
    cluster.sh(&format!("{limits} --file-size 1MiB; truncate -s 2M $a/t/f"));
    cluster.sh("echo | dd of=$a/t/f bs=1 seek=1500000 conv=notrunc; fallocate -l 2M $a/t/f");
    assert_rejected(cluster, "echo >> $a/t/f", "File too large");
    cluster.sh(&format!("{limits} --file-size 4MiB; truncate -s 5 $a/t/f"));
}

/// Reaches and raises the inode limit.
fn check_inode_limit(cluster: &Cluster, limits: &str) {
    cluster.sh(&format!("{limits} --inodes 1000; touch $a/t/n{{1..900}}"));
    let used = |column: &str| {
        cluster.sh(&format!("df --output={column} $a | tail -n 1")).trim().parse::<u64>().unwrap()
    };
    let left = used("iavail");
    assert!(left < 100, "{left}");
    cluster.sh(&format!("for n in $(seq {left}); do echo > $a/t/m$n; done"));
    for change in ["touch $b/t/more", "mkdir $a/t/d", "ln -s x $a/t/s", "mkfifo $a/t/p"] {
        assert_rejected(cluster, change, "No space left on device");
    }
    assert_reported(cluster, "--inodes");
    cluster.sh(&format!("{limits} --inodes 2000; touch $a/t/more; rm $a/t/m* $b/t/n*"));
}

/// Lowers and reaches the tree size limit.
fn check_tree_size_limit(cluster: &Cluster, limits: &str) {
    cluster
        .sh(&format!("{limits} --tree-size 4MiB; head -c 3500k /dev/zero | tr '\\0' x > $a/t/big"));
    assert_rejected(
        cluster,
        "head -c 1020k /dev/urandom | dd of=$b/t/f bs=1020k iflag=fullblock conv=notrunc",
        "No space left",
    );
    // Only the host that hit a limit reports it.
    let status =
        cluster.sh("cat $b/.keepfs/status; cat $a/.keepfs/status | grep -c tree-size || true");
    assert!(status.contains("--tree-size") && status.ends_with("\n0"), "{status}");
    cluster.sh("rm $b/t/big; echo again > $a/t/f");
}

/// **M7** A change that exceeds a limit fails and has no effect. `.keepfs/status` and the log name
/// the limit and how to raise it, and `keepfs limits` raises it on a live cluster.
#[test]
fn m7_limits_are_reported_and_can_be_raised() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(2);
    let limits = format!("{KEEPFS} limits --at {}", quoted(&cluster.replicas[0].data));
    cluster.sh("mkdir $a/t; echo kept > $a/t/f");
    check_file_size_limit(&cluster, &limits);
    check_inode_limit(&cluster, &limits);
    check_tree_size_limit(&cluster, &limits);

    assert_rejected(&cluster, "setfattr -n user.a -v $(printf %05000d 0) $a/t/f", "No space left");
    assert_rejected(&cluster, "touch $a/t/$(printf %0256d 0)", "File name too long");
    assert_reported(&cluster, "extended attributes are limited to");
    assert_reported(&cluster, "names are limited to 255 bytes");
    // Only the limits that an operator can raise are problems.
    let problems =
        |host| cluster.sh(&format!("jq -r '.problems[].message' ${host}/.keepfs/status.json"));
    assert!(!problems("a").contains("are limited to 255"), "{}", problems("a"));
    assert!(!problems("a").contains("extended attributes"), "{}", problems("a"));
    assert!(problems("b").contains("--tree-size"), "{}", problems("b"));
    let invalid = cluster.try_sh(&format!("{limits} --file-size 17MiB"), TIMEOUT);
    assert!(
        invalid.code == Some(1) && invalid.err.contains("4096 to 16777216 bytes"),
        "{invalid:?}"
    );

    let json: serde_json::Value =
        serde_json::from_str(&cluster.sh("cat $b/.keepfs/limits.json")).unwrap();
    let pick = |name: &str| json[name].as_u64().unwrap();
    assert_eq!([pick("file_bytes"), pick("tree_bytes"), pick("inodes")], [4 << 20, 4 << 20, 2000]);
    let printed = cluster.sh(&format!("{limits} --json"));
    assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap()["inodes"], 2000);
    let log = cluster.replicas[0].current_log();
    assert_eq!(
        log.matches("keepfs limits --file-size").count(),
        1,
        "the warning must be logged at most once a minute: {log}"
    );
}

/// M7.
#[test]
fn a_write_that_is_too_large_is_reported_with_its_file_and_program() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let refuse = |change: &str| {
        let result = cluster.try_sh(&format!("cd $a; {change}"), TIMEOUT);
        assert!(result.err.contains("File too large"), "{change}: {result:?}");
        cluster.sh("jq -r '.problems[].message' $a/.keepfs/status.json")
    };
    let logged = |text: &str| cluster.replicas[0].current_log().matches(text).count();
    cluster.sh("cd $a; mkdir d; setfattr -n user.keepfs.atomic -v 1 d; mkdir -m 700 private");
    cluster.sh("cd $a; head -c 1M /dev/zero > fits");

    for (change, expected) in [
        ("head -c 2M /dev/zero | tee dump > /dev/null", "/dump by tee (process "),
        ("dd if=/dev/zero of=d/new bs=1M count=2", "/d/new by dd ("),
        ("truncate -s 2M $'two\\nlines'", "/two\\nlines by truncate ("),
        ("fallocate -l 2M sparse", "/sparse by fallocate ("),
    ] {
        let status = refuse(change);
        assert!(status.contains(expected) && !status.contains("fits"), "{status}");
        eventually("the log names the file", TIMEOUT, || logged(expected) == 1);
    }

    let status = refuse("truncate -s 2M private/secret");
    assert!(status.contains("last refused: inode "), "{status}");
    assert!(!cluster.sh("cat $a/.keepfs/status*").contains("secret"));
    eventually("the log names the file", TIMEOUT, || logged("/private/secret by truncate") == 1);

    let status = refuse("truncate -s 2M flood{1..100}");
    assert!(status.contains("/flood100 by") && status.matches(" by ").count() == 5, "{status}");
    assert!(logged("refused for its size") <= 2 * 16, "at most two minutes have begun");
}

/// Submits `command` for `count` names, in concurrent batches. This bypasses the kernel, which
/// serializes changes to a directory.
fn fill(cluster: &Mounted, count: u32, command: impl Fn(Name) -> Command) {
    let client = cluster.node(0).attach(b"filler");
    let mut remaining = Vec::from_iter(0..count);
    while !remaining.is_empty() {
        let Ok(session) = client.wait_for_session() else { continue };
        let (retry, failed) = crossbeam_channel::unbounded();
        for number in remaining.split_off(remaining.len().saturating_sub(500)) {
            let retry = retry.clone();
            let done = move |result| match result {
                Ok(_) | Err(Failure::Refused(_)) => {}
                Err(_) => retry.send(number).unwrap(),
            };
            client.submit(session, command(number.to_string().as_bytes().into()), Box::new(done));
        }
        drop(retry);
        remaining.extend(failed);
    }
}

#[test]
fn large_directories_can_be_listed_and_removed_and_hard_links_are_limited() {
    if !can_mount() {
        return;
    }
    let mut cluster = Mounted::start(1);
    let root = quoted(&cluster.root(0));
    let sh = |script: &str| try_sh(&format!("cd {root}; exec 2>&1; {script}"), TIMEOUT * 3).out;
    sh("mkdir large doomed; touch f");
    cluster.unmount(0);
    let find = |name: &str| cluster.node(0).tree().at_path(name.as_bytes()).unwrap();
    let [large, doomed, ino] = ["large", "doomed", "f"].map(find);
    let file = |parent, name| {
        let (node, mode) = (NewNode::File, 0o644);
        Command::Create(Create {
            parent,
            name,
            node,
            mode,
            uid: 0,
            gid: 0,
            ticket: None,
            wait: false,
        })
    };
    fill(&cluster, 64_999, |name| Command::Link { ino, parent: large, name });
    fill(&cluster, 35_001, |name| file(large, [b"f", &*name].concat().into()));
    fill(&cluster, 10_000, |name| file(doomed, name));
    cluster.mount(0);
    assert_eq!(sh("ls -U large | sort | uniq -u | wc -l"), "100000\n");
    let output = sh("ln f more || cat .keepfs/status");
    assert!(
        output.contains("Too many links") && output.contains("at most 65000 hard links"),
        "{output}"
    );
    let create_concurrently =
        "for n in {1..200}; do : > doomed/new$n || break; done 2> /dev/null &";
    let list_leftovers =
        "find . -path ./large -prune -o -name '[0-9]*' -print; rm -rf doomed; echo gone";
    assert_eq!(
        sh(&format!(
            "{create_concurrently} rm -rf doomed 2> /dev/null || true; wait; {list_leftovers}"
        )),
        "gone\n"
    );
}

#[test]
fn unsupported_operations_fail_with_a_clear_error() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    cluster.sh("mkdir $a/d; echo data > $a/d/f; sync $a $a/d/f; sync -f $a");
    assert_eq!(cluster.sh("stat -c %w $a/d/f"), "-");
    let refused = [
        ("python3 -c 'import os; os.open(\".\", os.O_TMPFILE | os.O_RDWR)'", "not supported"),
        // `FS_IOC_FIEMAP`
        ("python3 -c 'import fcntl; fcntl.ioctl(0, 0xc020660b, bytes(32))' < d/f", "not supported"),
        ("rm -rf *", "busy"),
    ];
    for (script, expected) in refused {
        let result = cluster.try_sh(&format!("cd $a; {script}"), TIMEOUT);
        assert!(result.code == Some(1) && result.err.contains(expected), "{script}: {result:#?}");
    }
    assert_eq!(cluster.sh("ls $a"), "backup\nlock");
}
