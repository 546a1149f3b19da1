//! Checks of a test's prerequisites, such as root, `/dev/fuse` or installed programs.
//!
//! Each check returns whether the test can run. If it cannot, the check calls [`skip`]. The
//! library's unit tests include this file, so it stands alone.

use std::fs::File;
use std::io::Write;
use std::process::Command;

/// The tests that CI may skip.
const ALLOWED_SKIPS: &[&str] = &[
    // These run in user-mode Linux, which does not boot on processors with more registers than it
    // knows.
    "system::systemd::the_unit_fstab_automounts_and_path_units_work",
    "system::systemd::an_ordinary_user_can_take_the_readme_tour",
    "system::package::install_init_upgrade_and_purge_work_under_systemd",
    "system::package::a_host_boots_upgrades_and_shuts_down_under_running_programs",
    // `tests/set-up` installs restic 0.18 as `restic-current` only where `micromamba` is installed.
    "inprocess::backup::restic::current::it_backs_up_restores_and_shows_refusals_at_once",
    // Containers often have no loop devices.
    "system::backup::strategy::sources::a_path_to_a_block_device_stores_its_contents",
];

/// Starts the line that reports a skipped test.
pub const SKIPPED: &str = "SKIPPED";
/// Names a file that the runner prints when the test has ended.
pub const NOTES_VARIABLE: &str = "ISOLATED_TEST_NOTES";

/// What the script of any test with a mount may use, beyond Debian's essential packages.
const COMMON_PROGRAMS: &[&str] = &["flock", "getfattr", "jq", "pgrep", "python3"];

/// Returns the current test's name, which the harness gives to its thread.
pub fn test_name() -> String {
    std::thread::current().name().unwrap_or("a test").to_owned()
}

/// Reports that the current test, or a part of it, does not run.
///
/// With `CI=true` the test fails instead, unless [`ALLOWED_SKIPS`] lists it.
pub fn skip(reason: &str) {
    skip_test(&test_name(), reason);
}

/// Like [`skip`], for a test that has not started.
pub fn skip_test(test: &str, reason: &str) {
    let in_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!in_ci || ALLOWED_SKIPS.contains(&test), "CI must not skip {test}: {reason}");
    announce(&format!("{SKIPPED} {test}: {reason}"));
}

/// Prints a line that also shows if the test passes. The harness would capture `eprintln!`.
pub fn announce(line: &str) {
    let mut output: Box<dyn Write> = match std::env::var_os(NOTES_VARIABLE) {
        Some(notes) => Box::new(File::options().create(true).append(true).open(notes).unwrap()),
        None => Box::new(std::io::stderr()),
    };
    output.write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Returns `present`, and skips the test if it is false.
pub fn needs(requirement: &str, present: bool) -> bool {
    if !present {
        skip(&format!("it needs {requirement}"));
    }
    present
}

pub fn is_root() -> bool {
    needs("root", rustix::process::geteuid().is_root())
}

pub fn can_mount() -> bool {
    let may_mount = rustix::process::geteuid().is_root() || is_installed("fusermount3");
    let has_device = File::options().read(true).write(true).open("/dev/fuse").is_ok();
    needs("/dev/fuse, and root or fusermount3", has_device && may_mount)
        && has_programs(COMMON_PROGRAMS)
}

pub fn can_make_namespaces() -> bool {
    let made = Command::new("unshare").args(["--net", "true"]).output();
    let made = made.is_ok_and(|output| output.status.success());
    needs("root, unshare, nsenter and ip", made && is_installed("ip"))
}

pub fn has_programs(programs: &[&str]) -> bool {
    let missing: Vec<&str> = programs.iter().copied().filter(|name| !is_installed(name)).collect();
    needs(&missing.join(", "), missing.is_empty())
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).exists())
}

/// Checks that the kernel has this version or a later one.
pub fn has_linux(version: [u32; 2]) -> bool {
    needs(&format!("Linux {}.{}", version[0], version[1]), linux_is_at_least(version))
}

pub fn linux_is_at_least(version: [u32; 2]) -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let numbers =
        release.split(|character: char| !character.is_ascii_digit()).flat_map(str::parse::<u32>);
    numbers.ge(version)
}
