//! What others have mounted within a mount. The kernel takes it away when it hears that the name
//! below it is not true any more, as if that had been removed.

use super::mounts;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

const NOW: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// As this mount namespace shows it.
pub struct Covers {
    /// Says when something has been mounted or unmounted.
    table: File,
    device: Option<String>,
    known: Option<Vec<PathBuf>>,
}

impl Covers {
    /// Of the filesystem `device` (`MAJOR:MINOR`).
    pub fn new(device: Option<&String>) -> io::Result<Covers> {
        let (table, device) = (super::own_mount_table_changes()?, device.cloned());
        Ok(Covers { table, device, known: None })
    }

    /// What is covered now, as paths from the filesystem's root. Costs a microsecond if nothing has
    /// been mounted since it was last asked.
    pub fn paths(&mut self) -> &[PathBuf] {
        let has_changed = has_changed(&self.table);
        let known = self.known.take().filter(|_| !has_changed);
        let read = || self.device.as_deref().map(mounts::covered).unwrap_or_default();
        self.known.insert(known.unwrap_or_else(read))
    }

    /// Whether something is covered at or below this path.
    pub fn touch(&mut self, path: &Path) -> bool {
        self.paths().iter().any(|covered| covered.starts_with(path))
    }
}

/// Whether something was mounted or unmounted since this open table was last asked.
pub fn has_changed(table: &File) -> bool {
    poll(&mut [PollFd::new(table, PollFlags::PRI)], Some(&NOW)) != Ok(0)
}
