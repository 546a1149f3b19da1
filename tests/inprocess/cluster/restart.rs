//! A stopped daemon leaves no thread and no lock behind, so it can start again in the same process.

use crate::support::cluster::{Cluster, quoted};
use crate::support::shell;
use crate::support::zookeeper::Client;
use crate::support::{self, KEEPFS, can_mount, eventually, free_address, key};
use keepfs::disk::DataDirectory;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// Holds the daemon's directory, in the process that runs the daemon.
const HOME: &str = "RESTART_TEST_HOME";

fn can_switch_user() -> bool {
    can_mount()
        && support::can_make_namespaces()
        && support::has_programs(&["fusermount3", "setpriv", "unshare"])
}

/// Returns a script in `home` that runs `program` as an ordinary user. It has a mount namespace,
/// because some hosts restrict `/dev/fuse` to root.
fn as_ordinary_user(home: &Path, program: &Path) -> PathBuf {
    let script = r#"#!/bin/sh
exec unshare --mount sh -ec 'mount --bind "$0/fuse" /dev/fuse; cd "$0"
    exec setpriv --reuid=65534 --regid=65534 --clear-groups ./program "$@"' "${0%/*}" "$@""#;
    fs::write(home.join("script"), script).unwrap();
    shell::sh(&format!(
        "cd {}; chmod 755 .; install {} program; install script as-user; mknod -m 666 fuse c 10 229",
        quoted(home),
        quoted(program)
    ));
    home.join("as-user")
}

/// Returns the sorted names of this process's threads.
fn threads() -> Vec<String> {
    let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
    // On older kernels, one listener for exit codes serves the process for its whole life.
    let mut names = Vec::from_iter(names.filter(|name| name != "keepfs-exits\n"));
    names.sort();
    names
}

/// Uses every service of the daemon, and leaves a backup command running.
fn use_daemon(home: &Path, round: usize) -> Client {
    let script = format!(
        r#"cd {}; home=$PWD; cd mount
        until grep -q '"quorum": *true' .keepfs/status.json && test -w . -a -w backup/node -a -w lock
        do sleep 0.05; done
        echo {round} >> rounds; flock rounds true; cat .keepfs/locks > /dev/null
        curl -fsS --noproxy '*' http://$(cat ../http)/metrics > /dev/null
        n=backup/node/n{round}; mkdir $n; echo stream > $n/backup
        test "$(cat $n/backup)" = stream
        echo "command = touch $home/began{round}; sleep 600" > $n/strategy
        (echo full > $n/run) > /dev/null 2>&1 &
        until test -e ../began{round}; do sleep 0.05; done
        wc -l < rounds"#,
        quoted(home)
    );
    assert_eq!(shell::sh(&script), round.to_string());
    Client::connect(&fs::read_to_string(home.join("zookeeper")).unwrap())
}

fn start_and_stop_twice(home: &Path) {
    // The logger is global, so the process keeps its one thread.
    let mut before = threads();
    before.push("log\n".into());
    before.sort();

    for round in 1..=2 {
        let (announce, announced) = std::sync::mpsc::channel();
        let settings = home.join("keepfs.toml");
        let run = move || keepfs::run_daemon(&settings, || announce.send(()).unwrap()).unwrap();
        let daemon = std::thread::Builder::new().name("daemon".into()).spawn(run).unwrap();
        announced.recv().unwrap();
        let _connected = use_daemon(home, round);

        support::send(std::process::id(), libc::SIGTERM);
        daemon.join().unwrap();
        assert_eq!(DataDirectory::user_of(&home.join("data")).unwrap(), None);

        // The kernel lists a joined thread until it has finished exiting.
        let what = format!("only {before:?} are left of {:?}", threads());
        eventually(&what, Duration::from_secs(2), || threads() == before);
    }
}

/// Writes the daemon's settings, and runs the current test again with the program that `launcher`
/// returns. That process runs the daemon.
fn restart_in_one_process(launcher: impl FnOnce(&Path, PathBuf) -> PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let [listen, http, zookeeper, restic] = [(); 4].map(|()| free_address());
    // The inotify helper is the running program, which is not keepfs here.
    let settings = format!(
        "name = 'a'\ndata = '{0}/data'\nmount = '{0}/mount'\nrun = '{0}/run'\ninotify = false
        listen = '{listen}'\nbootstrap = ['a={listen}']
        http = '{http}'\nzookeeper = '{zookeeper}'\nrestic_listen = '{restic}'",
        home.display()
    );
    for (name, text) in [("keepfs.toml", settings), ("http", http), ("zookeeper", zookeeper)] {
        fs::write(home.join(name), text).unwrap();
    }
    key::write_key(&home.join("data"));

    let mut command = Command::new(launcher(home, std::env::current_exe().unwrap()));
    command.args(["--exact", "--nocapture", &support::test_name()]);
    let output = command.env(HOME, home).env("TMPDIR", home).output().unwrap();
    support::detach(&home.join("mount"));

    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && home.join("began2").exists(), "{log}");
    assert!(!log.contains("stopping without the thread"), "{log}");
}

#[test]
fn a_daemon_restarts_in_one_process_and_leaves_no_thread() {
    if let Some(home) = std::env::var_os(HOME) {
        return start_and_stop_twice(home.as_ref());
    }
    if can_mount() && support::has_programs(&["curl"]) {
        restart_in_one_process(|_, program| program);
    }
}

#[test]
fn an_ordinary_users_daemon_restarts_in_one_process_and_leaves_no_thread() {
    if let Some(home) = std::env::var_os(HOME) {
        return start_and_stop_twice(home.as_ref());
    }
    if can_switch_user() && support::has_programs(&["curl"]) {
        restart_in_one_process(|home, program| {
            shell::sh(&format!("chown -R 65534:65534 {}", quoted(home)));
            as_ordinary_user(home, &program)
        });
    }
}

#[test]
fn an_ordinary_users_daemon_falls_back_from_bootstrap_to_join() {
    if !can_switch_user() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let at = quoted(&cluster.replicas[1].data);
    cluster.replicas[0].stop();
    shell::sh(&format!("{KEEPFS} member replace a --force --at {at}"));

    let replica = &mut cluster.replicas[0];
    fs::remove_dir_all(&replica.data).unwrap();
    key::write_key(&replica.data);
    fs::write(replica.log(), "").unwrap();
    let data = quoted(&replica.data);
    let mount = quoted(&replica.mount);
    shell::sh(&format!("chmod 755 {data}/..; chattr -i {mount}; chown -R 65534 {data} {mount}"));
    replica.program = as_ordinary_user(cluster.dir.path(), Path::new(KEEPFS));
    cluster.run(&[0]);

    let replica = &mut cluster.replicas[0];
    let log = replica.log();
    let log = || fs::read_to_string(&log).unwrap();
    eventually("it has started again, and has a quorum", SOON, || {
        assert!(replica.take_exit().is_none(), "{}", log());
        let status = shell::try_sh(&format!("{KEEPFS} status --json --at {data}"), SOON).out;
        serde_json::from_str::<serde_json::Value>(&status).is_ok_and(|it| it["quorum"] == true)
    });
    assert!(log().contains("trying to join the other replicas instead"), "{}", log());
}

#[test]
fn an_ordinary_user_owns_a_new_tree_that_was_read_before_its_first_quorum() {
    if !can_switch_user() {
        return;
    }
    let addresses = (0..2).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, &[]);
    cluster.replicas[0].program = as_ordinary_user(cluster.dir.path(), Path::new(KEEPFS));
    cluster.sh("chown -R 65534:65534 $a $a/../data/a");
    cluster.run(&[0]);

    let as_user = format!("nsenter -t {} -m -S 65534 -G 65534", cluster.replicas[0].pid());
    let wait_for_owner = |cluster: &Cluster, uid: u32| {
        let script = format!("{as_user} stat -c %u $a/backup $a");
        eventually(&format!("user {uid} owns the tree"), SOON, || {
            cluster.try_sh(&script, SOON).out == format!("{uid}\n{uid}\n")
        });
    };
    wait_for_owner(&cluster, 0);

    cluster.run(&[1]);
    wait_for_owner(&cluster, 65534);
}
