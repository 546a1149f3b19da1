//! Protects the console against plain-text logins, DNS rebinding and cross-site requests.
//!
//! The login is a bearer token and never a cookie, so a browser does not add it to the requests of
//! another site. The checks here are a second line of defense.

use super::error::ApiError;
use crate::http::request::client_ip;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_SECURITY_POLICY, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::response::Response;
use std::net::IpAddr;

/// The policy of every response but the console's page: it loads nothing and has no origin.
const INERT_POLICY: &str = "default-src 'none'; frame-ancestors 'none'; sandbox";

const SECURITY_HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// The properties of a listener that decide which requests it serves.
pub(super) struct Guard {
    pub has_tls: bool,
    /// Whether only this host can connect.
    pub is_loopback: bool,
    /// The host in the console's URL.
    pub host: String,
}

impl Guard {
    /// Checks a request for a page or the API.
    pub fn check_console(&self, request: &Parts) -> Result<(), ApiError> {
        if !self.has_tls && !client_ip(request).is_loopback() {
            return Err(ApiError::Forbidden(
                "the console requires TLS off loopback: set http_certificate, or listen on \
                 loopback and use an SSH tunnel"
                    .into(),
            ));
        }
        self.check_host(request)
    }

    /// Checks a request for the metrics. On the network they are public under any host name.
    pub fn check_metrics(&self, request: &Parts) -> Result<(), ApiError> {
        if self.is_loopback { self.check_host(request) } else { Ok(()) }
    }

    /// Rejects a host name that another site may have pointed at this address. With TLS, the
    /// browser does that by verifying the certificate.
    fn check_host(&self, request: &Parts) -> Result<(), ApiError> {
        let is_own = |authority: Authority| {
            let host = authority.host();
            host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || ["localhost", &self.host].iter().any(|own| host.eq_ignore_ascii_case(own))
        };
        // Browsers always send the header.
        let authority = request.headers.get(HOST).map(|host| Authority::try_from(host.as_bytes()));
        if self.has_tls || authority.is_none_or(|authority| authority.is_ok_and(is_own)) {
            return Ok(());
        }
        Err(ApiError::Forbidden(
            "without TLS, the Host header must be localhost, an IP address or the host in the \
             http setting"
                .into(),
        ))
    }
}

/// Rejects a request that a browser makes for a page of another origin.
pub(super) fn check_same_origin(request: &Parts) -> Result<(), ApiError> {
    let header = |name: &str| Some(request.headers.get(name)?.to_str().unwrap_or_default());
    let is_own = match (header("sec-fetch-site"), header(ORIGIN.as_str())) {
        // Unlike a comparison with the Host header, this also works behind a reverse proxy.
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => {
            origin.split_once("://").is_some_and(|(_, host)| Some(host) == header(HOST.as_str()))
        }
        (None, None) => true,
    };
    if is_own { Ok(()) } else { Err(ApiError::Forbidden("cross-site requests are refused".into())) }
}

pub(super) fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(INERT_POLICY));
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
