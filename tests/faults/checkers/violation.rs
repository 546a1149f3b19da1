//! The ways in which a history can break a promise.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// A file held something that no client had written (F2, F6).
    UnwrittenValue,
    /// No order of the writes explains the reads after `fsync` (F1, C3) or ZooKeeper's `sync`.
    NotLinearizable,
    /// A plain read missed a write that had returned before it began (C1).
    StaleRead,
    /// An open file on a mount that was connected and in sync missed acknowledged writes (C1).
    StaleMount,
    /// An acknowledged append is missing (F1, F5).
    LostAppend,
    /// An append took effect twice.
    DuplicateAppend,
    /// An append follows one that began after it was acknowledged (F5).
    ReorderedAppend,
    /// Two clients held a lock at the same time (L1, L8, T1).
    TwoHolders,
    /// A holder did not read the previous holder's write (L7).
    LostUpdate,
    /// A later grant had no greater fencing token.
    TokenNotIncreasing,
    /// A write behind a fence succeeded without its lock (L10).
    FenceBreached,
    /// An enqueued job is neither finished nor still present (F1, R4).
    LostJob,
    /// A job was removed twice, or removed and still there (R4).
    DuplicateJob,
    /// A job was claimed while another claim on it was valid (R4).
    DoubleClaim,
    /// A claim outlived its process (R4).
    StuckClaim,
    /// `once` ran its command twice in a period (J7).
    RanTwice,
    /// The commands of two `elect`s ran at the same time (J3, J10).
    TwoLeaders,
    /// Two commands ran at the same time under one `flock` (L13).
    TwoJobs,
    /// An acknowledged stream cannot be read back (B1).
    LostBackup,
    /// A snapshot is marked complete but does not match any stream (B3, B15).
    CorruptBackup,
    /// One stream left two snapshots.
    DuplicateBackup,
    /// One version of a znode had two values.
    ForkedZnode,
    /// A write to a znode took effect twice.
    DuplicateWrite,
    /// The requests of a ZooKeeper session took effect in another order than they were sent.
    SessionReordered,
    /// A ZooKeeper session expired before its timeout.
    EarlyExpiry,
    /// A host lost a lock because of another host's disk, or while all disks hung (E7, E9).
    LostLock,
    /// A write failed or was late because of another host's disk (E7).
    StoppedByOneDisk,
    /// A call failed during the orderly restart of a host with a persistent mount.
    FailedByRestart,
    /// A workload completed no operation.
    NoProgress,
    /// A daemon exited, the cluster did not recover (E1), or a client hung or failed.
    Incident,
}

pub struct Violation {
    pub anomaly: Anomaly,
    pub evidence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.anomaly, self.evidence)
    }
}

#[derive(Default)]
pub struct Violations(pub Vec<Violation>);

impl Violations {
    pub fn add(&mut self, anomaly: Anomaly, evidence: String) {
        self.0.push(Violation { anomaly, evidence });
    }
}
