//! The result of one request. A node's control file cannot stand in for it: that holds the report
//! of the node's last job, which may be another's.

use crate::backup::error::error_text;
use crate::backup_api::streams::StreamDone;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::io;

/// Receives the reply to a request, on one of the scheduler's threads.
pub(crate) type ReplyDone = Box<dyn FnOnce(RunReply) + Send>;

/// The reply to a request. Other releases read it, so only optional fields may be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunReply {
    /// 0 on success.
    pub errno: i32,
    pub why: String,
    /// See [`RunReply::has_run`].
    ran: bool,
    /// The job's report, unless only the control file has it.
    pub report: Option<String>,
}

impl RunReply {
    /// Returns the reply for a job that has ended. `errno` is 0 if it has succeeded.
    pub fn ended(errno: i32, why: String) -> RunReply {
        RunReply { errno, why, ran: true, report: None }
    }

    /// Returns the reply for a request that has started no job, or has lost track of it.
    pub fn refused(errno: i32, why: impl Into<String>) -> RunReply {
        assert_ne!(errno, 0, "a refusal is a failure");
        RunReply { errno, why: why.into(), ran: false, report: None }
    }

    pub fn refused_for(error: &Error) -> RunReply {
        RunReply::refused(error.errno(), error_text(error))
    }

    pub fn no_node(name: &str) -> RunReply {
        RunReply::refused(libc::ENOENT, format!("there is no backup node {}", name.escape_debug()))
    }

    pub fn stopping() -> RunReply {
        RunReply::refused(libc::ESHUTDOWN, "keepfs is stopping")
    }

    pub fn with_report(self, report: String) -> RunReply {
        RunReply { report: Some(report), ..self }
    }

    /// Returns whether a job has run for the request, and has written its report.
    pub fn has_run(&self) -> bool {
        self.ran
    }
}

/// Returns a callback that passes only the errno on, as a write to a control file does.
pub(crate) fn as_errno(done: StreamDone<()>) -> ReplyDone {
    Box::new(|reply| match reply.errno {
        0 => done(Ok(())),
        errno => done(Err(io::Error::from_raw_os_error(errno))),
    })
}
