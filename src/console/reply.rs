//! Builds the responses of API handlers.

use super::error::ApiError;
use crate::tree::{Kind, Stamp};
use crate::util::escape;
use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

const FILE_NAME_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

pub(super) type Reply = Result<Response, ApiError>;

pub(super) fn json(value: &impl Serialize) -> Reply {
    let text =
        serde_json::to_string(value).map_err(|error| ApiError::Internal(error.to_string()))?;
    Ok(([(CONTENT_TYPE, "application/json")], text + "\n").into_response())
}

/// Returns a response that a browser saves as a file, and never renders.
pub(super) fn download(file_name: &[u8], body: Body) -> Reply {
    let name = String::from_utf8_lossy(file_name).replace(escape::is_unsafe, "_");
    let name = utf8_percent_encode(&name, FILE_NAME_ESCAPES);
    // curl reads only the first form, and browsers prefer the second.
    let disposition = format!("attachment; filename=\"{name}\"; filename*=UTF-8''{name}");
    let headers = [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &disposition)];
    Ok((headers, body).into_response())
}

/// Formats nanoseconds since the epoch in RFC 3339, with milliseconds.
pub(super) fn time(stamp: Stamp) -> String {
    format!("{:.3}", jiff::Timestamp::from_nanosecond(stamp.into()).unwrap_or_default())
}

/// Returns the API's word for a file type.
pub(super) fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::File => "file",
        Kind::Directory => "directory",
        Kind::Symlink => "symlink",
        Kind::Fifo => "fifo",
        Kind::Socket => "socket",
        Kind::CharDevice | Kind::BlockDevice => "device",
        Kind::Stream => "stream",
    }
}
