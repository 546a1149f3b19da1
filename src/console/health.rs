//! `/healthz`, `/readyz` and `/metrics`. They need no login and no quorum, and do not queue behind
//! the console's requests.

use super::reply::Reply;
use super::state::{Phase, State};
use crate::cluster::Status;
use crate::http::response::text;
use crate::report::problems::{self, Kind, Problem};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use std::time::Duration;

pub(super) const STARTING: &str = "keepfs is starting";
/// The stall of the thread that updates the tree after which the daemon counts as hung.
const STALL_MAX: Duration = Duration::from_secs(15);

/// Answers `/healthz`, which fails only if a restart would help.
pub(super) fn liveness(state: Option<&State>) -> Response {
    verdict(state.and_then(stall))
}

/// Answers `/readyz`, which succeeds if this host can commit a write, its tree is current and its
/// disk and mount work.
pub(super) async fn readiness(state: Option<Arc<State>>) -> Reply {
    let Some(state) = state else { return Ok(verdict(Some(STARTING.into()))) };
    // A stalled thread may hold the lock that the status needs.
    if let Some(stall) = stall(&state) {
        return Ok(verdict(Some(stall)));
    }
    let pool = state.pools.checks.clone();
    let check = move || {
        let status = Status::examine(&*state.host.cluster);
        Ok(verdict(unready_reason(with_daemon(&state, problems::find(&status)))))
    };
    pool.run(check).await
}

pub(super) async fn metrics(state: Arc<State>) -> Reply {
    let cluster = state.host.cluster.clone();
    let page = state.pools.metrics.run(move || Ok(cluster.metrics())).await?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page).into_response())
}

/// Puts the problem of a daemon that starts, stops or hangs before the cluster's.
pub(super) fn with_daemon(state: &State, found: Vec<Problem>) -> Vec<Problem> {
    let phase = *state.phase.lock();
    let reason = match phase {
        Phase::Stopping => Some("keepfs is stopping".into()),
        _ if found.iter().any(|problem| problem.kind == Kind::NoQuorum) => None,
        Phase::Starting => Some(STARTING.into()),
        Phase::Serving => stall(state),
    };
    reason.map(problems::not_serving).into_iter().chain(found).collect()
}

/// Returns the reasons why the host cannot serve, or `None` if it can.
pub(super) fn unready_reason(problems: Vec<Problem>) -> Option<String> {
    let failing = problems.into_iter().filter(|problem| problem.kind.fails_readiness());
    failing.map(|problem| problem.message).reduce(|all, more| all + "; " + &more)
}

fn stall(state: &State) -> Option<String> {
    let stalled_for = (state.host.stalled_for)();
    (stalled_for > STALL_MAX).then(|| {
        format!("the thread that updates the tree has not run for {} s", stalled_for.as_secs())
    })
}

fn verdict(problem: Option<String>) -> Response {
    match problem {
        None => text(StatusCode::OK, "ok"),
        Some(problem) => text(StatusCode::SERVICE_UNAVAILABLE, problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_judges_each_problem() {
        for case in problems::cases::Case::all() {
            let expected = case.fails("readyz").then_some(case.problem.message);
            assert_eq!(unready_reason(problems::find(&case.status)), expected);
        }
    }
}
