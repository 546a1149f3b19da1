//! The keepfs system under test: three replicas, accessed by system calls on their mounts.

use super::support::cluster::Cluster;
use super::support::eventually;
use super::support::probe::Probe;
use super::system::{CREATORS_MAX, Contender, Creator, DATA, Read, SERVERS, System};
use super::system::{WRITERS_MAX, Write, check_read};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CLEANUP_WITHIN: Duration = Duration::from_secs(60);
/// More inodes than the automatic backup of the tree takes.
const OTHER_INODES: u64 = 50;

pub struct Mounted {
    name: String,
    cluster: Cluster,
    probe: Probe,
    /// Free inodes when no creator has any files.
    free_inodes: u64,
}

impl Mounted {
    /// Starts a cluster of `binary` with its default settings.
    pub fn start(name: String, binary: &Path) -> io::Result<Mounted> {
        let probe = Probe::delaying();
        let cluster = Cluster::start_as(binary, SERVERS, probe.added_to(&[]));
        let mut system = Mounted { name, cluster, probe, free_inodes: 0 };
        // Through the mount that the creators use, so that in every cluster the same kernel
        // caches their directories.
        let mount = &system.cluster.replicas[system.follower()].mount;
        fs::create_dir(mount.join("bench"))?;
        (0..WRITERS_MAX).try_for_each(|number| fs::write(mount.join(path(number)), DATA))?;
        (0..CREATORS_MAX).try_for_each(|number| fs::create_dir(mount.join(directory(number))))?;
        fs::write(mount.join("bench/lock"), "")?;
        system.free_inodes = system.count_free_inodes()?;
        Ok(system)
    }

    fn count_free_inodes(&self) -> io::Result<u64> {
        Ok(rustix::fs::statvfs(&self.cluster.replicas[0].mount)?.f_ffree)
    }
}

impl System for Mounted {
    fn name(&self) -> &str {
        &self.name
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.replicas.iter().map(|replica| replica.pid()).collect()
    }

    fn leader(&self) -> Option<usize> {
        let replicas = &self.cluster.replicas;
        let known = |status: serde_json::Value| status["leader"].as_str().map(str::to_owned);
        let leaders: Option<Vec<String>> =
            replicas.iter().map(|replica| replica.status().and_then(known)).collect();
        let leaders = leaders?;
        let agreed = leaders.iter().all(|leader| *leader == leaders[0]);
        replicas.iter().position(|replica| agreed && replica.name == leaders[0])
    }

    fn probe(&self) -> Option<&Probe> {
        self.probe.is_loaded(self.pids()[0]).then_some(&self.probe)
    }

    fn file(&self, server: usize, number: usize) -> Option<PathBuf> {
        Some(self.cluster.path(server, &path(number)))
    }

    fn writer(&self, server: usize, number: usize) -> Write {
        let (path, mut file) = (self.cluster.path(server, &path(number)), None);
        Box::new(move || {
            if file.is_none() {
                file = Some(File::options().write(true).open(&path)?);
            }
            file.as_ref().expect("just opened").write_all_at(&DATA, 0)
        })
    }

    fn replacer(&self, server: usize, number: usize) -> Write {
        let path = self.cluster.path(server, &path(number));
        Box::new(move || fs::write(&path, DATA))
    }

    fn reader(&self, server: usize) -> io::Result<Read> {
        let mount = self.cluster.replicas[server].mount.clone();
        Ok(Box::new(move |number| check_read(&fs::read(mount.join(path(number)))?)))
    }

    fn creator(&self, server: usize, number: usize) -> io::Result<Box<dyn Creator>> {
        Ok(Box::new(Directory(self.cluster.path(server, &directory(number)))))
    }

    /// A removed file is freed once every mount has released it.
    fn wait_for_cleanup(&self) {
        eventually("removed files are freed", CLEANUP_WITHIN, || {
            self.count_free_inodes().is_ok_and(|free| free + OTHER_INODES >= self.free_inodes)
        });
    }

    fn contender(&self, server: usize) -> io::Result<Box<dyn Contender>> {
        Ok(Box::new(Flock(File::open(self.cluster.path(server, "bench/lock"))?)))
    }

    fn kill(&mut self, server: usize) {
        self.cluster.replicas[server].kill();
    }

    fn start(&mut self, server: usize) {
        self.cluster.run(&[server]);
        self.cluster.wait_ready();
    }
}

fn path(number: usize) -> String {
    format!("bench/writer-{number}")
}

fn directory(number: usize) -> String {
    format!("bench/creator-{number}")
}

struct Directory(PathBuf);

impl Creator for Directory {
    fn create(&mut self, serial: usize) -> io::Result<()> {
        fs::write(self.0.join(serial.to_string()), DATA)
    }

    fn remove(&mut self, serial: usize) -> io::Result<()> {
        fs::remove_file(self.0.join(serial.to_string()))
    }
}

struct Flock(File);

impl Contender for Flock {
    fn acquire(&mut self) -> io::Result<()> {
        Ok(flock(&self.0, FlockOperation::LockExclusive)?)
    }

    fn release(&mut self) -> io::Result<()> {
        Ok(flock(&self.0, FlockOperation::Unlock)?)
    }
}
