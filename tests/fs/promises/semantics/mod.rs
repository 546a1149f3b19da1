//! Tests of the promises in `docs/reference/semantics.md`, through the kernel. Each test names the
//! promise that it checks.

mod consistency;
mod contention;
mod errors;
mod files;
mod mappings;
mod metadata;
mod names;
mod races;
mod roles;
mod signals;

use super::HOST;
use crate::support;
use crate::support::mounted::Mounted;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// One directory on the three hosts of a cluster.
struct Hosts {
    a: PathBuf,
    b: PathBuf,
    c: PathBuf,
    cluster: Mounted,
}

/// Creates the directory `name` in a new cluster. Returns `None`, after reporting a skip, if
/// this machine cannot mount.
fn hosts(name: &str) -> Option<Hosts> {
    if !support::can_mount() {
        return None;
    }
    let cluster = HOST.mounted(3);
    let [a, b, c] = cluster.fresh(name).try_into().ok()?;
    Some(Hosts { a, b, c, cluster })
}

impl Hosts {
    fn all(&self) -> [&PathBuf; 3] {
        [&self.a, &self.b, &self.c]
    }

    /// Waits until every host has released the unlinked inodes that it considers unused. Each does
    /// so before it releases a file that is looked up and unlinked later.
    fn wait_for_orphan_releases(&self) {
        std::fs::write(self.a.join("marker"), "").unwrap();
        let files = self.all().map(|host| std::fs::File::open(host.join("marker")).unwrap());
        let ino = keepfs::tree::Ino(files[0].metadata().unwrap().ino());

        std::fs::remove_file(self.a.join("marker")).unwrap();
        drop(files);
        support::eventually("the marker is freed", std::time::Duration::from_secs(30), || {
            (0..3).all(|host| self.cluster.client(host).tree().attributes(ino).is_none())
        });
    }

    /// Runs a script that must succeed, with `$a`, `$b` and `$c` set to the directories. Returns
    /// its output.
    fn sh(&self, script: &str) -> String {
        let [a, b, c] = self.all().map(|host| host.display());
        let script = format!("export a={a} b={b} c={c}\n{script}");
        let result = support::shell::try_sh(&script, std::time::Duration::from_secs(150));
        assert_eq!(result.code, Some(0), "{script}\n{result:#?}");
        result.out.trim_end().to_owned()
    }
}

/// Runs `work` concurrently, on one thread per host, and returns the results in host order.
fn together<T: Send>(hosts: &Hosts, work: impl Fn(usize, &PathBuf) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = hosts
            .all()
            .into_iter()
            .enumerate()
            .map(|(index, host)| scope.spawn(move || work(index, host)))
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}
