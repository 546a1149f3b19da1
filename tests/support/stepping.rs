//! Controls the progress of a daemon, in place of a delay or a poll. `src/util/test_points.rs`
//! lists the points.

use super::cluster::{Cluster, Replica, Settings};
use super::eventually;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

const SOON: Duration = Duration::from_secs(60);

/// Returns the settings with which a daemon heeds its points.
pub fn with_points() -> Settings {
    vec![("TEST_POINTS", &*env::temp_dir().display().to_string().leak())].leak()
}

/// Keeps a thread paused until it is dropped.
pub struct Paused(PathBuf);

impl Drop for Paused {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl Cluster {
    /// Calls [`Replica::catch_up`] for each replica. All must be running.
    pub fn catch_up(&self) {
        (0..self.replicas.len()).for_each(|index| self.voter(index).catch_up());
    }

    /// Starts `script`, and waits until it has made replica `index` crash at `point`.
    pub fn crash_at(&mut self, index: usize, point: &str, script: &str) {
        fs::write(self.replicas[index].point_file(point, "crash"), "").unwrap();
        let _cause = self.background(script);

        let replica = &mut self.replicas[index];
        eventually(&format!("{} crashes at {point}", replica.name), SOON, || {
            replica.take_exit().inspect(|it| assert_eq!(it.signal(), Some(libc::SIGKILL))).is_some()
        });
    }
}

impl Replica {
    /// Returns when this replica has applied all that was committed, its background work has seen
    /// that, and its log is written. It needs a quorum.
    pub fn catch_up(&self) {
        let mut socket = UnixStream::connect(self.data.join("control")).unwrap();
        socket.set_read_timeout(Some(SOON)).unwrap();
        writeln!(socket, "{}", json!({"version": 1, "verb": "testing.catch_up"})).unwrap();

        let reply = BufReader::new(socket).lines().next().expect("a reply").unwrap();
        let reply: Value = serde_json::from_str(&reply).unwrap();
        assert!(reply.get("ok").is_some(), "{} has not caught up: {reply}", self.name);
    }

    /// Calls `cause`, and waits until a thread of the daemon has paused at `point`.
    pub fn pause_at(&self, point: &str, cause: impl FnOnce()) -> Paused {
        fs::write(self.point_file(point, "pause"), "").unwrap();
        cause();

        let paused = Paused(self.point_file(point, "paused"));
        eventually(&format!("{} pauses at {point}", self.name), SOON, || paused.0.exists());
        paused
    }

    fn point_file(&self, point: &str, action: &str) -> PathBuf {
        env::temp_dir().join(format!("{}.{point}.{action}", self.pid()))
    }
}
