//! Checks that every thread starts in `util/threads.rs`, which gives it an owner and a name.

use super::{Source, report, sources};

const STARTER: &str = "src/util/threads.rs";

/// Text that starts a thread, or imports the means to.
const FORBIDDEN: &[&str] =
    &["thread::spawn", "thread::Builder", "thread::{", "scope.spawn(", ".spawn_scoped("];

/// The files that may start a thread without an owner.
const DETACHING: &[&str] = &[
    // Calls into a filesystem that may be dead.
    "src/admin/find_mount.rs",
    "src/cli/access/offline.rs",
    "src/cli/files/watch/recorder.rs",
    "src/mount/keeper/process.rs",
    "src/mount/setup/hand_over.rs",
    "src/mount/setup/mountpoint.rs",
    "src/peers/identity/mount_certificate.rs",
    "src/procfs/fd_scan.rs",
    // Reads from a pipe that a descendant of the user's command may keep open.
    "src/backup/read/verify/check_command.rs",
    "src/backup/run/command/stderr_excerpt.rs",
    // Dials that have lost a race, and must not delay the winner.
    "src/node/startup/same_cluster.rs",
    "src/observer/fanout.rs",
    "src/observer/search.rs",
    // Lookups of names, which cannot be interrupted.
    "src/util/host_names/mod.rs",
    "src/util/host_names/own_port.rs",
    "src/zookeeper/members.rs",
    // One thread for the life of the process.
    "src/daemon/log_queue.rs",
    "src/mount/guard/search.rs",
    "src/procfs/exit_events.rs",
    // Commands that must be able to exit while a daemon does not answer.
    "src/cli/backup/report.rs",
    "src/cli/bench/mod.rs",
    "src/cli/bench/watch.rs",
    "src/cli/cluster/status.rs",
    "src/cli/doctor/probes.rs",
    "src/cli/files/watchers/mod.rs",
    "src/cli/jobs/runner/grant.rs",
    "src/cli/server/mount_background.rs",
    "src/zookeeper/follow/cut_over/observe.rs",
];

/// Returns the text of a file without its unit tests.
pub fn product_code(source: &Source) -> &str {
    if source.name().ends_with("/tests.rs") || source.name().contains("/tests/") {
        return "";
    }
    source.text.split("#[cfg(test)]\nmod tests {").next().unwrap()
}

#[test]
fn every_thread_has_an_owner() {
    let mut problems = Vec::new();
    for source in sources("src").iter().filter(|source| source.name() != STARTER) {
        let name = source.name();
        let code = product_code(source);
        for text in FORBIDDEN.iter().filter(|text| code.contains(**text)) {
            problems.push(format!("{name}: has `{text}`; start threads through {STARTER}"));
        }

        let detaches =
            code.lines().any(|line| line.contains("threads::") && line.contains("detach"));
        match (detaches, DETACHING.contains(&&*name)) {
            (true, false) => problems.push(format!("{name}: detaches a thread; give it an owner")),
            (false, true) => problems.push(format!("{name}: detaches no thread; unlist it")),
            _ => {}
        }
    }
    report(problems);
}
