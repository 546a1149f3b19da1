//! The backup programs under comparison.

use super::cpu;
use super::support::cluster::{Cluster, LONG_TIMEOUTS, quoted};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// A backup program. Each operation returns the CPU seconds that it used.
pub trait Program {
    fn name(&self) -> &'static str;
    /// Backs up a file's bytes as a stream.
    fn stream(&mut self, file: &Path) -> io::Result<f64>;
    /// Reads back the last stream.
    fn read(&mut self) -> io::Result<f64>;
    /// Backs up a directory: in full if `all` is set, or else incrementally.
    fn files(&mut self, directory: &Path, all: bool) -> io::Result<f64>;
}

/// A keepfs cluster. Backups are written on the first replica and read on the last.
pub struct Keepfs(Cluster);

impl Keepfs {
    pub fn start(replicas: usize) -> io::Result<Keepfs> {
        let cluster = Cluster::start_chosen(replicas, LONG_TIMEOUTS);
        // Create the repositories now, as for the other programs.
        for node in ["stream", "files"] {
            fs::create_dir(cluster.path(0, &format!("backup/node/{node}")))?;
            fs::write(cluster.path(0, &format!("backup/node/{node}/backup")), "first")?;
        }
        Ok(Keepfs(cluster))
    }

    /// Runs a shell script and returns the CPU seconds that all daemons used meanwhile.
    fn measured(&self, script: &str) -> io::Result<f64> {
        let used = || -> io::Result<u64> {
            self.0.replicas.iter().map(|replica| cpu::used(replica.pid())).sum()
        };
        let before = used()?;
        let (first, last) = (&self.0.replicas[0], &self.0.replicas[self.0.replicas.len() - 1]);
        let names = format!("first={} last={}; ", quoted(&first.mount), quoted(&last.mount));
        let command = format!("set -e; {names} {script}");
        let status = Command::new("sh").args(["-c", &command]).status()?;
        assert!(status.success(), "{script}: {status}; see {}", first.log().display());
        Ok((used()? - before) as f64 / 1e9)
    }

    /// Returns each daemon's peak resident memory, in MiB.
    pub fn peak_resident_mib(&self) -> Vec<u64> {
        let peak_kib = |pid: u32| -> Option<u64> {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            let line = status.lines().find(|line| line.starts_with("VmHWM:"))?.to_owned();
            line.split_whitespace().nth(1)?.parse::<u64>().ok()
        };
        self.0
            .replicas
            .iter()
            .map(|replica| peak_kib(replica.pid()).unwrap_or_default() >> 10)
            .collect()
    }

    /// Counts the pack, index and snapshot files in the streams' repository.
    pub fn repository_files(&self) -> io::Result<usize> {
        let root = self.0.replicas[0].data.join("backup/node/stream");
        let mut count = 0;
        for entry in fs::read_dir(root.join("data"))? {
            count += fs::read_dir(entry?.path())?.count();
        }
        for directory in ["index", "snapshots"] {
            count += fs::read_dir(root.join(directory))?.count();
        }
        Ok(count)
    }
}

impl Program for Keepfs {
    fn name(&self) -> &'static str {
        "keepfs"
    }

    fn stream(&mut self, file: &Path) -> io::Result<f64> {
        self.measured(&format!("cat {} > $first/backup/node/stream/backup", quoted(file)))
    }

    fn read(&mut self) -> io::Result<f64> {
        self.measured("cat $last/backup/node/stream/backup > /dev/null")
    }

    fn files(&mut self, directory: &Path, all: bool) -> io::Result<f64> {
        if all {
            let line =
                format!("full path={}\nincrement path={}\n", quoted(directory), quoted(directory));
            fs::write(self.0.path(0, "backup/node/files/strategy"), line)?;
        }
        let kind = if all { "full" } else { "increment" };
        self.measured(&format!("echo {kind} > $first/backup/node/files/run"))
    }
}

/// An external program's two repositories, for streams and for files, and its environment.
struct External {
    streams: String,
    files: String,
    variables: Vec<(&'static str, String)>,
}

impl External {
    fn new(program: &str, scratch: &Path, variables: [(&'static str, String); 2]) -> External {
        let repository =
            |kind: &str| scratch.join(format!("{program}-{kind}")).display().to_string();
        External {
            streams: repository("streams"),
            files: repository("files"),
            variables: variables.into(),
        }
    }

    /// Runs the program with `input` as standard input, discards its output and returns its CPU
    /// seconds.
    fn run(&self, program: &str, arguments: &[&str], input: Option<&Path>) -> io::Result<f64> {
        let mut command = Command::new(program);
        command.args(arguments).envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.stdin(match input {
            Some(file) => File::open(file)?.into(),
            None => Stdio::null(),
        });
        let before = children_cpu_seconds();
        let status = command.stdout(Stdio::null()).status()?;
        assert!(status.success(), "{program} {arguments:?}: {status}");
        Ok(children_cpu_seconds() - before)
    }
}

/// Returns the CPU seconds used by all terminated child processes.
fn children_cpu_seconds() -> f64 {
    // SAFETY: all zeros is a valid `rusage`, and the call only writes to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage);
        usage
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    seconds(usage.ru_utime) + seconds(usage.ru_stime)
}

pub struct Restic(External);

impl Restic {
    pub fn start(scratch: &Path) -> io::Result<Restic> {
        let cache = scratch.join("restic-cache").display().to_string();
        let variables = [("RESTIC_PASSWORD", "any".to_owned()), ("RESTIC_CACHE_DIR", cache)];
        let external = External::new("restic", scratch, variables);
        for repository in [&external.streams, &external.files] {
            external.run("restic", &["-q", "-r", repository, "init"], None)?;
        }
        Ok(Restic(external))
    }
}

impl Program for Restic {
    fn name(&self) -> &'static str {
        "restic"
    }

    fn stream(&mut self, file: &Path) -> io::Result<f64> {
        let arguments = ["-q", "-r", &self.0.streams, "backup", "--stdin"];
        self.0.run("restic", &arguments, Some(file))
    }

    fn read(&mut self) -> io::Result<f64> {
        self.0.run("restic", &["-q", "-r", &self.0.streams, "dump", "latest", "/stdin"], None)
    }

    fn files(&mut self, directory: &Path, all: bool) -> io::Result<f64> {
        let directory = directory.to_string_lossy();
        let mut arguments = vec!["-q", "-r", &self.0.files, "backup", &directory];
        arguments.extend(all.then_some("--force"));
        self.0.run("restic", &arguments, None)
    }
}

pub struct Borg {
    external: External,
    archives: usize,
}

impl Borg {
    pub fn start(scratch: &Path) -> io::Result<Borg> {
        let base = scratch.join("borg-base").display().to_string();
        let variables = [("BORG_PASSPHRASE", "any".to_owned()), ("BORG_BASE_DIR", base)];
        let external = External::new("borg", scratch, variables);
        for repository in [&external.streams, &external.files] {
            external.run("borg", &["init", "--encryption=repokey-blake2", repository], None)?;
        }
        Ok(Borg { external, archives: 0 })
    }
}

impl Program for Borg {
    fn name(&self) -> &'static str {
        "borg"
    }

    fn stream(&mut self, file: &Path) -> io::Result<f64> {
        self.archives += 1;
        let archive = format!("{}::{}", self.external.streams, self.archives);
        self.external.run("borg", &["create", "--compression=zstd,1", &archive, "-"], Some(file))
    }

    fn read(&mut self) -> io::Result<f64> {
        let archive = format!("{}::{}", self.external.streams, self.archives);
        self.external.run("borg", &["extract", "--stdout", &archive], None)
    }

    fn files(&mut self, directory: &Path, all: bool) -> io::Result<f64> {
        // Borg detects unchanged files by itself; `rechunk` reads all, and still fills that cache.
        let archive = format!("{}::{{now}}", self.external.files);
        let directory = directory.to_string_lossy();
        let mut arguments = vec!["create", "--compression=zstd,1", &archive, &directory];
        arguments.extend(all.then_some("--files-cache=rechunk,ctime"));
        self.external.run("borg", &arguments, None)
    }
}
