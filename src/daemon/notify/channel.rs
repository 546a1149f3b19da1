//! Hands a message to `sendmail`, or to the command that the operator has set.

use super::message::Letter;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::command::{INPUT_VARIABLE, run_with_variables};
use crate::backup::shell::shell;
use crate::backup_api::streams::describe_failure;
use crate::cluster::notifications::Route;
use crate::error::Error;
use crate::util::escape;
use rustix::fs::{Access, access};
use std::time::Duration;

const SENDMAIL: &str = "/usr/sbin/sendmail";
/// Shorter than the time for which `keepfs doctor` waits, together with the kill.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) enum Channel {
    Off,
    Mail,
    Command(String),
}

impl Channel {
    /// Reads the setting `notify`.
    pub fn new(setting: Option<&str>) -> Channel {
        match setting.map(str::trim) {
            None => Channel::Mail,
            Some("off" | "none") => Channel::Off,
            Some(command) => Channel::Command(command.to_owned()),
        }
    }

    /// Returns `None` if messages go nowhere. A mail server can be installed at any time.
    pub fn route(&self) -> Option<Route> {
        match self {
            Channel::Off => None,
            Channel::Mail => access(SENDMAIL, Access::EXEC_OK).is_ok().then_some(Route::Mail),
            Channel::Command(_) => Some(Route::Command),
        }
    }

    /// Blocks until the command has ended. Kills it when `stop` says so.
    pub fn send(&self, letter: &Letter, stop: &ProgressTracker) -> Result<(), Error> {
        let mail;
        let (name, command, variables) = match self {
            Channel::Off => return Err(Error::Other("the setting `notify` is off".into())),
            Channel::Command(command) => ("`notify`", command.clone(), letter.variables()),
            Channel::Mail => {
                mail = letter.mail();
                (SENDMAIL, format!("exec {SENDMAIL} -i root"), vec![(INPUT_VARIABLE, &*mail)])
            }
        };

        let mut shell = shell("", &command);
        shell.env_remove("KEEPFS_NODE");
        let end = run_with_variables(shell, &variables, stop, Duration::ZERO, Some(TIMEOUT))?;

        let failure = match end {
            Some((status, _)) if status.success() => return Ok(()),
            Some((status, errors)) => {
                format!("{}: {}", describe_failure(status), escape::joined(&errors.text()))
            }
            None => format!("timed out after {TIMEOUT:?}"),
        };
        Err(Error::Other(format!("{name} {}", failure.trim_end_matches(": "))))
    }
}
