//! Filesystems on loop devices, which a test can hang, slow down or break.

use super::cluster::{Cluster, Replica, quoted};
use super::needs::needs;
use super::{detach, eventually, has_programs, is_root, key, shell};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const FIBMAP: u32 = 1;
const FIFREEZE: u32 = 0xc004_5877;
const FITHAW: u32 = 0xc004_5878;
/// ext4 and XFS share this request and its flags.
const FS_IOC_SHUTDOWN: u32 = 0x8004_587d;
/// Makes a shutdown write neither data nor the journal.
const NO_LOG_FLUSH: u32 = 2;

/// How long a slow disk hangs at a time, in turn. None of these counts as a stall.
const STUTTER_MS: [u64; 4] = [20, 150, 150, 500];
/// How long it works in between.
const STUTTER_GAP: Duration = Duration::from_millis(10);

pub fn can_make_disks() -> bool {
    is_root()
        && needs("loop devices", File::open("/dev/loop-control").is_ok())
        && has_programs(&["mkfs.ext4", "mkfs.xfs"])
}

#[derive(Clone, Copy)]
pub enum Filesystem {
    Ext4,
    Xfs,
}

/// A filesystem in a sparse file.
pub struct Disk {
    pub mount: PathBuf,
    filesystem: Filesystem,
}

/// Keeps a disk hung. Drop it before the cluster: a process that waits for the disk cannot die.
pub struct Frozen(PathBuf);

/// Keeps a disk slow.
pub struct Slowed {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Cluster {
    /// Gives each replica a disk of its own. Call it before their first start.
    pub fn add_disks(&mut self, filesystem: Filesystem) -> Vec<Disk> {
        let add = |replica: &mut Replica| {
            let disk = Disk::new(replica.mount.with_extension("disk"), filesystem);
            replica.data = disk.mount.join("data");
            key::write_key(&replica.data);
            rustix::fs::syncfs(File::open(&disk.mount).unwrap()).unwrap();
            disk
        };
        self.replicas.iter_mut().map(add).collect()
    }
}

impl Disk {
    pub fn new(mount: PathBuf, filesystem: Filesystem) -> Disk {
        fs::create_dir(&mount).unwrap();
        let disk = Disk { mount, filesystem };

        let format = match filesystem {
            Filesystem::Ext4 => {
                "mkfs.ext4 -q -m 0 -J size=16 -E lazy_itable_init,lazy_journal_init"
            }
            Filesystem::Xfs => "mkfs.xfs -q",
        };
        shell::sh(&format!("truncate -s 16G {0}; {format} {0}", disk.image()));

        disk.attach();
        disk
    }

    fn image(&self) -> String {
        quoted(&self.mount.with_extension("image"))
    }

    /// Without barriers a sync ends in the image's page cache, so the machine's own disk adds no
    /// stalls. Without `auto_da_alloc`, ext4 does not make up for a missing sync before a rename.
    fn attach(&self) {
        let options = match self.filesystem {
            Filesystem::Ext4 => "loop,nobarrier,noinit_itable,noauto_da_alloc",
            Filesystem::Xfs => "loop",
        };
        shell::sh(&format!("mount -o {options} {} {}", self.image(), quoted(&self.mount)));
    }

    /// Blocks all writes. Reads still work.
    pub fn freeze(&self) -> Frozen {
        Frozen::new(&self.mount)
    }

    pub fn slow_down(&self) -> Slowed {
        let (stop, stopped) = channel();
        let mount = self.mount.clone();
        let thread = thread::spawn(move || {
            for pause in STUTTER_MS.map(Duration::from_millis).into_iter().cycle() {
                thread::sleep(STUTTER_GAP);
                let _frozen = Frozen::new(&mount);
                if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        Slowed { stop, thread: Some(thread) }
    }

    /// Fails all I/O with EIO, and loses what was not synced, as in a power cut.
    pub fn fail(&self) {
        control(&self.mount, FS_IOC_SHUTDOWN, NO_LOG_FLUSH).unwrap();
    }

    /// Zeroes the block at `offset` of a synced file on the disk, and leaves its cached page. That
    /// is what a failed write of the block leaves.
    pub fn lose_block(&self, path: &Path, offset: u64) {
        let file = File::open(path).unwrap();
        let block_bytes = file.metadata().unwrap().blksize();
        let mut block = (offset / block_bytes) as u32;
        // SAFETY: the request accesses one 32-bit integer.
        let result = unsafe { libc::ioctl(file.as_raw_fd(), FIBMAP as _, &raw mut block) };
        assert!(result == 0 && block != 0, "{}", io::Error::last_os_error());

        let image = File::options().write(true).open(self.mount.with_extension("image")).unwrap();
        image.write_all_at(&vec![0; block_bytes as usize], u64::from(block) * block_bytes).unwrap();
    }

    /// Mounts a failed disk again, once its users have exited.
    pub fn repair(&self) {
        eventually("the failed disk is unused", Duration::from_secs(60), || {
            nix::mount::umount(&self.mount).is_ok()
        });
        self.attach();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        detach(&self.mount);
    }
}

impl Frozen {
    fn new(mount: &Path) -> Frozen {
        control(mount, FIFREEZE, 0).unwrap();
        Frozen(mount.to_owned())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        thaw(&self.0);
    }
}

impl Drop for Slowed {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let has_worked = self.thread.take().is_some_and(|thread| thread.join().is_ok());
        assert!(has_worked || thread::panicking(), "the disk could not be slowed down");
    }
}

/// Thaws the filesystem at `mount`, if it is frozen.
pub fn thaw(mount: &Path) {
    let _ = control(mount, FITHAW, 0);
}

/// Sends an ioctl to the filesystem at `mount`, and never to the one around it.
fn control(mount: &Path, request: u32, mut argument: u32) -> io::Result<()> {
    let root = File::open(mount)?;
    if root.metadata()?.dev() == fs::metadata(mount.join(".."))?.dev() {
        return Err(io::Error::other(format!("no disk is mounted at {}", mount.display())));
    }

    // SAFETY: these requests access at most one 32-bit integer.
    match unsafe { libc::ioctl(root.as_raw_fd(), request as _, &raw mut argument) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
