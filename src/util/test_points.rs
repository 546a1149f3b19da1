//! Named points at which a test can crash a daemon or pause one of its threads.
//!
//! They exist only with the feature `testing`, in a process whose `TEST_POINTS` names a directory.
//! A test arms a point by creating a file there:
//!
//! * `PID.POINT.crash`: the process kills itself with SIGKILL.
//! * `PID.POINT.pause`: the first thread to arrive renames the file to `PID.POINT.paused`, and
//!   waits until the test removes that.

#[derive(Clone, Copy, Debug)]
pub(crate) enum Point {
    /// A request thread has passed a CREATE on, and has not read the next request.
    CreateDispatched,
    /// The same, for a WRITE.
    WriteDispatched,
    /// The kernel has the reply to an OPEN, and may send the SETATTR of its `O_TRUNC`.
    OpenAnswered,
    /// The kernel has been told to open a queued ticket with a second request.
    TicketQueued,
    /// A ticket is recorded as held, and its taker has no reply yet.
    TicketGranted,
    /// A backup run has its lock, and has stored nothing.
    RunBegun,
    /// A repository file is written under its temporary name.
    FileStaged,
    /// The packs, the index and the pending snapshot are on this replica's disk.
    SnapshotWritten,
    /// The other holders have given their receipts.
    SnapshotCopied,
    /// The manifest is in the catalog, and the snapshot is still pending.
    SnapshotRecorded,
    /// The snapshot is complete, and the run's result is not recorded.
    RunStored,
    /// The snapshot of a `backup` directory is complete, and its files have no marks yet.
    DirectoryStored,
    /// The next object is about to be copied to the bucket, or deleted from it.
    BucketStep,
    /// A recovery knows what its sources have, and has copied nothing.
    SourcesListed,
}

impl Point {
    #[cfg(not(feature = "testing"))]
    pub fn reach(self) {}

    #[cfg(feature = "testing")]
    pub fn reach(self) {
        use std::path::PathBuf;
        use std::sync::LazyLock;
        use std::time::Duration;
        use std::{env, fs, process, thread};

        static DIRECTORY: LazyLock<Option<PathBuf>> =
            LazyLock::new(|| env::var_os("TEST_POINTS").map(PathBuf::from));
        let Some(directory) = &*DIRECTORY else { return };
        let file = |action| directory.join(format!("{}.{self:?}.{action}", process::id()));

        if fs::remove_file(file("crash")).is_ok() {
            let _ = signal_hook::low_level::raise(libc::SIGKILL);
        }
        if fs::rename(file("pause"), file("paused")).is_ok() {
            while file("paused").exists() {
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}
