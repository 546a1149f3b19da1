//! Authenticates an API request, and runs its handler.

use super::api;
use super::call::Call;
use super::error::ApiError;
use super::host::Host;
use super::reply::Reply;
use super::route::{self, Kind, Route};
use super::state::State;
use super::token::{Login, LoginError, Role, Scope};
use crate::http::request::{bearer_token, client_ip};
use crate::report::problems;
use crate::tree::Zxid;
use crate::util::{escape, panics};
use axum::body::{Body, HttpBody};
use axum::http::HeaderValue;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::Deserialize;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The size limit of a request's body.
const BODY_BYTES_MAX: usize = 8 << 20;
const WAIT_SECONDS_MAX: u64 = 60;

/// Answers a request whose path starts with [`route::PREFIX`].
pub(super) async fn serve(state: Arc<State>, head: Parts, body: Body) -> Reply {
    let route = api::find(&head.uri.path()[route::PREFIX.len()..]);
    let method = head.method.clone();
    let logins = state.pools.logins.clone();
    let call = logins.run(move || authenticate(state, &head, route)).await?;
    let route = route.ok_or_else(|| ApiError::NotFound("there is no such API route".into()))?;
    if method != route.method() {
        return Err(ApiError::WrongMethod(route.method()));
    }
    let state = call.state.clone();
    match route.kind {
        Kind::Read => state.pools.reads.run(move || handle(route, &call)).await,
        Kind::SlowRead => state.pools.slow_reads.run(move || handle(route, &call)).await,
        Kind::LongPoll => {
            wait_for_change(&call).await?;
            state.pools.polls.run(move || handle(route, &call)).await
        }
        Kind::Download => {
            let slot = state.pools.downloads.reserve().await?;
            let response = state.pools.slow_reads.run(move || handle(route, &call)).await?;
            // The closure owns the slot for as long as the body exists.
            let keep_slot = move |error| {
                let _ = &slot;
                error
            };
            Ok(response.map(|body| Body::new(body.map_err(keep_slot))))
        }
        Kind::Change => {
            call.require_admin()?;
            let call = Call { raw_body: read_body(body).await?, ..call };
            state.pools.changes.run(move || handle(route, &call)).await
        }
    }
}

/// Verifies the request's token or, for a download, the ticket at the end of its URL.
fn authenticate(state: Arc<State>, head: &Parts, route: Option<&Route>) -> Result<Call, ApiError> {
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    let is_download = route.is_some_and(|route| route.kind == Kind::Download);
    let (target, login) = match target.rsplit_once(api::TICKET_PARAMETER).filter(|_| is_download) {
        Some((target, ticket)) => (target, verify(&state.host, ticket, Scope::Download(target))?),
        None => {
            let token = bearer_token(&head.headers).ok_or(LoginError::Missing)?;
            (target, verify(&state.host, token, Scope::Api)?)
        }
    };
    Ok(Call {
        state,
        login,
        client: client_ip(head),
        received: Instant::now(),
        raw_query: target.split_once('?').map_or("", |(_, query)| query).to_owned(),
        raw_body: Bytes::new(),
        cached_status: OnceLock::new(),
    })
}

fn verify(host: &Host, token: &str, scope: Scope) -> Result<Login, LoginError> {
    let login = Login::verify(token, &(host.keyring)(), scope)?;
    if host.cluster.tree().token(login.id).is_some_and(|record| record.revoked) {
        return Err(LoginError::Revoked);
    }
    // Root on an observer issues that observer's tokens, so they carry no more than its rights.
    Ok(if host.cluster.squashes(0) { Login { role: Role::Viewer, ..login } } else { login })
}

/// Runs the handler. A header tells the client whether the data may be stale.
fn handle(route: &Route, call: &Call) -> Reply {
    let status = call.status();
    let reply = if route.kind == Kind::Change && !status.quorum {
        let cause = problems::no_quorum(status).message;
        Err(ApiError::Unavailable(format!("nothing was changed; {cause}")))
    } else {
        // Handlers change the daemon's state only by commands, so a panic need not end a replica.
        panics::contained(|| (route.handler)(call)).unwrap_or_else(|panic| {
            log::error!("the handler of {} panicked: {}", route.name, escape::message(panic));
            Err(ApiError::Internal("internal error; see the daemon's log".into()))
        })
    };
    let mut response = reply.into_response();
    let quorum = HeaderValue::from_static(if status.quorum { "yes" } else { "no" });
    response.headers_mut().insert("keepfs-quorum", quorum);
    Ok(response)
}

/// Waits until the tree is newer than the parameter `after`, or the wait is over.
async fn wait_for_change(call: &Call) -> Result<(), ApiError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Query {
        after: Option<Zxid>,
        wait_seconds: Option<u64>,
    }
    let Query { after, wait_seconds } = call.query()?;
    let seconds = wait_seconds.unwrap_or(WAIT_SECONDS_MAX);
    if seconds > WAIT_SECONDS_MAX {
        return Err(ApiError::Invalid(format!("wait_seconds can be at most {WAIT_SECONDS_MAX}")));
    }
    let mut zxid = call.state.samples.zxid.subscribe();
    let changed = zxid.wait_for(|zxid| Some(*zxid) > after);
    let _ = tokio::time::timeout(Duration::from_secs(seconds), changed).await;
    Ok(())
}

async fn read_body(body: Body) -> Result<Bytes, ApiError> {
    let too_large =
        || ApiError::TooLarge(format!("the body is larger than {BODY_BYTES_MAX} bytes"));
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }

    match Limited::new(body, BODY_BYTES_MAX).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large()),
        Err(error) => Err(ApiError::Invalid(format!("cannot read the body: {error}"))),
    }
}
