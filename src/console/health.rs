//! `/healthz`, `/readyz` and `/metrics`. They need no login and no quorum, and do not queue behind
//! the console's requests.

use super::reply::Reply;
use super::state::{Phase, State};
use crate::cluster::Status;
use crate::cluster::history::FullStatus;
use crate::http::response::text;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use std::time::Duration;

pub(super) const STARTING: &str = "keepfs is starting";
const OFFLINE: &str = "this host is offline";
/// The number of entries by which a host may lag and still count as current.
pub(super) const LAG_MAX: u64 = 10_000;
/// The stall of the thread that updates the tree after which the daemon counts as hung.
const STALL_MAX: Duration = Duration::from_secs(15);

/// Answers `/healthz`, which fails only if a restart would help.
pub(super) fn liveness(state: Option<&State>) -> Response {
    verdict(state.and_then(stall))
}

/// Answers `/readyz`, which succeeds if this host can commit a write, its tree is current and its
/// disk works.
pub(super) async fn readiness(state: Option<Arc<State>>) -> Reply {
    let Some(state) = state else { return Ok(verdict(Some(STARTING.into()))) };
    // A stalled thread may hold the lock that the status needs.
    if let Some(stall) = stall(&state) {
        return Ok(verdict(Some(stall)));
    }
    let pool = state.pools.checks.clone();
    let check = move || {
        let full = FullStatus::of(&*state.host.cluster);
        let disk = full.local_stall().map(ToString::to_string);
        let listener = full.health.closed_listener.as_ref().map(ToString::to_string);
        let offline = (!full.health.offline_mounts.is_empty()).then(|| OFFLINE.to_owned());

        let cause = unready_reason(&state, &full.status).or(disk).or(listener);
        Ok(verdict(cause.into_iter().chain(offline).reduce(|cause, more| cause + "; " + &more)))
    };
    pool.run(check).await
}

pub(super) async fn metrics(state: Arc<State>) -> Reply {
    let cluster = state.host.cluster.clone();
    let page = state.pools.metrics.run(move || Ok(cluster.metrics())).await?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page).into_response())
}

/// Returns the reason why the host cannot serve, or `None` if it can.
pub(super) fn unready_reason(state: &State, status: &Status) -> Option<String> {
    let lag = status.commit.saturating_sub(status.applied);
    let phase = *state.phase.lock();
    match phase {
        Phase::Stopping => Some("keepfs is stopping".into()),
        _ if !status.quorum => Some(no_quorum_message(status)),
        Phase::Starting => Some(STARTING.into()),
        _ if lag > LAG_MAX => Some(format!("catching up: {lag} log entries behind")),
        _ if status.session.is_none() => Some("this host has no session with the cluster".into()),
        Phase::Serving => stall(state),
    }
}

pub(super) fn no_quorum_message(status: &Status) -> String {
    format!("no quorum: {}", status.reason.as_deref().unwrap_or("no leader is known"))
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
