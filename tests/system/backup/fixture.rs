//! The fixture for backup tests: a cluster with a backup node and files to back up.

use crate::support::cluster::Cluster;
use crate::support::shell::ScriptResult;
use crate::support::{KEEPFS, eventually};
use std::time::Duration;

/// A generous time limit for a backup job, to allow for a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Creates files in `$s` that a restore could easily get wrong.
pub const CREATE_SPECIAL_FILES: &str = r"cd $s; ln one hard; ln -s one link; mkfifo pipe; truncate -s 1M sparse
     setfattr -n user.color -v blue one; touch -d 2001-02-03T04:05:06.789 one; mkdir empty
     chmod 4711 sub/two; chown 1234:4321 sub; chmod 2750 sub; printf x > $'odd \xff\n name'
     head -c 3000000 /dev/urandom > sub/large";

/// Defines `list DIRECTORY`, which prints the metadata of everything in the directory.
pub const LIST: &str = r"list() {
     cd $1; find . -printf '%p %y %m %U %G %s %n %l %T@\n' | sort; getfattr -R -d . | grep user
 }";

/// A cluster with the backup node `web`, which replica a owns.
///
/// In scripts, `$n` is the node's directory relative to a mount, as in `$a$n`. `$s` holds the files
/// to back up, and `$k` is keepfs.
pub struct BackupFixture {
    pub cluster: Cluster,
}

impl BackupFixture {
    /// Starts three replicas.
    pub fn start() -> BackupFixture {
        BackupFixture::on(Cluster::start(3))
    }

    /// Starts one replica, or returns `None` if this machine cannot mount.
    pub fn single_replica() -> Option<BackupFixture> {
        crate::support::can_mount().then(|| BackupFixture::on(Cluster::start(1)))
    }

    /// Starts replicas whose wall clocks are shifted by the offset in the returned file, such as
    /// `+3y`. Requires `faketime`.
    pub fn with_clock(replicas: usize) -> (BackupFixture, tempfile::NamedTempFile) {
        BackupFixture::with_clock_and(replicas, &[])
    }

    /// Starts replicas like [`Self::with_clock`], with additional settings.
    pub fn with_clock_and(
        replicas: usize,
        more: &[(&'static str, &'static str)],
    ) -> (BackupFixture, tempfile::NamedTempFile) {
        let offset = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&offset, "+0").unwrap();
        let clock = [
            ("LD_PRELOAD", crate::support::LIBFAKETIME),
            ("FAKETIME_TIMESTAMP_FILE", offset.path().display().to_string().leak()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("NO_FAKE_STAT", "1"),
        ];
        (
            BackupFixture::on(Cluster::start_with(replicas, [&clock[..], more].concat().leak())),
            offset,
        )
    }

    /// Creates the backup node and its source files on `cluster`.
    pub fn on(cluster: Cluster) -> BackupFixture {
        let runs = BackupFixture { cluster };
        runs.sh("mkdir $a$n; mkdir -p $s/sub; echo one > $s/one; echo two > $s/sub/two");
        runs
    }

    pub fn script(&self, script: &str) -> String {
        let files = self.cluster.dir.path().join("files");
        format!("n=/backup/node/web s={} k={}\n{script}", files.display(), KEEPFS)
    }

    pub fn sh(&self, script: &str) -> String {
        let ran = self.try_sh(script);
        assert_eq!(ran.code, Some(0), "{script}\n{ran:#?}\n{}", self.read("run"));
        ran.out.trim_end().to_owned()
    }

    /// Runs a script once the background work of all replicas has seen the earlier changes.
    pub fn when_caught_up(&self, script: &str) -> String {
        self.cluster.catch_up();
        self.sh(script)
    }

    pub fn try_sh(&self, script: &str) -> ScriptResult {
        self.cluster.try_sh(&self.script(script), SOON)
    }

    /// Asserts that the script fails and prints `expected`.
    pub fn fails(&self, script: &str, expected: &str) {
        let ran = self.try_sh(script);
        let printed = ran.err.contains(expected) || ran.out.contains(expected);
        assert!(ran.code.is_some_and(|code| code != 0) && printed, "{script}\n{ran:#?}");
    }

    /// Retries the script until it succeeds.
    pub fn until(&self, script: &str) {
        eventually(script, SOON, || self.try_sh(script).code == Some(0));
    }

    /// Returns the contents of one of the node's control files, read through mount b.
    pub fn read(&self, file: &str) -> String {
        self.try_sh(&format!("cat $b$n/{file}")).out
    }

    /// Returns the number of the node's snapshots on mount c.
    pub fn snapshots(&self) -> usize {
        self.try_sh("ls $c$n/snapshots").out.lines().count()
    }

    /// Returns the value of the `key = value` line in a control file such as `run` or `status`.
    pub fn value(&self, file: &str, key: &str) -> Option<String> {
        let text = self.read(file);
        let mut lines = text.lines().filter_map(|line| line.split_once(" = "));
        lines.find(|(name, _)| *name == key).map(|(_, value)| value.to_owned())
    }
}
