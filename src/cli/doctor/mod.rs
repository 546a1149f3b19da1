//! `keepfs doctor`: tests the guarantees of a directory's filesystem, and diagnoses this host's
//! keepfs daemons.
//!
//! Every check yields a [`Finding`] with a severity and, where the user can act, a remedy.

mod filesystems;
mod host;
mod kernel;
mod notifications;
mod probes;
mod restarts;

use super::at::{self, AtArgs};
use super::cluster::status;
use super::print;
use crate::admin::start_hint::HostService;
use crate::admin::starting::StartingDaemon;
use crate::admin::{Daemon, find_mount};
use crate::error::Error;
use crate::procfs::mountinfo as table;
use crate::report::problems;
use crate::util::escape;
use crate::util::terminal::without_errno;
use serde::Serialize;
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::process::ExitCode;

/// Test what is safe in a directory, or diagnose keepfs on this host.
///
/// With DIR, which can be on any filesystem: tests locks, exclusive creation, atomic rename,
/// appends and inotify in a temporary subdirectory, and reports which of them also work between
/// hosts. Directories with a role or a fence, and /backup, are not tested, because creating an
/// entry there has side effects.
///
/// Without DIR, or if DIR is in a keepfs mount: checks the cluster's members and this host's disk,
/// clock, settings and kernel features, and says where messages about problems go.
///
/// The verdict and the problems of `keepfs status` are listed too. Exits with 1 if a line says
/// WRONG or CRITICAL, or if a replica is unreachable or its disk is stalled.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  keepfs doctor                  diagnose keepfs on this host
  keepfs doctor /srv/shared      may I lock, append and replace files there?
  keepfs doctor /mnt/a /mnt/b    and between these two mounts of it?
  keepfs doctor --json /keep | jq -r '.findings[] | select(.state == \"wrong\") | .says'")]
#[command(mut_arg("at", at::default_to_all))]
pub struct Args {
    /// Directory to test.
    #[arg(conflicts_with = "at")]
    dir: Option<PathBuf>,
    /// The same directory in another mount; the tests then run between the two.
    other: Option<PathBuf>,
    #[command(flatten)]
    at: AtArgs,
    /// Have the replica send a test message, as it does for a problem.
    #[arg(long, conflicts_with = "dir")]
    test_notify: bool,
    /// Print the report as one JSON object.
    #[arg(long)]
    json: bool,
}

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Ok,
    Warning,
    Wrong,
}

/// The result of one check.
#[derive(Debug, PartialEq, Serialize)]
struct Finding {
    /// The name of the check. Stable across versions.
    about: &'static str,
    /// The directory, mount or data directory that was checked.
    at: PathBuf,
    state: Severity,
    /// Its severity in `keepfs status`, if that lists it.
    #[serde(skip_serializing_if = "Option::is_none")]
    severity: Option<problems::Severity>,
    /// The result, in words.
    says: String,
    /// The suggested fix.
    #[serde(rename = "do", skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
}

#[derive(Serialize)]
struct Report {
    keepfs: &'static str,
    findings: Vec<Finding>,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let mut findings = Vec::new();
    match &args.dir {
        Some(dir) => {
            let dir = find_mount::resolve_with_timeout(dir)?;
            let other = args.other.as_deref().map(find_mount::resolve_with_timeout).transpose()?;
            let filesystem = filesystems::containing(&dir)?;
            let mount = (filesystem.name == table::TYPE).then(|| filesystem.mount.clone());
            if let Some(starting) = StartingDaemon::named(&dir).filter(|_| mount.is_none()) {
                findings.push(Finding::new("mount", &dir, Severity::Wrong, starting.to_string()));
            } else if let Some(service) = HostService::mounting(&dir).filter(|_| mount.is_none()) {
                let message = "keepfs is not mounted here".into();
                let finding = Finding::new("mount", &dir, Severity::Wrong, message);
                findings.push(finding.with_remedy(service.remedy(Daemon::is_any_running())));
            }

            findings.extend(probes::examine(&dir, other.as_deref(), &filesystem));
            findings.extend(mount.iter().flat_map(|mount| host::examine_mount(mount)));
            findings.extend(mount.iter().flat_map(|_| kernel::examine()));
        }
        None => {
            findings.extend(match args.at.given() {
                Some(at) => match args.at.mount() {
                    Ok(mount) => host::examine_mount(&mount),
                    Err(_) => host::examine_daemon(&status::query_one(at)?),
                },
                None => host::examine(),
            });
            findings.extend(kernel::examine());
        }
    }
    if args.test_notify {
        findings.push(notifications::test(&args.at)?);
    }

    let is_healthy = findings.iter().all(|finding| finding.state != Severity::Wrong);
    let report = Report { keepfs: env!("BUILD_VERSION"), findings };
    let text = match args.json {
        true => serde_json::to_string_pretty(&report).expect("a report is plain data") + "\n",
        false => report.to_string(),
    };
    print(text.as_bytes())?;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Finding {
    fn new(about: &'static str, at: impl Into<PathBuf>, state: Severity, says: String) -> Finding {
        Finding {
            about,
            at: at.into(),
            state,
            severity: None,
            says: without_errno(&says),
            remedy: None,
        }
    }

    fn with_remedy(mut self, remedy: impl Into<String>) -> Finding {
        self.remedy = Some(remedy.into());
        self
    }
}

impl Display for Report {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut at = None;
        for finding in &self.findings {
            if at != Some(&finding.at) {
                let gap = if at.is_some() { "\n" } else { "" };
                writeln!(to, "{gap}{}", escape::line(finding.at.display()))?;
                at = Some(&finding.at);
            }
            let state = match finding.state {
                Severity::Ok => "ok",
                Severity::Warning => "warning",
                Severity::Wrong => "WRONG",
            };
            let state = finding.severity.map_or(state, problems::Severity::word);
            writeln!(to, "  {state:<9}{:<18}{}", finding.about, escape::line(&finding.says))?;
            if let Some(remedy) = &finding.remedy {
                writeln!(to, "{:29}-> {}", "", escape::line(remedy))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_is_printed_below_its_finding() {
        let wrong = Finding::new("quorum", "/keep", Severity::Wrong, "there is none".into());
        let well = Finding::new("clock", "/keep", Severity::Ok, "right".into());
        let report = Report { keepfs: "1", findings: vec![wrong.with_remedy("start db2"), well] };
        let expected = "/keep\n  WRONG    quorum            there is none\n\
             \x20                            -> start db2\n  ok       clock             right\n";
        assert_eq!(report.to_string(), expected);
    }
}
