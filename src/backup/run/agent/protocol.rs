//! The messages between an agent and a replica. The position of a variant is its wire tag.

use crate::backup::restic::write::remote::{BlobReply, BlobRequest};
use crate::backup::run::after_hooks::AfterHook;
use crate::error::Error;
use crate::peers::rpc::call::Endpoint;
use bincode::{Decode, Encode};
use jiff::Zoned;
use jiff::tz::{Offset, TimeZone};
use std::time::Duration;

pub const SERVICE: Endpoint<Hello, Instruction> = Endpoint::new("backup-agent", SILENCE_MAX);
/// The same service, for [`Hello::Check`].
pub const CHECK: Endpoint<Hello, i32> = Endpoint::new(SERVICE.name, Duration::from_secs(10));
/// A connection fails if the other end misses its keep-alives for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);

/// An observer's first message on a connection.
#[derive(Encode, Decode)]
pub enum Hello {
    /// Offers to run one step as this user. [`Instruction`]s follow.
    Ready { uid: u32, zone: Zone },
    /// Asks whether a strategy is valid. The reply is an errno, or 0.
    Check(StrategyEdit),
}

/// The text that is about to be saved as a node's `strategy`.
#[derive(Encode, Decode)]
pub struct StrategyEdit {
    pub node: String,
    pub text: Vec<u8>,
    pub is_appended: bool,
}

/// A host's time zone.
#[derive(Encode, Decode)]
pub struct Zone {
    name: Option<String>,
    /// The current offset from UTC in seconds, for a replica that does not know the name.
    offset: i32,
}

impl Zone {
    pub fn local() -> Zone {
        let now = Zoned::now();
        Zone {
            name: now.time_zone().iana_name().map(str::to_owned),
            offset: now.offset().seconds(),
        }
    }

    pub fn resolve(&self) -> TimeZone {
        let fixed = || TimeZone::fixed(Offset::from_seconds(self.offset).unwrap_or(Offset::UTC));
        self.name.as_ref().and_then(|name| TimeZone::get(name).ok()).unwrap_or_else(fixed)
    }
}

/// A replica's message on an idle connection.
#[derive(Encode, Decode)]
pub enum Instruction {
    /// A keep-alive, which the agent answers with an empty message.
    Wait,
    Refused(String),
    Run {
        node: String,
        step: Step,
    },
}

/// A part of a run that needs the node's host.
#[derive(Encode, Decode)]
pub enum Step {
    Hook(Hook),
    /// Runs a command and sends its output.
    Command(String),
    /// Makes one pass over the paths of the task with this id. `earlier` is JSON.
    Scan {
        task: String,
        earlier: Vec<u8>,
    },
}

/// A command whose output is discarded.
#[derive(Default, Encode, Decode)]
pub struct Hook {
    pub command: String,
    pub variables: Vec<(String, String)>,
    /// The path of its standard input, relative to the mount point.
    pub input: Option<String>,
    /// How long it may continue after a cancellation.
    pub stop_grace: Duration,
    pub limit: Option<Duration>,
}

/// The meaning of a [`Hook`] for the agent's record of `after` hooks. It travels in the hook's
/// variables.
pub enum HookRole {
    Plain,
    /// It only announces the `after` hook of the run that begins.
    Announcement(AfterHook),
    /// It is the hook that was announced.
    Announced,
}

impl Hook {
    /// The variable that marks a hook as [`HookRole::Announced`].
    pub const ANNOUNCED: (&str, &str) = ("KEEPFS_AFTER_ANNOUNCED", "1");
    const ANNOUNCEMENT: &str = "KEEPFS_AFTER";

    /// Returns a hook that does nothing but announce `after`.
    pub fn announcing(after: &AfterHook) -> Hook {
        let text = serde_json::to_string(after).expect("a hook is plain data");
        Hook { limit: Some(SILENCE_MAX), ..Hook::new(":", &[(Hook::ANNOUNCEMENT, &text)]) }
    }

    pub fn role(&self) -> Result<HookRole, Error> {
        let variable = |wanted: &str| self.variables.iter().find(|(name, _)| name == wanted);
        if let Some((_, text)) = variable(Hook::ANNOUNCEMENT) {
            return serde_json::from_str(text).map(HookRole::Announcement).map_err(malformed);
        }

        Ok(variable(Hook::ANNOUNCED.0).map_or(HookRole::Plain, |_| HookRole::Announced))
    }

    pub fn new(command: &str, variables: &[(&str, &str)]) -> Hook {
        let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
        Hook { command: command.to_owned(), variables: variables.collect(), ..Hook::default() }
    }
}

/// An agent's message during a step.
#[derive(Encode, Decode)]
pub enum Report {
    /// Answered with [`Answer::Stop`] or [`Answer::Continue`].
    Progress {
        entries: u64,
        size: u64,
        read: u64,
    },
    /// The next part of a command's output. It is not answered.
    Output(Vec<u8>),
    Blobs(BlobRequest),
    /// The end of the step, with the findings of a scan as JSON. It is not answered.
    Done(Result<Vec<u8>, String>),
}

#[derive(Encode, Decode)]
pub enum Answer {
    Continue,
    Stop(String),
    Blobs(BlobReply),
}

pub fn malformed(error: impl std::fmt::Display) -> Error {
    Error::Backup(format!("malformed message between an observer and a replica: {error}"))
}
