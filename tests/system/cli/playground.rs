//! Tests of `keepfs playground`, including the commands of `docs/guides/playground.md`.

use crate::support::cluster::quoted;
use crate::support::console::Api;
use crate::support::shell::{self, ScriptResult};
use crate::support::zookeeper::{WAIT_TIMEOUT, four_letter_word};
use crate::support::{
    KEEPFS, can_mount, detach, eventually, free_port, has_programs, is_root, send,
};
use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// A `keepfs playground DIR` process. Dropping it stops the process and its replicas.
struct Playground {
    dir: PathBuf,
    process: Option<Child>,
}

impl Playground {
    /// Starts the playground and waits until it prints `ready`.
    fn start(dir: &Path) -> Playground {
        Playground::start_with(dir, &[])
    }

    fn start_with(dir: &Path, options: &[&str]) -> Playground {
        let (out, mut command) = (dir.with_extension("out"), Command::new(KEEPFS));
        command.arg("playground").arg(dir).args(options).stdin(Stdio::null());
        command.stdout(File::create(&out).unwrap());
        let process = Some(command.spawn().unwrap());
        let mut playground = Playground { dir: dir.to_owned(), process };
        eventually("the playground prints `ready`", Duration::from_secs(90), || {
            if let Some(status) = playground.process.as_mut().unwrap().try_wait().unwrap() {
                panic!("the playground exited ({status})");
            }
            playground.output().lines().any(|line| line == "ready")
        });
        playground
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.with_extension("out")).unwrap()
    }

    fn pid_of(&self, replica: &str) -> u32 {
        let text = fs::read_to_string(self.dir.join(".replicas").join(replica).join("pid"));
        text.unwrap().trim().parse().unwrap()
    }

    /// Runs a script with `$k` set to the directory.
    fn sh(&self, script: &str) -> String {
        shell::sh(&format!("k={}\n{script}", self.dir.display()))
    }

    fn try_sh(&self, script: &str) -> ScriptResult {
        shell::try_sh(&format!("k={}\n{script}", self.dir.display()), SOON)
    }

    /// Sends a signal and returns the exit code.
    fn stop_with(&mut self, signal: i32) -> Option<i32> {
        let mut process = self.process.take()?;
        send(process.id(), signal);
        let mut status = None;
        eventually("the playground exits", Duration::from_secs(40), || {
            status = process.try_wait().unwrap();
            status.is_some()
        });
        status?.code()
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = format!("tail -n 30 {}/.replicas/*/keepfs.log", self.dir.display());
            eprintln!("{}", shell::try_sh(&logs, SOON).out);
        }
        if let Some(mut process) = self.process.take() {
            send(process.id(), libc::SIGTERM);
            for _ in 0..400 {
                if !matches!(process.try_wait(), Ok(None)) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            let _ = process.kill();
            let _ = process.wait();
        }
        ["a", "b", "c"].iter().for_each(|name| detach(&self.dir.join(name)));
    }
}

fn is_mounted(path: &Path) -> bool {
    fs::read_to_string("/proc/self/mounts").unwrap().contains(&format!(" {} ", path.display()))
}

/// Returns each `sh` block of `page`, with the `text` block that shows its output, if any.
fn shell_blocks(page: &str) -> Vec<(&str, Option<&str>)> {
    let mut blocks: Vec<(&str, Option<&str>)> = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("sh", script)) => blocks.push((script, None)),
            Some(("text", output)) => blocks.last_mut().unwrap().1 = Some(output),
            _ => panic!("neither a script nor its output: {block}"),
        }
    }
    blocks
}

/// Runs the page's blocks in one shell. The binary under test stands in for the first section,
/// which builds one.
#[test]
fn the_playground_page_works_as_written() {
    const SEPARATOR: &str = "== end of block ==";
    if !can_mount() || !is_root() || !has_programs(&["flock"]) {
        return;
    }
    let page = include_str!("../../../docs/guides/playground.md");
    let blocks = shell_blocks(page.split_once("\n## Start three replicas\n").unwrap().1);
    assert!(blocks.iter().filter(|(_, output)| output.is_some()).count() >= 4, "{blocks:?}");

    let home = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let playground = Playground { dir: home.path().join("keepfs-tour/k"), process: None };
    for name in ["a", "b", "c"] {
        // Another playground could choose the same port at random; no test gets these.
        let data = playground.dir.join(".replicas").join(name);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&data).unwrap();
        fs::write(data.join("port"), free_port().to_string()).unwrap();
    }
    let (home, bin) = (quoted(home.path()), quoted(Path::new(KEEPFS).parent().unwrap()));
    let mut script = format!(
        "export HOME={home} PATH={bin}:$PATH KEEPFS_RUN={home}/run
        trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n"
    );
    script.extend(blocks.iter().map(|(block, _)| format!("{block}echo {SEPARATOR}\n")));
    let ran = shell::try_sh(&script, Duration::from_secs(300));
    assert_eq!(ran.code, Some(0), "{ran:#?}");

    let outputs: Vec<&str> = ran.out.split(SEPARATOR).map(str::trim).collect();
    assert_eq!(outputs.len(), blocks.len() + 1, "{ran:#?}");
    for ((block, shown), output) in blocks.iter().zip(outputs) {
        assert!(shown.is_none_or(|shown| shown.trim() == output), "{block}printed:\n{output}");
    }
    assert!(!is_mounted(&playground.dir.join("a")), "the page leaves the playground running");
}

#[test]
fn the_tour_of_the_readme_works_as_written() {
    if !can_mount() {
        return;
    }
    let (_, tour) = include_str!("../../../README.md").split_once("cd /mnt/k\n").unwrap();
    let (tour, _) = tour.split_once("```").unwrap();
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let mut playground = Playground::start(&dir.path().join("k"));

    assert_eq!(playground.output().contains("This is a quick build."), cfg!(debug_assertions));

    let bin = quoted(Path::new(KEEPFS).parent().unwrap());
    let output = playground.sh(&format!("PATH={bin}:$PATH; cd $k\n{tour}"));
    let files = shell::sh("find /usr/share/doc | wc -l");
    assert!(output.starts_with("v1\n") && output.contains("0 removed\nbusy\n"), "{output}");
    assert!(output.contains("/lock/deploy"), "{output}");
    assert!(output.contains(&format!("\n{files}\nv2\n")), "{output}");

    // No seal is left.
    assert_eq!(playground.stop_with(libc::SIGINT), Some(0));
    std::fs::write(dir.path().join("k/a/f"), "").unwrap();
    std::fs::remove_dir_all(dir.path().join("k")).unwrap();
}

fn consecutive_ports() -> [u16; 3] {
    let mut triples = std::iter::repeat_with(|| [(); 3].map(|()| free_port()));
    triples.find(|ports| ports[2] == ports[0] + 2).unwrap()
}

#[test]
fn the_printed_link_logs_in_on_default_and_given_ports() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let start = |options: &[&str]| {
        let playground = Playground::start_with(&dir.path().join("k"), options);
        let output = playground.output();
        let api = Api::from_link(output.lines().find(|line| line.contains("#token=")).unwrap());
        assert_eq!(api.get("status", &[]).ok()["login"]["role"], "admin");
        (playground, api)
    };
    let (_, first) = start(&[]);
    let _occupant = std::net::TcpListener::bind(first.url.strip_prefix("http://").unwrap());
    assert_ne!(start(&[]).1.url, first.url);

    let ports = consecutive_ports();
    let (_playground, api) = start(&["--http", &ports[0].to_string()]);
    for (port, name) in ports.into_iter().zip(["a", "b", "c"]) {
        let api = Api { url: format!("http://127.0.0.1:{port}"), ..api.clone() };
        assert_eq!(api.get("status", &[]).ok()["host"], name);
    }
}

#[test]
fn a_replica_that_cannot_start_is_reported_in_plain_text() {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("KEEPFS_OP_TIMEOUT=soon {KEEPFS} playground {}", quoted(dir.path()));
    let ran = shell::try_sh(&script, SOON);

    assert!(ran.err.contains("has exited") && ran.err.contains("not a duration"), "{ran:?}");
    assert!(!ran.err.contains(r"\n"), "{ran:?}");
}

#[test]
fn a_killed_replica_restarts_with_its_zookeeper_listener() {
    if !can_mount() {
        return;
    }
    let ports = consecutive_ports();
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let options = ["--zookeeper", &ports[0].to_string()];
    let playground = Playground::start_with(&dir.path().join("k"), &options);
    let answers_stat = |port| {
        four_letter_word(&format!("127.0.0.1:{port}"), "stat").is_ok_and(|it| it.contains("Mode: "))
    };
    eventually("all replicas serve", WAIT_TIMEOUT, || ports.into_iter().all(answers_stat));

    send(playground.pid_of("c"), libc::SIGKILL);
    let last_line = || playground.output().lines().last().unwrap_or_default().to_owned();
    let flag = format!("--zookeeper 127.0.0.1:{}", ports[2]);
    eventually("it prints the restart command", WAIT_TIMEOUT, || last_line().ends_with(&flag));
    let _restarted = shell::background(&format!("exec {}", last_line()));
    eventually("the replica serves again", WAIT_TIMEOUT, || answers_stat(ports[2]));
}

#[test]
fn files_locks_and_backups_work_between_the_mounts() {
    if !can_mount() || !has_programs(&["flock", "tar", "bash"]) {
        return;
    }
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let mut playground = Playground::start(&dir.path().join("k"));
    let sh = |script: &str| playground.sh(script);

    assert_eq!(sh("echo v1 > $k/a/config && cat $k/b/config"), "v1");

    sh("mkdir -p $k/c/app/web && cp -a /etc/ssl $k/a/app/web/");
    sh("mv $k/a/app $k/a/service && ls -lR $k/c/service >/dev/null");
    sh("diff -r --no-dereference /etc/ssl $k/b/service/web/ssl");
    assert_eq!(playground.try_sh("ls $k/b/app").code, Some(2));

    let contend = r#"exec 9>$k/a/job.lck; flock 9
        flock $k/b/job.lck echo second 9>&- &
        until [ "$(grep -c '^/job.lck ' $k/c/.keepfs/locks)" = 2 ]; do sleep 0.05; done
        sleep 0.5; echo first; flock -u 9; wait"#;
    assert_eq!(sh(contend), "first\nsecond", "the second locker did not wait");
    let nested = "flock $k/a/job.lck flock -n $k/b/job.lck true || echo busy";
    assert_eq!(sh(nested), "busy");
    assert_eq!(sh("flock $k/b/job.lck echo free"), "free");

    sh("mkdir $k/a/lock/deploy");
    assert_eq!(sh("getfattr --only-values -n user.keepfs.role $k/b/lock/deploy"), "lock");
    let _one = shell::background(&format!(
        "echo $$ > {}/a/lock/deploy/one; exec sleep 1000",
        playground.dir.display()
    ));
    eventually("ticket `one` holds the lock", SOON, || sh("ls $k/c/lock/deploy") == "one");
    let mine = dir.path().join("mine");
    let _two = shell::background(&format!(
        "bash -c 'echo $$ > {}/b/lock/deploy/two; echo mine > {}; sleep 60'",
        playground.dir.display(),
        mine.display()
    ));
    eventually("ticket `two` is queued", SOON, || sh("ls -tr $k/c/lock/deploy") == "one\ntwo");
    assert!(!mine.exists(), "ticket `two` did not wait");
    let queue = sh("cat $k/c/.keepfs/locks");
    assert!(queue.contains("one") && queue.contains("two"), "{queue}");
    sh("ls -ltr $k/c/lock/deploy; rm $k/a/lock/deploy/one");
    eventually("ticket `two` gets the lock promptly", Duration::from_secs(5), || mine.exists());

    sh("mkdir $k/a/backup/node/web1");
    sh("tar c /usr/share/doc > $k/a/backup/node/web1/backup");
    assert_eq!(sh("ls $k/b/backup/node/web1/snapshots/ | wc -l"), "1");
    let listed: usize = sh("cat $k/c/backup/node/web1/backup | tar t | wc -l").parse().unwrap();
    let expected: usize = sh("tar c /usr/share/doc 2>/dev/null | tar t | wc -l").parse().unwrap();
    assert_eq!(listed, expected);

    send(playground.pid_of("c"), libc::SIGKILL);
    eventually("the playground reports the dead replica", SOON, || {
        playground.output().contains("replica c has exited")
    });
    assert!(
        playground.output().contains("serve --name c --data"),
        "the restart command is missing"
    );
    let ran = playground.try_sh("echo v2 > $k/a/config && cat $k/b/config");
    assert_eq!(
        (ran.code, ran.out.trim()),
        (Some(0), "v2"),
        "the other two replicas do not serve: {ran:?}"
    );
    let status = playground.sh("cat $k/a/.keepfs/status");
    assert!(status.contains("c") && status.contains("leader"), "{status}");
    assert_eq!(playground.stop_with(libc::SIGINT), Some(0));
}

#[test]
fn a_second_start_finds_the_data_and_a_second_playground_is_refused() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let dir = dir.path().join("k");
    let mut playground = Playground::start(&dir);
    playground.sh("echo kept > $k/a/f");

    let second = Command::new(KEEPFS).arg("playground").arg(&dir).output().unwrap();
    let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(second.status.code(), Some(1));
    assert!(stderr.contains("a playground already runs on"), "{stderr}");

    assert_eq!(playground.stop_with(libc::SIGTERM), Some(0));
    for name in ["a", "b", "c"] {
        assert!(!is_mounted(&dir.join(name)), "{name} is still mounted");
        assert!(!dir.join(".replicas").join(name).join("pid").exists(), "{name} is still running");
    }

    let playground = Playground::start(&dir);
    assert_eq!(playground.sh("cat $k/c/f"), "kept");
    drop(playground);

    let five = Command::new(KEEPFS).arg("playground").arg(&dir).args(["--replicas", "5"]).output();
    let stderr = String::from_utf8_lossy(&five.unwrap().stderr).into_owned();
    assert!(stderr.contains("start it with --replicas 3"), "{stderr}");
}

#[test]
fn a_killed_playground_stops_its_replicas_and_can_restart() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let dir = dir.path().join("k");
    let mut playground = Playground::start(&dir);
    playground.sh("echo kept > $k/a/f");
    let pids = ["a", "b", "c"].map(|name| playground.pid_of(name));
    // One replica dies without unmounting. The kernel has cached the stale mount's attributes, so
    // `stat` on it still succeeds.
    playground.sh("stat $k/b; stat $k/b");
    send(pids[1], libc::SIGKILL);
    playground.stop_with(libc::SIGKILL);
    eventually("the replicas exit", SOON, || {
        pids.iter().all(|pid| !Path::new(&format!("/proc/{pid}")).exists())
    });
    let playground = Playground::start(&dir);
    assert_eq!(playground.sh("cat $k/b/f"), "kept");
}

#[test]
fn the_exit_code_of_status_reports_the_quorum() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
    let playground = Playground::start(&dir.path().join("k"));
    let status = format!("{KEEPFS} status --json $k/a");
    let output = playground.sh(&status);
    let output: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!((output["quorum"].as_bool(), output["name"].as_str()), (Some(true), Some("a")));
    for name in ["b", "c"] {
        send(playground.pid_of(name), libc::SIGKILL);
    }
    eventually("the status reports the lost quorum", SOON, || {
        playground.try_sh(&status).code == Some(1)
    });
    let doctor = playground.try_sh(&format!("{KEEPFS} doctor $k/a"));
    assert_eq!(doctor.code, Some(1), "{doctor:?}");
    for finding in ["no quorum: ", "b is unreachable at 127.0.0.1:", "`keepfs member replace c`"] {
        assert!(doctor.out.contains(finding), "{finding}: {doctor:?}");
    }
    let ran = playground.try_sh(&format!("{KEEPFS} status $k"));
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains("is not a keepfs mount"), "{ran:?}");
}
