//! The errors of the API, and their HTTP form.

use super::token::LoginError;
use crate::cluster::Failure;
use crate::tree::Refusal;
use crate::util::escape;
use axum::http::header::{ALLOW, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use std::io::{self, ErrorKind};

/// A failed request. The variant selects the status code, and the message is for the user.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}: get a token from `keepfs console login`")]
    Unauthorized(#[from] LoginError),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    NotFound(String),
    #[error("this route takes only {0} requests")]
    WrongMethod(&'static str),
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    TooLarge(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("the cluster did not answer in time; the change may still take effect")]
    OutcomeUnknown,
    #[error("{0}")]
    Internal(String),
}

impl ApiError {
    fn status(&self) -> StatusCode {
        match self {
            ApiError::Invalid(_) => StatusCode::BAD_REQUEST,
            ApiError::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            ApiError::Forbidden(_) => StatusCode::FORBIDDEN,
            ApiError::NotFound(_) => StatusCode::NOT_FOUND,
            ApiError::WrongMethod(_) => StatusCode::METHOD_NOT_ALLOWED,
            ApiError::Conflict(_) => StatusCode::CONFLICT,
            ApiError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            ApiError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            ApiError::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            ApiError::Internal(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = format!("{}\n", serde_json::json!({ "error": escape::message(&self) }));
        let mut response =
            (self.status(), [(CONTENT_TYPE, "application/json")], body).into_response();
        response.headers_mut().extend(match self {
            ApiError::Unauthorized(_) => {
                Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")))
            }
            ApiError::WrongMethod(allowed) => Some((ALLOW, HeaderValue::from_static(allowed))),
            _ => None,
        });
        response
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> ApiError {
        match failure {
            Failure::Refused(refusal) => refusal.into(),
            Failure::NoQuorum | Failure::Unknown | Failure::Stopping => ApiError::OutcomeUnknown,
            Failure::SessionLost => {
                ApiError::Unavailable("this host lost its session with the cluster".into())
            }
        }
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        io::Error::from_raw_os_error(refusal.errno_with_quotas()).into()
    }
}

impl From<io::Error> for ApiError {
    fn from(error: io::Error) -> ApiError {
        let variant = match error.kind() {
            ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle => ApiError::NotFound,
            ErrorKind::PermissionDenied => ApiError::Forbidden,
            ErrorKind::InvalidInput
            | ErrorKind::InvalidFilename
            | ErrorKind::IsADirectory
            | ErrorKind::NotADirectory => ApiError::Invalid,
            ErrorKind::AlreadyExists | ErrorKind::DirectoryNotEmpty => ApiError::Conflict,
            ErrorKind::FileTooLarge | ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                ApiError::TooLarge
            }
            ErrorKind::ReadOnlyFilesystem
            | ErrorKind::TimedOut
            | ErrorKind::ResourceBusy
            | ErrorKind::NotConnected => ApiError::Unavailable,
            _ => ApiError::Internal,
        };
        variant(error.to_string())
    }
}
