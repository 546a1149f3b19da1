//! Tests of systemd and the README's tour in user-mode Linux: Debian 12's kernel, with no network.

use crate::support::cluster::quoted;
use crate::support::needs::needs;
use crate::support::shell::try_sh;
use crate::support::{KEEPFS, has_programs};
use std::time::Duration;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/systemd");

/// Boots with `init` as process 1, and returns the console output up to power-off.
pub fn boot(init: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let machine = "mem=1G rootfstype=hostfs ro quiet con=null con0=null,fd:1";
    // User-mode Linux signals its whole process group when it halts, hence `setsid`.
    let script = format!(
        "setsid -w timeout -s KILL 400 linux.uml {machine} uml_dir={} init={init} 2>&1 | cat",
        quoted(dir.path())
    );
    let result = try_sh(&script, Duration::from_secs(420));
    format!("{}\nthe machine ran for {:.0?}", result.out, result.took)
}

/// Checks for user-mode Linux, which crashes on processors with more registers than it supports.
pub fn can_boot() -> bool {
    let boots = || boot("/bin/sh -- -c '\"expr 6000 + 1001; sleep 1\"'").contains("7001\r");
    has_programs(&["linux.uml", "systemctl", "kmod"])
        && needs("a machine on which user-mode Linux boots", boots())
}

/// P3, W1: the service, fstab entries, automounts and path units work under a real systemd.
#[test]
fn the_unit_fstab_automounts_and_path_units_work() {
    if !can_boot() {
        return;
    }
    let console = boot(&format!("{HERE}/init.sh program={KEEPFS} script={HERE}/host.sh"));
    assert!(console.contains("\nall of it worked"), "{console}");
}

/// L13.
#[test]
fn a_unit_is_paused_unnoticed_and_can_be_stopped_meanwhile() {
    if !can_boot() {
        return;
    }

    let console = boot(&format!("{HERE}/init.sh program={KEEPFS} script={HERE}/pause.sh"));
    assert!(console.contains("\nall of it worked"), "{console}");
}

#[test]
fn an_ordinary_user_can_take_the_readme_tour() {
    if !has_programs(&["fusermount3", "ip", "setpriv"]) || !can_boot() {
        return;
    }

    let readme = concat!(env!("CARGO_MANIFEST_DIR"), "/README.md");
    let console = boot(&format!("{HERE}/tour.sh program={KEEPFS} readme={readme}"));
    for expected in ["v1", "busy", "2", "v2", "all of it worked"] {
        assert!(console.lines().any(|line| line == expected), "{expected}:\n{console}");
    }
}
