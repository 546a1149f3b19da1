//! Parses the parts of a request that hyper leaves as text: the path, credentials and byte range.

use axum::http::header::{AUTHORIZATION, RANGE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use std::net::{IpAddr, SocketAddr};

/// The credentials of Basic authentication.
pub(crate) struct BasicAuth {
    pub user: String,
    pub password: String,
}

impl BasicAuth {
    /// Returns the credentials in the `Authorization` header, or `None` if it is absent or invalid.
    pub fn parse(headers: &HeaderMap) -> Option<BasicAuth> {
        let decoded = STANDARD.decode(credentials(headers, "basic")?).ok()?;
        let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        Some(BasicAuth { user: user.to_owned(), password: password.to_owned() })
    }
}

/// Returns the token of an `Authorization: Bearer` header.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    credentials(headers, "bearer")
}

fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a str> {
    let (given, credentials) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    given.eq_ignore_ascii_case(scheme).then(|| credentials.trim())
}

/// Returns the address from which the request's connection came.
pub(crate) fn client_ip(request: &Parts) -> IpAddr {
    let client = request.extensions.get::<SocketAddr>().expect("the server adds the address");
    client.ip().to_canonical()
}

/// A range of bytes, given by inclusive offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ByteRange {
    pub first: u64,
    /// `None` for the end of the file.
    pub last: Option<u64>,
}

impl ByteRange {
    /// Returns the range in the `Range` header. Returns `None`, which stands for the whole file,
    /// unless the header is `bytes=FIRST-` or `bytes=FIRST-LAST`.
    pub fn parse(headers: &HeaderMap) -> Option<ByteRange> {
        let range = headers.get(RANGE)?.to_str().ok()?.strip_prefix("bytes=")?;
        let (first, last) = range.split_once('-')?;
        let last = if last.is_empty() { None } else { Some(last.parse().ok()?) };
        Some(ByteRange { first: first.parse().ok()?, last })
    }
}

/// Returns the percent-decoded path segments. A trailing slash gives an empty last segment. Returns
/// `None` if an escape is invalid or the result is not UTF-8.
pub(crate) fn path_segments(uri: &Uri) -> Option<Vec<String>> {
    uri.path().trim_start_matches('/').split('/').map(decode).collect()
}

fn decode(segment: &str) -> Option<String> {
    // `percent_decode_str` would keep an invalid escape as text.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !segment.split('%').skip(1).all(is_escape) {
        return None;
    }
    Some(percent_decode_str(segment).decode_utf8().ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderName;

    fn headers(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().unwrap())])
    }

    #[test]
    fn paths_are_split_and_decoded() {
        let segments = |target: &str| path_segments(&target.parse().unwrap());
        assert_eq!(segments("/web%201/a%2Fb/?x=/").unwrap(), ["web 1", "a/b", ""]);
        assert_eq!(segments("/").unwrap(), [""]);
        for invalid in ["/%zz", "/%ff", "/a%2", "/%"] {
            assert_eq!(segments(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn basic_credentials_are_split_at_the_first_colon() {
        let parse = |value| BasicAuth::parse(&headers(AUTHORIZATION, value));
        let BasicAuth { user, password } = parse("basic d2ViMTphOmI=").unwrap();
        assert_eq!((&*user, &*password), ("web1", "a:b"));
        for invalid in ["Bearer d2ViMTphOmI=", "Basic d2ViMQ==", "Basic !", "Basic"] {
            assert!(parse(invalid).is_none(), "{invalid}");
        }
    }

    #[test]
    fn only_a_single_range_with_a_start_is_recognized() {
        let parse = |value| ByteRange::parse(&headers(RANGE, value));
        assert_eq!(parse("bytes=5-9"), Some(ByteRange { first: 5, last: Some(9) }));
        assert_eq!(parse("bytes=5-"), Some(ByteRange { first: 5, last: None }));
        for ignored in ["bytes=-5", "bytes=1-2,4-5", "lines=1-2"] {
            assert_eq!(parse(ignored), None, "{ignored}");
        }
    }
}
