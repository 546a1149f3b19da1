//! A cluster of `keepfs serve` processes, each with its own mount.

use super::plan::{TEST_VARIABLE, has_short_timeouts};
use super::{KEEPFS, delay, detach, eventually, free_address, guest, key, node, send, shell};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Environment variables for a daemon, as (name, value).
pub type Settings = &'static [(&'static str, &'static str)];

/// Timeouts that are short enough to wait for, and long enough for two busy cores.
const SHORT_TIMEOUTS: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "3s"),
    ("KEEPFS_SESSION_TIMEOUT", "4s"),
    ("KEEPFS_ELECTION_TIMEOUT", "1s"),
];

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Long timeouts, so that a pause of a few seconds causes no election and expires no session.
pub const LONG_TIMEOUTS: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ("KEEPFS_ELECTION_TIMEOUT", "10s"),
    ("KEEPFS_HEARTBEAT", "100ms"),
];

/// Returns the settings of a test that names none: the shipped ones, unless the plan says that it
/// waits for a timeout.
pub fn default_settings() -> Settings {
    if has_short_timeouts() { SHORT_TIMEOUTS } else { &[] }
}

/// Returns the `op_timeout` of [`default_settings`].
pub fn op_timeout() -> Duration {
    if has_short_timeouts() { Duration::from_secs(3) } else { node::defaults().op_timeout.0 }
}

/// Returns the setting that keeps a daemon from mailing this machine's root, for what runs outside
/// the namespaces of a test. Those hide the machine's sendmail, and can have their own.
pub fn without_mail() -> Option<(&'static str, &'static str)> {
    let is_exposed = std::env::var_os(TEST_VARIABLE).is_none();
    (is_exposed && Path::new("/usr/sbin/sendmail").exists()).then_some(("KEEPFS_NOTIFY", "off"))
}

const ELECTION_WAIT: Duration = Duration::from_secs(60);

/// Daemon processes and their temporary directory. Dropping it kills and unmounts them.
pub struct Cluster {
    /// The daemons whose mounts the test uses. They may be observers.
    pub replicas: Vec<Replica>,
    /// The voting replicas after a switch to observers; empty before.
    voters: Vec<Replica>,
    pub dir: tempfile::TempDir,
}

/// How a daemon enters the cluster on its first start.
enum StartMode {
    Bootstrap,
    Join { address: String },
    Observe { token: String, options: Vec<String> },
}

/// One daemon process with its mount: a replica or an observer.
pub struct Replica {
    pub name: &'static str,
    pub address: String,
    /// The proxy through which its peers reach it, if any.
    proxy: Option<String>,
    pub data: PathBuf,
    pub mount: PathBuf,
    /// The binary for the next start.
    pub program: PathBuf,
    /// The network namespace that the daemon runs in, if any.
    pub namespace: Option<String>,
    /// The address of its ZooKeeper listener at the next start, if any.
    pub zookeeper: Option<String>,
    /// The address of its HTTP port at the next start, if any.
    pub http: Option<String>,
    /// Replaces the log in the data directory at the next start.
    pub log_file: Option<PathBuf>,
    /// The environment of the next start.
    pub settings: Settings,
    entry: StartMode,
    process: Option<Child>,
}

impl Cluster {
    /// Starts `count` replicas on loopback, and waits until their mounts are writable.
    pub fn start(count: usize) -> Cluster {
        Cluster::start_with(count, default_settings())
    }

    pub fn start_with(count: usize, settings: Settings) -> Cluster {
        Cluster::start_as(Path::new(KEEPFS), count, settings)
    }

    /// Starts `count` replicas that run the binary `program`.
    pub fn start_as(program: &Path, count: usize, settings: Settings) -> Cluster {
        let addresses = (0..count).map(|_| (free_address(), None)).collect();
        Cluster::of(program, addresses, settings)
    }

    /// Returns the binary that `KEEPFS_TEST_PROGRAM` names, or Cargo's.
    pub fn chosen_program() -> PathBuf {
        std::env::var_os("KEEPFS_TEST_PROGRAM").unwrap_or_else(|| KEEPFS.into()).into()
    }

    /// Starts `count` replicas of [`Cluster::chosen_program`].
    pub fn start_chosen(count: usize, settings: Settings) -> Cluster {
        let cluster = Cluster::start_as(&Cluster::chosen_program(), count, settings);
        cluster.wait_for_latest_level();
        cluster
    }

    /// Starts one replica for each (address, network namespace).
    pub fn at(addresses: Vec<(String, Option<String>)>) -> Cluster {
        Cluster::of(Path::new(KEEPFS), addresses, default_settings())
    }

    /// Creates the replicas' directories and keys without starting any process.
    pub fn prepare(
        program: &Path,
        addresses: Vec<(String, Option<String>)>,
        settings: Settings,
    ) -> Cluster {
        let dir = tempfile::Builder::new().prefix("keepfs-test-").tempdir().unwrap();
        let replicas = NAMES.into_iter().zip(addresses);
        let replicas = replicas.map(|(name, (address, namespace))| {
            let mut replica = Replica::new(dir.path(), name, program, settings);
            (replica.address, replica.namespace) = (address, namespace);
            replica.proxy = delay::between_servers(&replica.address);
            key::write_key(&replica.data);
            fs::create_dir(&replica.mount).unwrap();
            replica
        });
        Cluster { replicas: replicas.collect(), voters: Vec::new(), dir }
    }

    /// Like [`Cluster::at`], with the given binary and settings.
    pub fn of(
        program: &Path,
        addresses: Vec<(String, Option<String>)>,
        settings: Settings,
    ) -> Cluster {
        let mut cluster = Cluster::prepare(program, addresses, settings);
        let all: Vec<usize> = (0..cluster.replicas.len()).collect();
        cluster.run(&all);
        cluster.wait_ready();
        if program == Path::new(KEEPFS) {
            cluster.wait_for_latest_level();
        }
        cluster
    }

    /// Waits until a new cluster, which starts at the lowest feature level, has the latest.
    fn wait_for_latest_level(&self) {
        for replica in &self.replicas {
            eventually("the feature level is the latest", Duration::from_secs(60), || {
                replica.status().is_some_and(|status| status["level"] == keepfs::tree::LEVEL)
            });
        }
    }

    /// Replaces each of [`Cluster::replicas`] with an observer. The replicas keep running.
    pub(super) fn switch_to_observers(&mut self) {
        let observer = |replica: &Replica| replica.observer(guest::token(self, 0), Vec::new());
        let observers = self.replicas.iter().map(observer).collect();
        self.voters = std::mem::replace(&mut self.replicas, observers);
        self.run(&(0..self.replicas.len()).collect::<Vec<_>>());
        self.wait_ready();
    }

    /// Starts an observer in `namespace`, and appends it to [`Cluster::replicas`]. `options` go to
    /// `keepfs mount`.
    pub fn add_observer(&mut self, namespace: Option<String>, options: Vec<String>) {
        let name = NAMES[self.replicas.len()];
        let first = &self.replicas[0];
        let (program, settings) = (first.program.clone(), first.settings);
        let token = format!("{} token --role mount --at {}", quoted(&program), quoted(&first.data));
        let mut observer = Replica::new(self.dir.path(), name, &program, settings);
        observer.entry = StartMode::Observe { token: shell::sh(&token), options };
        observer.namespace = namespace;
        fs::create_dir(&observer.data).unwrap();
        observer.run("");
        observer.wait_ready();
        self.replicas.push(observer);
    }

    /// Returns the voting replica `index`, even after a switch to observers.
    pub fn voter(&self, index: usize) -> &Replica {
        self.voters.get(index).unwrap_or(&self.replicas[index])
    }

    /// Starts a new replica and joins it to the cluster.
    pub fn join(&mut self) {
        let name = NAMES[self.replicas.len()];
        let mut replica =
            Replica::new(self.dir.path(), name, Path::new(KEEPFS), default_settings());
        replica.entry = StartMode::Join { address: self.replicas[0].address.clone() };
        replica.address = free_address();
        key::write_key(&replica.data);
        fs::create_dir(&replica.mount).unwrap();
        replica.run("");
        replica.wait_ready();
        self.replicas.push(replica);
    }

    /// Starts replica `index`, whose data directory is empty, and joins it through replica `via`.
    pub fn rejoin(&mut self, index: usize, via: usize) {
        let address = self.replicas[via].address.clone();
        let replica = &mut self.replicas[index];
        replica.entry = StartMode::Join { address };
        replica.run("");
        replica.wait_ready();
    }

    /// Starts the given replicas without waiting for their mounts.
    pub fn run(&mut self, indexes: &[usize]) {
        let member = |replica: &Replica| {
            format!("{}={}", replica.name, replica.proxy.as_ref().unwrap_or(&replica.address))
        };
        let initial_members = self.replicas.iter().map(member).collect::<Vec<_>>().join(",");
        for index in indexes {
            self.replicas[*index].run(&initial_members);
        }
    }

    /// Waits until the mount of every running replica is writable.
    pub fn wait_ready(&mut self) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.process.is_some()) {
            replica.wait_ready();
        }
    }

    /// Returns `path` inside the mount of replica `index`.
    pub fn path(&self, index: usize, path: &str) -> PathBuf {
        self.replicas[index].mount.join(path)
    }

    /// Runs a script that must succeed, with `$a`, `$b`, `$c`, ... set to the mount points. Returns
    /// its output.
    pub fn sh(&self, script: &str) -> String {
        shell::sh(&format!("{}{script}", self.names()))
    }

    pub fn try_sh(&self, script: &str, timeout: Duration) -> shell::ScriptResult {
        shell::try_sh(&format!("{}{script}", self.names()), timeout)
    }

    pub fn background(&self, script: &str) -> shell::Background {
        shell::background(&format!("{}{script}", self.names()))
    }

    /// Returns the shell assignments that set `$a`, `$b`, ... to the mount points.
    fn names(&self) -> String {
        let name = |replica: &Replica| format!("{}={}\n", replica.name, replica.mount.display());
        self.replicas.iter().map(name).collect()
    }

    /// Waits until replica `reporter` reports a leader, and returns the leader's index.
    pub fn leader(&self, reporter: usize) -> usize {
        let mut leader = None;
        eventually("one of the replicas leads", ELECTION_WAIT, || {
            let status = self.replicas[reporter].status().unwrap_or_default();
            leader = self.replicas.iter().position(|replica| status["leader"] == replica.name);
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Makes replica `index` the leader, and waits until every replica reports that. Until then, a
    /// replica of commit 2c98fab can fail `echo x > f` with EROFS.
    pub fn transfer_leadership(&self, index: usize) {
        let name = self.replicas[index].name;
        let transfer = format!("{KEEPFS} member transfer {name} --at ${name}");

        // On a busy machine, a transfer can be refused or be followed by an election.
        eventually(&transfer, ELECTION_WAIT, || {
            (self.leader(index) == index || self.try_sh(&transfer, ELECTION_WAIT).code == Some(0))
                && (0..self.replicas.len()).all(|reporter| self.leader(reporter) == index)
        });
    }
}

impl Replica {
    /// Describes a founding replica without an address, with directories in `dir`.
    fn new(dir: &Path, name: &'static str, program: &Path, settings: Settings) -> Replica {
        Replica {
            name,
            address: String::new(),
            proxy: None,
            data: dir.join("data").join(name),
            mount: dir.join(name),
            program: program.to_owned(),
            namespace: None,
            zookeeper: None,
            http: None,
            log_file: None,
            entry: StartMode::Bootstrap,
            settings,
            process: None,
        }
    }

    /// Prepares an observer with this replica's name, and with directories next to its own.
    fn observer(&self, token: String, options: Vec<String>) -> Replica {
        let [data, mount] = [&self.data, &self.mount].map(|path| path.with_extension("observer"));
        fs::create_dir(&data).unwrap();
        let (program, namespace) = (self.program.clone(), self.namespace.clone());
        let (address, entry, process) =
            (String::new(), StartMode::Observe { token, options }, None);
        Replica {
            address,
            proxy: None,
            data,
            mount,
            program,
            namespace,
            entry,
            process,
            zookeeper: None,
            http: None,
            log_file: None,
            ..*self
        }
    }

    fn run(&mut self, initial_members: &str) {
        assert!(self.process.is_none(), "{} is already running", self.name);
        let mut command = match &self.namespace {
            None => Command::new(&self.program),
            Some(namespace) => {
                // `ip netns exec` would create a mount namespace, which hides the mount from the
                // test.
                let mut command = Command::new("nsenter");
                command.arg(format!("--net=/run/netns/{namespace}")).arg(&self.program);
                command
            }
        };
        let log = File::options().create(true).append(true).open(self.log()).unwrap();
        match &self.entry {
            StartMode::Observe { token, options } => {
                command.arg("mount").args(options).args([token, "--state"]).arg(&self.data)
            }
            _ => self.serve(&mut command, initial_members),
        };
        command.arg(&self.mount).args(["--name", self.name]);
        command.args(self.zookeeper.iter().flat_map(|address| ["--zookeeper", address]));
        command.args(self.http.iter().flat_map(|address| ["--http", address]));
        command.envs(without_mail()).envs(self.settings.iter().copied()).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    fn serve<'a>(&self, command: &'a mut Command, initial_members: &str) -> &'a mut Command {
        command.args(["serve", "--listen", &self.address]);
        command.args(self.proxy.iter().flat_map(|address| ["--advertise", address]));
        // Replicas of other clusters have the same names, and would share the default directory.
        command.env("KEEPFS_RUN", self.mount.with_file_name(".run"));
        // Otherwise the tree's node would appear at any point of a test, depending on the load.
        if self.program == Path::new(KEEPFS) {
            command.env("KEEPFS_TREE_BACKUP", "0s");
        }
        match &self.entry {
            _ if self.data.join("identity").exists() => {}
            StartMode::Join { address } => drop(command.args(["--join", address])),
            _ => drop(command.args(["--bootstrap", initial_members])),
        }
        command.arg("--data").arg(&self.data).arg("--mount")
    }

    /// Returns the path of the file that receives the daemon's stdout and stderr.
    pub fn log(&self) -> PathBuf {
        self.log_file.clone().unwrap_or_else(|| self.data.join("keepfs.log"))
    }

    /// Returns the log of a running replica, with every line about what has happened so far.
    pub fn current_log(&self) -> String {
        self.catch_up();
        fs::read_to_string(self.log()).unwrap()
    }

    /// Waits until the log contains `text`.
    pub fn wait_for_log(&self, text: &str) {
        let has_text = || fs::read_to_string(self.log()).unwrap().contains(text);
        eventually(&format!("the log has {text:?}"), ELECTION_WAIT, has_text);
    }

    /// Returns the daemon's pid. `nsenter` execs the daemon, so it has the same pid.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the replica is running").id()
    }

    /// Returns the daemon's anonymous resident memory in KiB, or `None` once it has exited.
    pub fn memory_kib(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        line.split_whitespace().next()?.parse().ok()
    }

    pub fn signal(&self, signal: i32) {
        send(self.pid(), signal);
    }

    /// Returns the exit status if the process has ended by itself. It can then be started again.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().unwrap()?;
        self.process = None;
        Some(status)
    }

    /// Kills the daemon with SIGKILL and reaps it.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Kills the daemon's guards, which would otherwise end a test that still holds a ticket. The
    /// daemon is stopped first, so that it starts no new ones.
    fn kill_guards(&mut self) {
        let Some(daemon) = self.process.as_mut() else { return };
        if !matches!(daemon.try_wait(), Ok(None)) {
            return;
        }
        send(daemon.id(), libc::SIGSTOP);

        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        let threads = fs::read_dir(format!("/proc/{}/task", daemon.id())).into_iter().flatten();
        let children =
            String::from_iter(threads.flatten().map(|it| read(it.path().join("children"))));

        for child in children.split_whitespace() {
            if read(format!("/proc/{child}/comm").into()) == "lock-guard\n" {
                send(child.parse().unwrap(), libc::SIGKILL);
            }
        }
    }

    /// Sends SIGTERM and returns the exit code, or `None` if the daemon was not running or died of
    /// a signal.
    pub fn stop(&mut self) -> Option<i32> {
        let mut process = self.process.take()?;
        send(process.id(), libc::SIGTERM);
        let mut code = None;
        eventually("the replica exits after SIGTERM", Duration::from_secs(20), || {
            code = process.try_wait().unwrap();
            code.is_some()
        });
        code?.code()
    }

    /// Waits for the daemon to exit on its own, and returns its exit code and its log.
    pub fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let mut process = self.process.take().expect("the replica is running");
        let mut code = None;
        eventually("the replica exits on its own", Duration::from_secs(30), || {
            code = process.try_wait().unwrap();
            code.is_some()
        });
        (code.and_then(|code| code.code()), fs::read_to_string(self.log()).unwrap())
    }

    /// Returns `.keepfs/status.json`, or `None` if it cannot be read within 5 s.
    pub fn status(&self) -> Option<serde_json::Value> {
        let script = format!("cat {}", quoted(&self.mount.join(".keepfs/status.json")));
        let result = shell::try_sh(&script, Duration::from_secs(5));
        serde_json::from_str(&result.out).ok()
    }

    /// Waits until the mount is writable and reports a quorum. Panics if the daemon exits first.
    pub fn wait_ready(&mut self) {
        // While nothing is mounted, `touch` succeeds on the underlying directory. So check that the
        // mount is alive before and after it.
        let mount = quoted(&self.mount);
        let alive = format!(r#"grep -q '"quorum": *true' {mount}/.keepfs/status.json"#);
        let touch = format!("{alive} && touch -a {mount} && {alive}");
        let timeout = Duration::from_secs(60);
        let (log, mount) = (self.log(), self.mount.clone());
        let process = self.process.as_mut().expect("the replica is running");
        let is_mounted = || {
            let table = fs::read_to_string("/proc/self/mounts").unwrap();
            table.contains(&format!(" {} fuse.keepfs ", mount.display()))
        };
        eventually(&format!("the mount is writable; see {}", log.display()), timeout, || {
            if let Some(status) = process.try_wait().unwrap() {
                panic!("replica exited ({status}): {}", fs::read_to_string(&log).unwrap());
            }
            is_mounted() && shell::try_sh(&touch, Duration::from_secs(10)).code == Some(0)
        });
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.kill_guards();
        self.kill();
        detach(&self.mount);
        if std::thread::panicking() {
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(30)..].join("\n");
            eprintln!("--- last log lines of replica {}:\n{last}", self.name);
        }
    }
}

/// Quotes a path as one shell word.
pub fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
