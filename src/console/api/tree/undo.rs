//! Previews and runs an undo, as `keepfs undo` does.

use super::view::{ROWS_MAX, TreePath, committed_tree};
use crate::cluster::history::When;
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError, name::Name};
use crate::edits::graft::widening::Widening;
use crate::edits::graft::{Action, Caller, Summary};
use crate::edits::history::{
    CommandRow, Output, Outside, Undo, Viewer, file_text, past_at, unified_diff,
};
use crate::tree::history::Focus;
use crate::tree::{Tree, Zxid};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::io::ErrorKind;

/// A zxid in JSON. It is a string, because one imported from ZooKeeper can exceed 2^53.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
struct ZxidText(Zxid);

impl From<ZxidText> for String {
    fn from(zxid: ZxidText) -> String {
        zxid.0.to_string()
    }
}

impl TryFrom<String> for ZxidText {
    type Error = &'static str;

    fn try_from(text: String) -> Result<ZxidText, &'static str> {
        text.parse().map(ZxidText).map_err(|_| "a zxid is a string of decimal digits")
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    path: TreePath,
    to: Option<ZxidText>,
    seen: Option<ZxidText>,
    #[serde(default)]
    allow_new_readers: bool,
}

#[derive(Default, Serialize)]
struct Report {
    to: ZxidText,
    #[serde(flatten)]
    summary: Summary,
    steps: Vec<Step>,
    truncated: bool,
    reverted: Option<Command>,
    previous: Option<Command>,
    outside: Option<Outside>,
    /// Each path that is left alone, with the reason.
    left: Vec<String>,
    new_readers: Vec<Widening>,
    #[serde(skip)]
    is_finished: bool,
}

#[derive(Serialize)]
struct Command {
    host: Option<Name>,
    uid: Option<u32>,
    login: Option<Name>,
    command: Option<Name>,
    time: String,
    before: ZxidText,
}

impl From<CommandRow> for Command {
    fn from(CommandRow { author, time, before }: CommandRow) -> Command {
        let name = |text: Option<String>| text.map(|text| Name(text.into()));
        Command {
            host: name(author.host),
            uid: author.uid,
            login: name(author.user),
            command: name(author.command),
            time,
            before: ZxidText(before),
        }
    }
}

#[derive(Serialize)]
struct Step {
    action: Action,
    path: Name,
}

#[derive(Serialize)]
struct Preview {
    #[serde(flatten)]
    report: Report,
    seen: ZxidText,
    diff: Option<String>,
}

/// Takes `{"path", "to"}`, and reports what `keepfs undo` would do. Without the zxid `to`, that is
/// to revert the last command at or below the path.
///
/// Fields:
///
/// - `created`, `updated`, `removed`: The numbers of paths
/// - `steps`, `truncated`: `action` and `path` of the first 1,000, and whether there are more
/// - `to`: The zxid whose state returns
/// - `reverted`, `previous`: The command, and the latest other one: `command`, `host`, `uid`,
///   `login`, `time`, and the zxid `before` it; or null
/// - `outside`: The command's changes elsewhere: `state` is `changed`, with `paths` and
///   `directory`, or `unknown`; or null
/// - `left`: The paths that are left alone, each with its reason, as text
/// - `new_readers`: The first 1,000 paths that more users could then read, each with its `path`,
///   and the `change` of its mode, owner or ACL as text
/// - `diff`: For a text file, the change of its content
/// - `seen`: The value to pass to the undo
pub(super) fn preview(call: &Call) -> Reply {
    let (request, cluster) = (call.body::<Request>()?, &**call.cluster());
    let now = committed_tree(call)?;
    let report = request.run(call, true)?;
    let text = |tree: &Tree| {
        tree.at_path(&request.path.0).map_or(Some(String::new()), |ino| file_text(tree, ino))
    };
    let diff = text(&now).and_then(|current| {
        let past =
            past_at(cluster, When::Zxid(report.to.0), &Focus::on_path(&request.path.0)).ok()?;
        Some(unified_diff(&current, &text(&past.tree)?))
    });
    reply::json(&Preview { report, seen: ZxidText(now.zxid()), diff })
}

/// Takes the body of the preview plus `seen`, and runs the undo. It returns the same fields,
/// without `diff` and `seen`. If anything at or below the path has changed since the preview, it
/// changes nothing and answers 409. So it does if the preview lists `new_readers`, unless the body
/// has `"allow_new_readers": true`.
///
/// Unlike an edit, an undo is not atomic. If it must leave a path alone, as after a write that
/// arrives while it runs, it reverts the others and answers 409.
pub(super) fn undo(call: &Call) -> Reply {
    let request: Request = call.body()?;
    if request.seen.is_none() {
        return Err(ApiError::Invalid("pass the field `seen` of tree/undo/preview".into()));
    }
    let to = request.to.map(|to| format!(" to zxid {}", to.0)).unwrap_or_default();
    reply::json(
        &call.logged(format_args!("undo {}{to}", request.path), || request.run(call, false))?,
    )
}

impl Request {
    fn run(&self, call: &Call, dry_run: bool) -> Result<Report, ApiError> {
        let (cluster, report) = (&**call.cluster(), RefCell::new(Report::default()));
        let emit = &|output| {
            report.borrow_mut().add(output);
            Ok(())
        };
        let (viewer, seen) =
            (&Viewer::without_mount(cluster, Caller::ROOT), self.seen.map(|it| it.0));
        let origin = call.origin();
        let path = &self.path.0;
        let allows_new_readers = dry_run || self.allow_new_readers;
        let undo = Undo {
            cluster,
            viewer,
            origin,
            path,
            dry_run,
            force: false,
            allows_new_readers,
            seen,
            emit,
        };
        let outcome = undo.run(self.to.map(|to| When::Zxid(to.0)));
        // A preview lists the paths that would be left alone. An undo fails because of them.
        if dry_run && report.borrow().is_finished {
            return Ok(report.take());
        }

        outcome.map_err(|error| {
            let message = format!("cannot undo {}: {error}", self.path);
            match error.kind() {
                ErrorKind::NotFound => ApiError::NotFound(message),
                ErrorKind::PermissionDenied => ApiError::Forbidden(message),
                ErrorKind::AlreadyExists | ErrorKind::Other => ApiError::Conflict(message),
                _ => ApiError::Unavailable(message),
            }
        })?;
        Ok(report.into_inner())
    }
}

impl Report {
    fn add(&mut self, output: Output) {
        match output {
            Output::Step(_) if self.steps.len() == ROWS_MAX => self.truncated = true,
            Output::Step(step) => {
                self.steps.push(Step { action: step.action, path: Name(step.path.into()) });
            }
            Output::Undone { to, summary, report } => {
                self.to = ZxidText(to);
                self.summary = summary;
                self.left = report.left.iter().map(ToString::to_string).collect();
                self.reverted = report.reverted.map(Command::from);
                self.previous = report.previous.map(Command::from);
                self.new_readers = report.new_readers;
                self.outside = report.outside;
                self.is_finished = true;
            }
            _ => {}
        }
    }
}
