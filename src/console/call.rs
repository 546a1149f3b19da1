//! An authenticated API request, as its handler sees it.

use super::error::ApiError;
use super::host::Host;
use super::state::State;
use super::token::{Login, Role};
use crate::client::{Files, Owner};
use crate::cluster::issuer::Issuer;
use crate::cluster::{Cluster, Status};
use crate::tree::Tree;
use crate::tree::history::{Extent, Origin};
use crate::util::escape;
use bytes::Bytes;
use rustix::process::{getegid, geteuid};
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

pub(super) struct Call {
    pub state: Arc<State>,
    pub login: Login,
    pub client: IpAddr,
    pub received: Instant,
    pub raw_query: String,
    pub raw_body: Bytes,
    pub cached_status: OnceLock<Status>,
}

impl Call {
    /// Parses the parameters in the URL.
    pub fn query<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let pairs = form_urlencoded::parse(self.raw_query.as_bytes());
        serde_path_to_error::deserialize(serde_urlencoded::Deserializer::new(pairs))
            .map_err(|error| ApiError::Invalid(format!("invalid parameter: {error}")))
    }

    /// Parses the JSON body.
    pub fn body<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let json: serde_json::Value = serde_json::from_slice(&self.raw_body)
            .map_err(|error| ApiError::Invalid(format!("invalid JSON body: {error}")))?;

        serde_path_to_error::deserialize(json)
            .map_err(|error| ApiError::Invalid(format!("invalid parameter: {error}")))
    }

    pub fn is_admin(&self) -> bool {
        self.login.role == Role::Admin
    }

    pub fn require_admin(&self) -> Result<(), ApiError> {
        let denied = || ApiError::Forbidden("this request requires the admin role".into());
        self.is_admin().then_some(()).ok_or_else(denied)
    }

    pub fn host(&self) -> &Host {
        &self.state.host
    }

    pub fn cluster(&self) -> &Arc<dyn Cluster> {
        &self.state.host.cluster
    }

    /// Returns this host's status, which is gathered once for each request.
    pub fn status(&self) -> &Status {
        self.cached_status.get_or_init(|| self.cluster().status())
    }

    /// Returns a frozen tree with every change that this host applied before the request. A second
    /// call may return a newer one.
    pub fn tree(&self) -> Arc<Tree> {
        self.state.tree.get(&**self.cluster(), self.received)
    }

    /// Returns the origin under which the history lists this request's changes.
    pub fn origin(&self) -> Origin {
        let origin = Issuer::new("console", Extent::Whole).origin(0, self.cluster().tree().zxid());
        Origin { login: Some(self.login.user.as_str().into()), ..origin }
    }

    /// Makes changes under this request's origin. New files belong to the daemon's user.
    pub fn change_files(
        &self,
        change: impl FnOnce(&Files) -> io::Result<()>,
    ) -> Result<(), ApiError> {
        let owner = Owner { uid: geteuid().as_raw(), gid: getegid().as_raw(), umask: 0o022 };
        let files = Files::new(self.cluster().clone(), owner).with_origin(self.origin());

        change(&files).map_err(|error| match error.raw_os_error() {
            Some(libc::EIO | libc::ETIMEDOUT) => ApiError::OutcomeUnknown,
            _ => error.into(),
        })
    }

    /// Runs `change`, and logs it with its user and its outcome.
    pub fn logged<T>(
        &self,
        action: impl Display,
        change: impl FnOnce() -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let result = change();
        let outcome =
            result.as_ref().map_or_else(|error| format!("failed: {error}"), |_| "done".into());
        log::warn!(
            "console user {} (login {:016x}, from {}): {}: {}",
            escape::line(&self.login.user),
            self.login.id,
            self.client,
            escape::message(action),
            escape::message(outcome)
        );
        result
    }
}
