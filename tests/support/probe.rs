//! Delays the syncs of running servers and counts their work, through the library `probe.c`.

use super::cluster::Settings;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const LIBRARY: &str = "probe.so";

/// A number that the library keeps for each process.
#[derive(Clone, Copy)]
pub enum Field {
    DelayMicros,
    /// Calls of `fsync` and `fdatasync`, and writes with `O_DSYNC`.
    Syncs,
    FuseRequests,
    Allocations,
    /// The longest series of syncs, of which each began after the previous one had ended.
    SyncsInARow,
}

impl Field {
    fn offset(self) -> u64 {
        self as u64 * size_of::<u64>() as u64
    }
}

/// The compiled library. It must outlive the servers that load it.
pub struct Probe {
    dir: tempfile::TempDir,
}

impl Probe {
    /// Builds a library that counts only delayed syncs, and otherwise slows nothing down.
    pub fn delaying() -> Probe {
        Probe::build(&[])
    }

    /// Builds a library that counts everything.
    pub fn counting() -> Probe {
        Probe::build(&["-DCOUNT"])
    }

    fn build(options: &[&str]) -> Probe {
        let dir = tempfile::Builder::new().prefix("keepfs-probe-").tempdir().unwrap();
        fs::write(dir.path().join("probe.c"), include_str!("probe.c")).unwrap();

        let mut cc = Command::new("cc");
        cc.args(["-O2", "-U_FORTIFY_SOURCE", "-shared", "-fPIC", "-o", LIBRARY, "probe.c"]);
        cc.args(options).arg(format!("-DDIRECTORY=\"{}\"", dir.path().display()));
        let status = cc.current_dir(&dir).status().expect("cc is installed");
        assert!(status.success(), "cannot compile probe.c");

        Probe { dir }
    }

    /// Returns `settings`, and the variable that loads the library.
    pub fn added_to(&self, settings: Settings) -> Settings {
        let library: &str = self.dir.path().join(LIBRARY).display().to_string().leak();
        [settings, &[("LD_PRELOAD", library)]].concat().leak()
    }

    /// Returns whether a process has loaded the library, which a static binary cannot.
    pub fn is_loaded(&self, pid: u32) -> bool {
        self.state(pid).exists()
    }

    /// Adds `delay` to each later sync of a process.
    pub fn delay_syncs(&self, pid: u32, delay: Duration) {
        let micros = delay.as_micros() as u64;
        let state = File::options().write(true).open(self.state(pid)).unwrap();
        state.write_all_at(&micros.to_ne_bytes(), Field::DelayMicros.offset()).unwrap();
    }

    /// Returns the sum of a field over processes.
    pub fn sum(&self, pids: &[u32], field: Field) -> u64 {
        let read = |pid: &u32| {
            let mut bytes = [0; size_of::<u64>()];
            let state = File::open(self.state(*pid)).unwrap();
            state.read_exact_at(&mut bytes, field.offset()).unwrap();
            u64::from_ne_bytes(bytes)
        };
        pids.iter().map(read).sum()
    }

    fn state(&self, pid: u32) -> PathBuf {
        self.dir.path().join(pid.to_string())
    }
}
