//! Checks that a mount is safe over a restart and a boot: its keeper, guard, seal and unit.

use super::{Finding, Severity};
use crate::cluster::Status;
use crate::mount::guard::RunningGuard;
use crate::mount::keeper;
use crate::mount::seal::{self, SealDefect};
use crate::procfs::{self, mountinfo};
use crate::util::escape;
use std::path::Path;
use std::process::Command;

/// Checks one mount. Returns nothing if this user has no access to the daemon's directory.
pub fn examine(mount: &Path, status: &Status) -> Vec<Finding> {
    let Some(mounted) = mountinfo::at(mount) else { return Vec::new() };
    let Ok(is_persistent) = keeper::exists(&status.data, &mounted.device) else {
        return Vec::new();
    };

    if !is_persistent {
        let message = "a restart of the daemon ends this mount, with its locks and open files";
        let remedy = "set `persistent_mount = true`, or start it with --persistent-mount";
        let finding = Finding::new("restarts", mount, Severity::Warning, message.into());
        let findings = [finding.with_remedy(remedy), check_guard(mount, &mounted.device)];
        return findings.into_iter().chain(check_seal(mount)).collect();
    }

    let message = "the mount is persistent: it outlives its daemon".into();
    let mut findings = vec![Finding::new("restarts", mount, Severity::Ok, message)];
    findings.push(check_guard(mount, &mounted.device));
    findings.extend(check_seal(mount));
    findings.extend(Unit::of(status.pid).iter().flat_map(|unit| check_unit(mount, unit)));
    findings
}

fn check_guard(mount: &Path, device: &str) -> Finding {
    if let Some(RunningGuard { protection, .. }) = RunningGuard::of(device) {
        let finding =
            |severity| Finding::new("lost locks", mount, severity, protection.to_string());
        return match protection.remedy() {
            Some(remedy) => finding(Severity::Warning).with_remedy(remedy),
            None => finding(Severity::Ok),
        };
    }

    let message = "a command under `flock` runs on after its lock has passed on".into();
    let remedy = "set `lost_lock = \"stop\"`, or start it with --lost-lock stop";
    Finding::new("lost locks", mount, Severity::Warning, message).with_remedy(remedy)
}

/// Returns `None` if the bare directory is never exposed, or this user cannot inspect it.
fn check_seal(mount: &Path) -> Option<Finding> {
    let is_automounted = mountinfo::all().iter().any(|it| it.point == mount && it.kind == "autofs");
    if is_automounted || !seal::is_sealable(mount) {
        return None;
    }

    let Some(defect) = seal::inspect(mount).ok()? else {
        let message = "the bare directory is sealed".into();
        return Some(Finding::new("mount point", mount, Severity::Ok, message));
    };

    let path = escape::argument(mount);
    let remedy = match defect {
        SealDefect::HasFiles => format!("unmount it, run `chattr -i {path}`, and move them away"),
        _ => format!("run `chattr +i {path}` while it is unmounted"),
    };
    let finding = Finding::new("mount point", mount, Severity::Warning, defect.to_string());
    Some(finding.with_remedy(remedy))
}

fn check_unit(mount: &Path, unit: &Unit) -> Vec<Finding> {
    let name = &unit.0;
    let mut findings = Vec::new();
    let mut report = |severity, message, remedy: &str| {
        findings.push(Finding::new("unit", mount, severity, message).with_remedy(remedy));
    };

    let spares_keeper = matches!(&*unit.property("KillMode"), "process" | "none");
    if !spares_keeper || unit.property("RestartKillSignal") != libc::SIGTERM.to_string() {
        let message = format!("a restart of {name} ends the mount");
        report(Severity::Wrong, message, "set KillMode=process and RestartKillSignal=SIGTERM");
    }

    if matches!(&*unit.property("OOMPolicy"), "stop" | "kill") {
        let message = format!("{name} stops if a backup command runs out of memory");
        report(Severity::Warning, message, "set OOMPolicy=continue");
    }

    for dependent in ["RequiredBy", "BoundBy"].into_iter().flat_map(|list| unit.related(list)) {
        let message = format!("{} restarts whenever {name} does", dependent.0);
        report(Severity::Warning, message, "use only After=, or x-systemd.after= in fstab");
    }

    for early in unit.related("Before").into_iter().filter(Unit::precedes_services) {
        let message = format!("{} and {name} make an ordering cycle at boot", early.0);
        report(Severity::Wrong, message, &format!("set DefaultDependencies=no in {}", early.0));
    }

    if findings.is_empty() {
        let message = format!("{name} keeps the mount over a restart");
        findings.push(Finding::new("unit", mount, Severity::Ok, message));
    }
    findings
}

/// The name of a unit of the system's systemd.
struct Unit(String);

impl Unit {
    /// Returns the service whose main process is `pid`.
    fn of(pid: u32) -> Option<Unit> {
        let unit = Unit(procfs::cgroup(pid)?.file_name()?.to_str()?.to_owned());
        let is_main = unit.0.ends_with(".service") && unit.property("MainPID") == pid.to_string();
        is_main.then_some(unit)
    }

    /// Returns an empty string if systemd does not answer.
    fn property(&self, name: &str) -> String {
        let arguments = ["show", "--value", "--property", name, "--", &self.0];
        let output = Command::new("systemctl").args(arguments).output();
        output.map(|it| String::from_utf8_lossy(&it.stdout).trim().to_owned()).unwrap_or_default()
    }

    fn related(&self, list: &str) -> Vec<Unit> {
        self.property(list).split_whitespace().map(|name| Unit(name.to_owned())).collect()
    }

    /// Returns whether the unit starts before `basic.target`, which ordinary services wait for.
    fn precedes_services(&self) -> bool {
        [".path", ".socket"].iter().any(|kind| self.0.ends_with(kind))
            && self.property("DefaultDependencies") == "yes"
    }
}
