//! The routes that all pages use: the long poll for changes, and tickets for downloads.

use crate::console::call::Call;
use crate::console::health;
use crate::console::reply::{self, Reply};
use crate::console::route::Route;
use crate::console::token::Role;
use crate::report::problems;
use serde::{Deserialize, Serialize};

pub(super) const ROUTES: &[Route] =
    &[Route::long_poll("status", status), Route::read("ticket", ticket)];

/// The text between a download's query and its ticket.
pub(in crate::console) const TICKET_PARAMETER: &str = "&ticket=";

#[derive(Serialize)]
struct HostStatus<'a> {
    host: &'a str,
    version: &'static str,
    time: String,
    zxid: String,
    quorum: bool,
    /// The reason why this host cannot write.
    problem: Option<String>,
    login: LoginRow<'a>,
}

#[derive(Serialize)]
struct LoginRow<'a> {
    id: String,
    user: &'a str,
    role: Role,
    expires: String,
}

/// Returns the state of the host and the login. With `after`, it is a long poll on the change feed.
///
/// | Parameter | Meaning |
/// |---|---|
/// | `after` | Wait until the tree's zxid is larger than this |
/// | `wait_seconds` | The longest wait: 60 by default and at most |
///
/// | Field | Meaning |
/// |---|---|
/// | `host`, `version`, `time` | The daemon's name, version and clock |
/// | `zxid` | The last change that the host has applied; pass it as the next `after` |
/// | `quorum` | Whether changes can commit |
/// | `problem` | The reason why this host cannot write, or `null` |
/// | `login` | Its `id`, `user`, effective `role`, and the time when it `expires` |
fn status(call: &Call) -> Reply {
    let status = call.status();
    let problems = health::with_daemon(&call.state, Vec::from_iter(problems::of_writes(status)));

    reply::json(&HostStatus {
        host: &status.name,
        version: env!("BUILD_VERSION"),
        time: format!("{:.3}", jiff::Timestamp::now()),
        zxid: status.applied.to_string(),
        quorum: status.quorum,
        problem: health::unready_reason(problems),
        login: LoginRow {
            id: format!("{:016x}", call.login.id),
            user: &call.login.user,
            role: call.login.role,
            expires: reply::time(call.login.expires.saturating_mul(1_000_000_000)),
        },
    })
}

/// The path and query of a download.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Download {
    url: String,
}

/// Takes the path and query of a download route as `url`. Returns a `url` that starts this download
/// without an `Authorization` header, for one minute and with the caller's role.
fn ticket(call: &Call) -> Reply {
    let Download { url } = call.query()?;
    let ticket = call.login.ticket(&(call.host().keyring)(), &url);
    reply::json(&Download { url: format!("{url}{TICKET_PARAMETER}{ticket}") })
}
