//! Observers that run as `keepfs mount` processes.

use super::cluster::{Cluster, quoted};
use super::plan::has_short_timeouts;
use super::{KEEPFS, detach, eventually, send, shell};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// An observer process with its mount. Dropping it kills and unmounts it.
pub struct ObserverProcess {
    pub name: &'static str,
    pub mount: PathBuf,
    state: PathBuf,
    /// The join token and options for `keepfs mount`.
    arguments: Vec<String>,
    process: Option<Child>,
}

/// Returns a join token for one mount, issued by replica `issuer`.
pub fn token(cluster: &Cluster, issuer: usize) -> String {
    let data = quoted(&cluster.voter(issuer).data);
    shell::sh(&format!("{KEEPFS} token --role mount --at {data}")).trim().to_owned()
}

impl ObserverProcess {
    /// Starts an observer that enrolls with a new token, and waits until it is mounted.
    pub fn start(cluster: &Cluster, name: &'static str, options: &[&str]) -> ObserverProcess {
        ObserverProcess::enroll(cluster, name, &token(cluster, 0), options)
    }

    /// Like [`ObserverProcess::start`], with the given token.
    pub fn enroll(
        cluster: &Cluster,
        name: &'static str,
        token: &str,
        options: &[&str],
    ) -> ObserverProcess {
        let directory = cluster.dir.path();
        let mut arguments = vec![token.to_owned()];
        arguments.extend(options.iter().map(|option| option.to_string()));
        let (mount, state) = (directory.join(name), directory.join(format!("{name}.state")));
        let mut observer = ObserverProcess { name, mount, state, arguments, process: None };
        observer.run();
        observer
    }

    /// Starts a second observer from a copy of this one's state, like a cloned machine image.
    pub fn cloned(&self, name: &'static str) -> ObserverProcess {
        let mount = self.mount.with_file_name(name);
        let (state, arguments) = (mount.with_extension("state"), self.arguments.clone());
        shell::sh(&format!("cp -a {} {}", quoted(&self.state), quoted(&state)));
        let mut observer = ObserverProcess { name, mount, state, arguments, process: None };
        observer.run();
        observer
    }

    /// Starts the process. A restart reuses the stored certificate.
    pub fn spawn(&mut self) {
        let log = File::options().create(true).append(true).open(self.log()).unwrap();
        let mut command = Command::new(KEEPFS);
        command.arg("mount").args(["--name", self.name]).args(&self.arguments).arg(&self.mount);
        command.arg("--state").arg(&self.state).stdin(Stdio::null());
        command.envs(has_short_timeouts().then_some(("KEEPFS_OP_TIMEOUT", "5s")));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    /// Starts the process and waits until it is mounted.
    pub fn run(&mut self) {
        self.spawn();
        let mut process = self.process.take().expect("the observer runs");
        let log = self.log();
        eventually(
            &format!("the observer is mounted; see {}", log.display()),
            Duration::from_secs(60),
            || {
                if let Some(status) = process.try_wait().unwrap() {
                    panic!("observer exited ({status}): {}", fs::read_to_string(&log).unwrap());
                }
                // Read a file: the mount table also lists the dead mount of a killed process.
                fs::read_to_string(self.path(".keepfs/status")).is_ok()
            },
        );
        self.process = Some(process);
    }

    pub fn log(&self) -> PathBuf {
        self.mount.with_extension("log")
    }

    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.mount.join(path)
    }

    /// Returns `.keepfs/status.json`.
    pub fn status(&self) -> serde_json::Value {
        let script = format!("cat {}", quoted(&self.path(".keepfs/status.json")));
        let result = shell::try_sh(&script, Duration::from_secs(5));
        serde_json::from_str(&result.out).expect("the observer reports its status")
    }

    /// Returns the index of the replica that this observer follows, if any.
    pub fn follows(&self, cluster: &Cluster) -> Option<usize> {
        let role = self.status()["role"].as_str().unwrap().to_owned();
        let followed = role.strip_prefix("observer of ").unwrap();
        cluster.replicas.iter().position(|replica| replica.name == followed)
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the observer runs").id()
    }

    pub fn signal(&self, signal: i32) {
        self.process.iter().for_each(|process| send(process.id(), signal));
    }

    /// Kills the process with SIGKILL and reaps it.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Waits for the process to exit on its own, and returns its exit code.
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        let process = self.process.as_mut().expect("the observer runs");
        let mut status = None;
        eventually("the observer exits on its own", Duration::from_secs(30), || {
            status = process.try_wait().unwrap();
            status.is_some()
        });

        self.process = None;
        status?.code()
    }

    /// Sends SIGTERM and returns the exit code, or `None` if the process was not running or died of
    /// a signal.
    pub fn stop(&mut self) -> Option<i32> {
        let mut process = self.process.take()?;
        send(process.id(), libc::SIGTERM);
        let mut code = None;
        eventually("the observer exits after SIGTERM", Duration::from_secs(20), || {
            code = process.try_wait().unwrap();
            code.is_some()
        });
        code?.code()
    }
}

impl Drop for ObserverProcess {
    fn drop(&mut self) {
        self.kill();
        detach(&self.mount);
        if std::thread::panicking() {
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(30)..].join("\n");
            eprintln!("--- last log lines of observer {}:\n{last}", self.name);
        }
    }
}
