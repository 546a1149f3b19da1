//! The jobs of a daemon, for the one that is started after it was killed: a new session ends the
//! old one and its locks, so it is not asked for before they have ended.

use super::tenure::Tenure;
use crate::mount::proc::processes;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Stands for processes of other pid namespaces, of whose end nothing is known.
const UNSEEN: u32 = 0;

/// A directory with an empty file for each process that looks after a job. It is not made durable:
/// no job outlives its host.
#[derive(Clone)]
pub struct Roll(PathBuf);

impl Roll {
    /// That in the directory of a daemon's own files.
    pub fn within(directory: &Path) -> Roll {
        Roll(directory.join("jobs"))
    }

    /// Returns when those on it have ended, or have had their time.
    pub fn wait_for_all(&self) {
        let deadline = Instant::now() + Tenure::GONE_WITHIN;
        while self.strike_ended() > 0 && Instant::now() < deadline {
            std::thread::sleep(LOOK_EVERY);
        }
        let _ = fs::remove_file(self.place(UNSEEN));
    }

    /// Enters the process of a thread. May wait for the disk.
    pub(super) fn enter(&self, thread: u32) -> io::Result<()> {
        self.strike_ended();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let place = self.place(processes::process_of(thread).unwrap_or(UNSEEN));
        fs::File::options().append(true).create(true).mode(0o600).open(place).map(drop)
    }

    /// How many are left.
    fn strike_ended(&self) -> usize {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let (left, ended): (Vec<u32>, Vec<u32>) =
            all.partition(|process| *process == UNSEEN || processes::is_alive(*process));
        ended.into_iter().for_each(|process| drop(fs::remove_file(self.place(process))));
        left.len()
    }

    fn place(&self, process: u32) -> PathBuf {
        self.0.join(process.to_string())
    }
}
