//! Tests of the daemon as a service: systemd notifications, configuration checks and reloads,
//! installation and `keepfs doctor`.

use crate::support;
use crate::support::cluster::quoted;
use crate::support::free_port;
use crate::support::shell::{ScriptResult, sh, try_sh};
use crate::support::{KEEPFS, can_mount, eventually, has_programs, key, send};
use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);

/// A single replica that is configured by a file.
struct Daemon {
    dir: tempfile::TempDir,
    address: String,
    process: Option<Child>,
}

impl Daemon {
    fn new() -> Daemon {
        let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let daemon = Daemon { dir, address: address.clone(), process: None };
        key::write_key(&daemon.path("data"));
        daemon.configure(&format!(
            "listen = \"0.0.0.0:{port}\"\nadvertise = \"{address}\"\nbootstrap = [\"solo={address}\"]\n"
        ));
        daemon
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn configure(&self, more: &str) {
        let path = |name| self.path(name).display().to_string();
        let run = path("run");
        let text = format!(
            "name = \"solo\"\ndata = {:?}\nmount = {:?}\nrun = {run:?}\n{more}",
            path("data"),
            path("m")
        );
        fs::write(self.path("keepfs.toml"), text).unwrap();
    }

    fn command(&self) -> String {
        format!("{KEEPFS} serve --config {}", quoted(&self.path("keepfs.toml")))
    }

    /// Starts the daemon in its own session without a terminal, as a service manager does.
    fn start(&mut self, environment: &[(&str, &str)]) {
        let log = File::create(self.path("log")).unwrap();
        let mut command = Command::new("setsid");
        command.args(["--wait", KEEPFS, "serve", "--config"]).arg(self.path("keepfs.toml"));
        command.envs(environment.iter().copied()).stdin(Stdio::null());
        self.process = Some(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
        let mount = quoted(&self.path("m"));
        eventually("the mount accepts writes", SOON, || {
            try_sh(&format!("test -e {mount}/.keepfs && touch {mount}/ready"), SOON).code == Some(0)
        });
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    fn wait_for_log(&self, text: &str) {
        eventually(text, SOON, || self.log().contains(text));
    }

    fn signal(&self, signal: i32) {
        let pid = fs::read_to_string(self.path("data/pid")).unwrap();
        send(pid.trim().parse().unwrap(), signal);
    }

    fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        let status = self.process.take().unwrap().wait().unwrap();
        assert_eq!(status.code(), Some(0), "{}", self.log());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            self.signal(libc::SIGKILL);
            let _ = process.wait();
        }
        support::detach(&self.path("m"));
    }
}

/// The exit code after which the systemd unit does not restart the daemon.
const WRONG_SETTINGS: i32 = 2;

fn fails(ran: &ScriptResult, expected: &str) {
    fails_with(WRONG_SETTINGS, ran, expected);
}

fn fails_with(code: i32, ran: &ScriptResult, expected: &str) {
    assert!(ran.code == Some(code) && ran.err.contains(expected), "{expected}: {ran:#?}");
}

/// Listens for `sd_notify` messages at `socket`. The returned closure waits until a given text has
/// been received.
fn notification_listener(socket: &Path) -> impl FnMut(&str) + use<> {
    let manager = UnixDatagram::bind(socket).unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    // Read continuously, because the daemon blocks while the socket's queue is full.
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length) = manager.recv(&mut buffer) {
            let _ = sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    });
    let mut received = String::new();
    move |expected| {
        let start = Instant::now();
        while !received.contains(expected) {
            received += &receiver.recv_timeout(SOON).expect(expected);
            received.push('\n');
            assert!(start.elapsed() < SOON, "expected {expected}, but received {received}");
        }
    }
}

#[test]
fn the_daemon_notifies_its_service_manager() {
    if !can_mount() || !has_programs(&["setsid"]) {
        return;
    }
    let mut daemon = Daemon::new();
    let socket = daemon.path("notify");
    let mut expect_notification = notification_listener(&socket);
    let socket = socket.display().to_string();
    daemon.start(&[("NOTIFY_SOCKET", &socket), ("WATCHDOG_USEC", "2000000")]);
    expect_notification("READY=1");
    expect_notification("WATCHDOG=1");
    expect_notification("STATUS=solo leads; 1 of 1");
    daemon.stop();
    expect_notification("STOPPING=1");
}

#[test]
fn an_observer_notifies_its_service_manager_and_reloads_its_settings() {
    if !can_mount() || !has_programs(&["setsid"]) {
        return;
    }
    let cluster = support::cluster::Cluster::start(1);
    cluster.sh("mkdir $a/app; echo in > $a/app/f");
    // Reuse `Daemon` for its directory and its shutdown.
    let mut observer = Daemon::new();
    let (file, socket, mount) =
        (observer.path("keepfs.toml"), observer.path("notify"), observer.path("m"));
    let mut expect_notification = notification_listener(&socket);
    fs::write(&file, "mount_options = 'ro,subtree=/app'\nlocation = 'paris'").unwrap();
    let mut command = Command::new("setsid");
    command.args([KEEPFS, "mount", "-onoexec", &support::guest::token(&cluster, 0)]).arg(&mount);
    command.arg("--state").arg(observer.path("state")).arg("--config").arg(&file);
    command.env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "2000000");
    command.envs([("KEEPFS_MUONT", "m"), ("KEEPFS_CLUSTER", "c:1")]).stdout(Stdio::null());
    let process = command.stderr(File::create(observer.path("log")).unwrap()).spawn().unwrap();
    fs::write(observer.path("data/pid"), process.id().to_string()).unwrap();
    observer.process = Some(process);
    ["READY=1", "WATCHDOG=1", "STATUS=a leads; observer of a"]
        .into_iter()
        .for_each(&mut expect_notification);
    observer.wait_for_log("KEEPFS_MUONT is not a known setting");
    observer.wait_for_log("location applies only to replicas");
    assert!(!observer.log().contains("KEEPFS_CLUSTER"), "{}", observer.log());

    let write = || try_sh(&format!("cd {}; cat f; touch new", quoted(&mount)), SOON);
    let ran = write();
    assert!(ran.out == "in\n" && ran.err.contains("Read-only"), "{ran:?}");
    let reload = |options: &str| {
        fs::write(&file, format!("mount_options = '{options}'")).unwrap();
        observer.signal(libc::SIGHUP);
    };
    reload("subtree=/app");
    eventually("the mount accepts writes", SOON, || write().code == Some(0));
    sh(&format!("grep -F ' {} ' /proc/mounts | grep noexec", mount.display()));
    reload("subtree=/lock");
    observer.wait_for_log("only ro and noexec can change");
    observer.stop();
    expect_notification("STOPPING=1");
}

#[test]
fn settings_are_validated_before_bootstrap() {
    let daemon = Daemon::new();
    let serve = daemon.command();
    let check = |more: &str| try_sh(&format!("{serve} --check {more}"), SOON);
    let ran = check("");
    assert!(ran.code == Some(0) && ran.out.contains("solo can start"), "{ran:?}");
    assert!(!daemon.path("data/identity").exists() && !daemon.path("m").exists());

    let data = quoted(&daemon.path("data"));
    fails(&check(&format!("--mount {data}/m")), "inside the data directory");
    fails(&check(&format!("--data {}/d", quoted(&daemon.path("m")))), "inside the mount");
    fails(&check("--key /nowhere/key"), "/nowhere/key");
    fails(&check("-o huge"), "unknown mount option \"huge\"");
    fails(&check("-o remount"), "remount is for mount(8)");
    fails(&check("--advertise 0.0.0.0:1"), "other replicas cannot reach");
    let wrong = format!("KEEPFS_OP_TIMEOUT=5 {serve} --check");
    fails(&try_sh(&wrong, SOON), "KEEPFS_OP_TIMEOUT=5: \"5\" is not a duration");
    let restic = "KEEPFS_RESTIC_LISTEN=8000 KEEPFS_RESTIC_CERTIFICATE=/etc/passwd";
    fails(&try_sh(&format!("{restic} {serve} --check"), SOON), "restic_certificate /etc/passwd");
    // All errors are reported, one per line.
    let ran = try_sh(&format!("KEEPFS_LOG=inof {serve} --check --key /nowhere/key -o huge"), SOON);
    // Ignore warnings about the test run's own `KEEPFS_` variables.
    let errors = ran.err.lines().filter(|line| !line.contains("is not a known setting"));
    assert_eq!(errors.count(), 3, "{ran:?}");
    fails(&try_sh(&format!("KEEPFS_LOG=inof {serve}"), SOON), "\"inof\" is not a log level");
    fails(&try_sh(&format!("{serve} -o huge"), SOON), "unknown mount option \"huge\"");
    fs::write(daemon.path("data/others"), "").unwrap();
    fails_with(1, &try_sh(&serve, SOON), "holds unrelated files");
    assert!(!daemon.path("data/identity").exists());
}

#[test]
fn sighup_reloads_the_settings() {
    if !can_mount() || !has_programs(&["setsid", "umount"]) {
        return;
    }
    let mut daemon = Daemon::new();
    daemon.start(&[("KEEPFS_OP_TIMEUT", "5s")]);
    daemon.wait_for_log("KEEPFS_OP_TIMEUT is not a known setting");
    let mount = quoted(&daemon.path("m"));
    let reload = |daemon: &Daemon, more: &str, expected: &str| {
        let address = &daemon.address;
        daemon.configure(&format!("listen = {address:?}\n{more}"));
        daemon.signal(libc::SIGHUP);
        daemon.wait_for_log(expected);
    };
    reload(
        &daemon,
        "mount_options = \"ro\"\nop_timeout = \"7s\"",
        "restart keepfs to change listen, advertise, bootstrap, op_timeout\n",
    );
    let ran = try_sh(&format!("touch {mount}/new"), SOON);
    assert!(ran.err.contains("Read-only"), "{ran:?}");
    reload(&daemon, "op_timeout = 7", "cannot reload the settings; keeping the old ones");
    // A reload also restores an unmounted mount.
    sh(&format!("umount {mount}"));
    daemon.wait_for_log("was unmounted from outside");
    reload(&daemon, "log = \"error\"", "reloaded the settings");
    eventually("the tree is mounted again", SOON, || {
        try_sh(&format!("touch {mount}/new"), SOON).code == Some(0)
    });
    daemon.stop();
    assert!(!daemon.log().contains("stopping"), "the log level was not reloaded: {}", daemon.log());
}

#[test]
fn a_path_in_a_mount_selects_its_daemon_and_a_dead_one_is_reported() {
    if !can_mount() || !has_programs(&["setsid"]) {
        return;
    }
    let mut daemon = Daemon::new();
    daemon.start(&[]);
    let mount = quoted(&daemon.path("m"));
    let status = |path: &str| {
        let ran = try_sh(&format!("cd {mount}; {KEEPFS} status --json {path}"), SOON);
        (ran.code, serde_json::from_str::<serde_json::Value>(&ran.out).unwrap())
    };
    sh(&format!("mkdir -p {mount}/some/where"));
    for path in ["some/where", ".", &mount, &quoted(&daemon.path("data"))] {
        let (code, report) = status(path);
        assert_eq!((code, report["name"].as_str()), (Some(0), Some("solo")), "{path}");
    }
    let output = sh(&format!(
        "cd {mount}; mkdir q; {KEEPFS} role q sequential; {KEEPFS} create q/job- work; {KEEPFS} create plain
         {KEEPFS} create plain 2>&1 || true; cat q/job-*"
    ));
    let lines: Vec<&str> = output.lines().collect();
    assert!(lines[0].starts_with("q/job-00") && lines[0].len() == "q/job-".len() + 10, "{output}");
    assert_eq!(lines[1..], ["plain", "keepfs: plain already exists", "work"]);

    daemon.signal(libc::SIGKILL);
    let _ = daemon.process.take().unwrap().wait();
    let ran = try_sh(&format!("{KEEPFS} status --json {mount}"), SOON);
    let report: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(
        (ran.code, report["at"].as_str().map(Path::new)),
        (Some(1), Some(&*daemon.path("m")))
    );
    assert!(report["error"].as_str().unwrap().contains("has died"), "{report}");
}

/// `keepfs install --root` stages a working binary, unit files, man pages and completions.
#[test]
fn a_package_has_all_that_a_host_needs() {
    let dir = tempfile::tempdir().unwrap();
    let root = quoted(dir.path());
    let output = sh(&format!("{KEEPFS} install --root {root} --prefix /usr"));
    for path in [
        "usr/bin/keepfs",
        "usr/lib/systemd/system/keepfs.service",
        "usr/lib/systemd/system/keepfs-mount.service",
        "usr/lib/tmpfiles.d/keepfs.conf",
        "usr/share/man/man1/keepfs.1",
        "usr/share/man/man1/keepfs-member-remove.1",
        "usr/share/man/man8/mount.keepfs.8",
        "usr/share/bash-completion/completions/keepfs",
        "usr/share/zsh/site-functions/_keepfs",
        "usr/share/fish/vendor_completions.d/keepfs.fish",
    ] {
        assert!(dir.path().join(path).exists() && output.contains(path), "{path}: {output}");
    }
    let unit =
        fs::read_to_string(dir.path().join("usr/lib/systemd/system/keepfs.service")).unwrap();
    assert!(unit.contains("ExecStart=/usr/bin/keepfs serve\n"), "{unit}");
    assert_eq!(
        fs::read_link(dir.path().join("sbin/mount.keepfs")).unwrap(),
        Path::new("/usr/bin/keepfs")
    );
    sh(&format!(
        "bash -n {root}/usr/share/bash-completion/completions/keepfs; {root}/usr/bin/keepfs --version"
    ));
    let page = fs::read_to_string(dir.path().join("usr/share/man/man1/keepfs-serve.1")).unwrap();
    assert!(page.contains("\\-\\-bootstrap") && !page.contains("replay"), "{page}");
}

#[test]
fn doctor_reports_real_problems_only() {
    if !can_mount() || !support::can_make_namespaces() || !has_programs(&["faketime"]) {
        return;
    }
    let mut cluster = support::cluster::Cluster::start(3);
    let observer = support::guest::ObserverProcess::start(&cluster, "g", &[]);
    cluster.sh(&format!("{KEEPFS} doctor {}", observer.mount.display()));

    let doctor = format!("{KEEPFS} doctor {}/lock", observer.mount.display());
    let wait_for_finding = |cluster: &support::cluster::Cluster, script: &str, finding: &str| {
        eventually(finding, SOON, || {
            let ran = cluster.try_sh(script, SOON);
            ran.code == Some(1) && ran.out.contains(finding)
        });
    };
    wait_for_finding(
        &cluster,
        &format!("chmod 755 $a/../g.state; {doctor}"),
        "this host's certificate",
    );
    cluster.sh("chmod 700 $a/../g.state; chmod 644 $a/../data/b/key");
    wait_for_finding(&cluster, &format!("{KEEPFS} doctor $b/lock"), "chmod 600");
    // The daemon polls its key file, so its own warning begins and ends after the doctor's.
    wait_for_finding(&cluster, &format!("{KEEPFS} doctor $b/lock"), "key of b is wrong");
    cluster.sh(&format!(
        "$({KEEPFS} doctor $b/lock | grep -oP '> \\Kchmod 600 .*')
        while {KEEPFS} doctor $b/lock | grep chmod; do sleep 0.1; done"
    ));
    cluster.replicas[2].stop();
    wait_for_finding(&cluster, &doctor, "`keepfs member replace c`");
    cluster.replicas[2].program = cluster.dir.path().join("ahead");
    cluster.sh(&format!(
        r#"cd $a/..; printf '%s\n' '#!/bin/sh' "export LD_PRELOAD='"'{}'"'" \
               'FAKETIME=+1h FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec {KEEPFS} "$@"' > ahead
           chmod 755 ahead data/a"#,
        support::LIBFAKETIME
    ));
    cluster.run(&[2]);
    cluster.wait_ready();
    // This file alone fills 95 % of the limit. The deleted files of earlier probes may or may not
    // be freed yet, so the limit is set afterwards.
    cluster.sh(&format!(
        "head -c 1000000 /dev/urandom > $a/f; {KEEPFS} limits --at $a --tree-size 1MiB"
    ));
    let soon = Duration::from_secs(60);
    // Without a directory, `doctor` examines every mount. Those of other tests may be paused.
    let doctor = format!(
        r#"a=$a unshare --mount sh -c '
           findmnt -rn -t fuse.keepfs -o TARGET | grep -vxF $a | xargs -r -n 1 umount -lc
           mount -t tmpfs run /run; mount -t tmpfs etc /etc; : > /etc/updatedb.conf
           {KEEPFS} doctor'"#
    );
    for finding in ["enable NTP on c", "chmod 700", "limits --tree-size", "PRUNEFS"] {
        eventually(finding, soon, || cluster.try_sh(&doctor, soon).out.contains(finding));
    }
}

#[test]
fn unusable_paths_fail_both_the_check_and_the_start() {
    if !can_mount() {
        return;
    }
    let (daemon, other) = (Daemon::new(), support::cluster::Cluster::start(1));
    let serve = format!("cd {}; {} --key data/key", quoted(daemon.dir.path()), daemon.command());
    let invalid_flags = [
        ("--mount keepfs.toml", "not a directory"),
        ("--data $a/data", "is inside the keepfs mount"),
        ("--data $a/..", "holds unrelated files"),
    ];
    for (flags, expected) in invalid_flags {
        for (check, code) in [("--check", WRONG_SETTINGS), ("", 1)] {
            fails_with(code, &other.try_sh(&format!("{serve} {flags} {check}"), SOON), expected);
        }
    }
    assert!(!daemon.path("data/identity").exists() && !other.path(0, "data").exists());
    let output = sh(&format!("export KEEPFS_MUONT=m; {serve} --check 2>&1"));
    assert!(output.contains("KEEPFS_MUONT is not a known setting"), "{output}");
}

#[test]
fn the_check_finds_what_a_start_finds_and_accepts_a_running_replica() {
    if !can_mount() {
        return;
    }
    let running = support::cluster::Cluster::start(1);
    let taken = &running.replicas[0].address;
    let free = support::free_port();

    for (command, expected) in [
        ("$serve --data keepfs.toml/data".to_owned(), "keepfs.toml"),
        ("$serve --mount /proc/sys/fs".to_owned(), "mount elsewhere"),
        (format!("$serve --mount {}", quoted(&running.replicas[0].mount)), "mounted here already"),
        (format!("$serve --http {taken}"), "in use"),
        (format!("$serve --zookeeper {taken}"), "in use"),
        (format!("KEEPFS_RESTIC_LISTEN={free} $serve --http {free}"), "restic"),
        ("mkdir data/log; touch data/log/1; $serve".to_owned(), "no `identity` file"),
    ] {
        for (check, code) in [("--check", WRONG_SETTINGS), ("", 1)] {
            let daemon = Daemon::new();
            let serve = format!("{} --key data/key {check}", daemon.command());
            let script = format!("cd {}; {command}", quoted(daemon.dir.path()));

            fails_with(code, &try_sh(&script.replace("$serve", &serve), SOON), expected);
        }
    }

    let data = quoted(&running.replicas[0].data);
    let check =
        format!("{KEEPFS} serve --check --name a --data {data} --listen {taken} --mount $a");
    running.sh(&check);

    // Earlier kernels do not show a descriptor's inode.
    if !support::needs::linux_is_at_least([5, 14]) {
        return;
    }
    let other_program = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let changed = format!("{check} --http {}", other_program.local_addr().unwrap());
    fails_with(WRONG_SETTINGS, &running.try_sh(&changed, SOON), "in use");
}

#[test]
fn logs_and_listings_identify_members_by_name() {
    if !can_mount() {
        return;
    }
    let mut cluster = support::cluster::Cluster::start(3);
    cluster.replicas[0].stop();
    cluster.run(&[0]);
    cluster.wait_ready();
    for replica in &cluster.replicas {
        let log = quoted(&replica.log());
        assert_eq!(sh(&format!(r"grep -E 'replica ([0-9]|(.) \(\2\))' {log} || test $? = 1")), "");
    }
    for (file, host) in [("sessions", "\"c\""), ("locks", "\"b\"")] {
        let text = cluster.sh(&format!("flock $b/f cat $b/.keepfs/{file}.json"));
        assert!(text.parse::<serde_json::Value>().is_ok() && text.contains(host), "{text}");
    }
}
