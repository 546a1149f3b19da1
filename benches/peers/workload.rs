//! The workloads: one row of the result each.

use super::measure::{self, Samples};
use super::protocol::{self, Mix};
use super::shell;
use super::slow_disks::SlowDisks;
use super::system::{CREATORS_MAX, System, WRITERS_MAX};
use clap::ValueEnum;
use std::time::Duration;
use std::{fs, io};

/// Every writer has a file, node or key of its own, and writes 100 bytes at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// One writer on a follower opens, truncates, writes and closes, while the other hosts read
    #[value(name = "replace-1")]
    Replace1,
    /// The same with 16 writers
    #[value(name = "replace-16")]
    Replace16,
    /// 16 clients on a follower create and write files, each in its own directory
    #[value(name = "create-16")]
    Create16,
    /// 16 writers on the leader overwrite files that stay open
    #[value(name = "overwrite-16")]
    Overwrite16,
    /// The same with 64 writers
    #[value(name = "overwrite-64")]
    Overwrite64,
    /// The same with 256 writers
    #[value(name = "overwrite-256")]
    Overwrite256,
    /// 8 contenders on all hosts take and release one lock
    Lock,
    /// replace-16, with 2 ms added to every sync
    ReplaceSlowSync,
    /// replace-1, with 20 ms added to the syncs of the other follower
    ReplaceSlowDisk,
    /// replace-1 without readers, on keepfs only
    Plain,
    /// The same by `echo` in bash
    Bash,
    /// One client on a follower opens, reads and closes a file, on keepfs only
    Cat,
    /// The same with `stat`
    Stat,
    /// ZooKeeper's protocol: one client on a follower writes
    #[value(name = "write-1")]
    Write1,
    /// ZooKeeper's protocol: 16 writes are outstanding, on one connection to each server
    #[value(name = "write-16")]
    Write16,
    /// The same with 64 writes, at most 16 on a connection
    #[value(name = "write-64")]
    Write64,
    /// The same with 256 writes
    #[value(name = "write-256")]
    Write256,
    /// The same with 256 reads
    Read,
    /// The same with nine reads for each write
    Mix,
    /// ZooKeeper's protocol: a write on one follower fires a watch on the other
    Watch,
    /// write-16, with 2 ms added to every sync
    WriteSlowSync,
    /// write-1, with 20 ms added to the syncs of the other follower
    WriteSlowDisk,
}

impl Workload {
    /// Returns whether the workload runs only on servers of ZooKeeper's protocol.
    pub fn needs_protocol(self) -> bool {
        use Workload::*;
        matches!(self.on_fast_disks(), Write1 | Write16 | Write64 | Write256 | Read | Mix | Watch)
    }

    /// Returns the same workload without delayed syncs.
    pub fn on_fast_disks(self) -> Workload {
        match self {
            Workload::ReplaceSlowSync => Workload::Replace16,
            Workload::ReplaceSlowDisk => Workload::Replace1,
            Workload::WriteSlowSync => Workload::Write16,
            Workload::WriteSlowDisk => Workload::Write1,
            _ => self,
        }
    }

    /// Returns whether `system` has what the workload needs.
    pub fn runs_on(self, system: &dyn System) -> bool {
        match self {
            Workload::Plain | Workload::Bash | Workload::Cat | Workload::Stat => {
                system.file(0, 0).is_some()
            }
            _ if self != self.on_fast_disks() && system.probe().is_none() => false,
            _ => !self.needs_protocol() || system.speaks_zookeeper(),
        }
    }

    /// Runs one turn of `length` on `system`.
    pub fn run(self, system: &dyn System, length: Duration) -> io::Result<Samples> {
        match self {
            Workload::Replace1 => measure::replacers(system, 1, length),
            Workload::Replace16 => measure::replacers(system, 16, length),
            Workload::Create16 => measure::creators(system, CREATORS_MAX, length),
            Workload::Overwrite16 => measure::writers(system, 16, length),
            Workload::Overwrite64 => measure::writers(system, 64, length),
            Workload::Overwrite256 => measure::writers(system, WRITERS_MAX, length),
            Workload::Lock => measure::contenders(system, length),
            Workload::Write1 => protocol::pipeline(system, Mix::Writes, 1, length),
            Workload::Write16 => protocol::pipeline(system, Mix::Writes, 16, length),
            Workload::Write64 => protocol::pipeline(system, Mix::Writes, 64, length),
            Workload::Write256 => protocol::pipeline(system, Mix::Writes, 256, length),
            Workload::Read => protocol::pipeline(system, Mix::Reads, 256, length),
            Workload::Mix => protocol::pipeline(system, Mix::NineReadsPerWrite, 256, length),
            Workload::Watch => protocol::watch(system, length),
            Workload::Plain => shell::plain(system, length),
            Workload::Bash => shell::bash(system, length),
            Workload::Cat => measure::reader(system, |path| fs::read(path).map(drop), length),
            Workload::Stat => measure::reader(system, |path| path.metadata().map(drop), length),
            Workload::ReplaceSlowSync | Workload::WriteSlowSync => {
                SlowDisks::All.during(system, || self.on_fast_disks().run(system, length))
            }
            Workload::ReplaceSlowDisk | Workload::WriteSlowDisk => {
                SlowDisks::One.during(system, || self.on_fast_disks().run(system, length))
            }
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Workload::Replace1 => "1 writer replaces a file",
            Workload::Replace16 => "16 writers replace files",
            Workload::Create16 => "16 creators",
            Workload::Overwrite16 => "16 writers on open files",
            Workload::Overwrite64 => "64 writers on open files",
            Workload::Overwrite256 => "256 writers on open files",
            Workload::Lock => "lock, 8 contenders",
            Workload::ReplaceSlowSync => "16 writers replace files, syncs 2 ms slower",
            Workload::ReplaceSlowDisk => "1 writer replaces a file, one disk 20 ms slower",
            Workload::Plain => "plain replace without readers",
            Workload::Bash => "echo in bash without readers",
            Workload::Cat => "a loop of cat",
            Workload::Stat => "a loop of stat",
            Workload::Write1 => "1 client writes",
            Workload::Write16 => "writes, 16 outstanding",
            Workload::Write64 => "writes, 64 outstanding",
            Workload::Write256 => "writes, 256 outstanding",
            Workload::Read => "reads, 256 outstanding",
            Workload::Mix => "9 reads to 1 write, 256 outstanding",
            Workload::Watch => "write to watch event on another server",
            Workload::WriteSlowSync => "writes, 16 outstanding, syncs 2 ms slower",
            Workload::WriteSlowDisk => "1 client writes, one disk 20 ms slower",
        }
    }

    /// Returns whether the workload reports median latency instead of throughput.
    pub fn is_latency(self) -> bool {
        use Workload::*;
        matches!(self.on_fast_disks(), Replace1 | Plain | Bash | Write1 | Watch)
    }
}
