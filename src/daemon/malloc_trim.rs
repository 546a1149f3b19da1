//! Returns free heap memory to the operating system.
//!
//! glibc retains freed memory: large blocks stay in the arena of the allocating thread, and an
//! arena cannot shrink below its highest live block. After large files are written and deleted,
//! that can be hundreds of megabytes. The daemon therefore calls `malloc_trim` when its overhead
//! has grown, preferably while the cluster is idle.

use crate::cluster::Cluster;
use crate::util::memory::resident_bytes;
use std::time::{Duration, Instant};

/// Allocations of at least this many bytes use `mmap` and are released as soon as they are freed.
/// This covers the buffers of large writes and backups.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD_BYTES: libc::c_int = 256 << 10;
/// Free bytes that may remain at the top of an arena. With less, every transfer buffer would be
/// released and requested again.
#[cfg(target_env = "gnu")]
const TRIM_THRESHOLD_BYTES: libc::c_int = 1 << 20;
/// Interval between checks of the resident size.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Consecutive checks without a commit after which a trim may run. Trimming holds the allocator's
/// locks, which would delay requests.
const IDLE_CHECKS: u32 = 1;
/// Checks after which a trim runs even if the cluster is never idle.
const BUSY_CHECKS_MAX: u32 = 12;
/// Minimum growth of the overhead that justifies a trim, in bytes.
const SLACK_BYTES: u64 = 16 << 20;
/// Approximate size of an inode without its name and data, in bytes.
const INODE_BYTES: u64 = 200;

/// Decides when to trim the heap.
pub struct HeapTrimmer {
    last_check: Instant,
    zxid: u64,
    /// Number of checks since the last trim.
    checks: u32,
    /// Number of consecutive checks that found no new commit.
    idle_checks: u32,
    /// The lowest overhead (resident bytes beyond the tree) since the last trim.
    baseline: u64,
}

impl HeapTrimmer {
    /// Creates the trimmer and sets the allocator's thresholds for the whole process.
    pub fn new() -> HeapTrimmer {
        set_malloc_thresholds();
        HeapTrimmer { last_check: Instant::now(), zxid: 0, checks: 0, idle_checks: 0, baseline: 0 }
    }

    /// Trims the heap if that is due. Cheap enough to call on every tick.
    pub fn tick(&mut self, cluster: &dyn Cluster) {
        if self.last_check.elapsed() < CHECK_INTERVAL {
            return;
        }
        self.last_check = Instant::now();
        let (zxid, in_tree) = {
            let tree = cluster.tree();
            let usage = tree.usage();
            (tree.zxid(), usage.bytes + usage.inodes * INODE_BYTES)
        };
        let Some(resident) = resident_bytes() else { return };
        let overhead = resident.saturating_sub(in_tree);
        if self.should_trim(zxid, overhead) {
            trim_heap();
            self.baseline = resident_bytes().unwrap_or(resident).saturating_sub(in_tree);
            log::debug!("memory: {resident} bytes were resident, now {}", self.baseline + in_tree);
        }
    }

    /// Records a check and returns whether to trim now. `zxid` is the last applied entry, and
    /// `overhead` is the resident bytes beyond the tree.
    fn should_trim(&mut self, zxid: u64, overhead: u64) -> bool {
        self.idle_checks = if zxid == self.zxid { self.idle_checks + 1 } else { 0 };
        self.zxid = zxid;
        self.checks += 1;
        self.baseline = self.baseline.min(overhead);
        let has_grown = overhead >= self.baseline + SLACK_BYTES;
        let due = has_grown && (self.idle_checks >= IDLE_CHECKS || self.checks >= BUSY_CHECKS_MAX);
        if due {
            self.checks = 0;
        }
        due
    }
}

fn set_malloc_thresholds() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` takes only integers. If it fails, the parameters are unchanged.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
    }
}

fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `malloc_trim` takes an integer and touches only free memory.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory() -> HeapTrimmer {
        HeapTrimmer {
            last_check: Instant::now(),
            zxid: 7,
            checks: 0,
            idle_checks: 0,
            baseline: 20 << 20,
        }
    }

    #[test]
    fn trims_when_grown_and_idle() {
        let mut memory = memory();
        assert!(!memory.should_trim(7, 30 << 20), "too little growth");
        assert!(memory.should_trim(7, 400 << 20));
        assert!(!memory.should_trim(8, 400 << 20), "busy");
        assert!(memory.should_trim(8, 400 << 20));
    }

    #[test]
    fn trims_eventually_when_never_idle() {
        let mut memory = memory();
        let times = (8..68).filter(|zxid| memory.should_trim(*zxid, 400 << 20)).count();
        assert_eq!(times, 60 / BUSY_CHECKS_MAX as usize);
    }

    #[test]
    fn reads_the_resident_size() {
        assert!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
