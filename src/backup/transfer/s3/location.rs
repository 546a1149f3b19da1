//! The bucket's URL, and the object keys below it.

use object_store::path::Path as ObjectPath;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The longest URL, in bytes. S3 limits a key to 1,024.
const URL_MAX: usize = 2048;

#[derive(Debug)]
pub struct Location {
    /// The configured URL, without a trailing slash.
    pub url: String,
    /// `https://HOST`
    pub endpoint: String,
    pub bucket: String,
    /// The key prefix as written in the URL, not yet percent-decoded.
    prefix: String,
}

impl Location {
    /// Parses `https://HOST/BUCKET[/PREFIX]`. An error never repeats the URL, which may contain a
    /// password.
    pub fn parse(url: &str) -> Result<Location, String> {
        if url.len() > URL_MAX {
            return Err(format!("the URL is longer than {URL_MAX} bytes"));
        }
        let url = url.trim_end_matches('/');
        let parts: Vec<&str> = url.splitn(5, '/').collect();
        let is_plain = !url.contains(['@', '?', '#', ' ']) && reqwest::Url::parse(url).is_ok();
        let ([scheme @ ("http:" | "https:"), "", host, bucket, prefix @ ..], true) =
            (&parts[..], is_plain)
        else {
            return Err(
                "expected https://HOST/BUCKET or https://HOST/BUCKET/PREFIX, with a space, `@`, \
                 `?` or `#` in PREFIX written as %20, %40, %3F or %23, or the absolute path of a directory"
                    .into(),
            );
        };
        if !bucket.is_ascii() || format!("{scheme}//{host}/{bucket}").parse::<hyper::Uri>().is_err()
        {
            return Err("the host or the bucket's name has a character that no URL can have".into());
        }

        Ok(Location {
            url: url.to_owned(),
            endpoint: format!("{scheme}//{host}"),
            bucket: (*bucket).to_owned(),
            prefix: prefix.concat(),
        })
    }

    pub fn is_plain_http(&self) -> bool {
        self.endpoint.starts_with("http:")
    }

    /// Returns the key of the object `name`. The prefix is part of a URL, so `%20` in it is a
    /// space, as restic reads the same URL. Every other character stands for itself.
    pub fn key(&self, name: &str) -> ObjectPath {
        let prefix = percent_decode_str(&self.prefix).decode_utf8();
        let key = format!("{}/{name}", prefix.as_deref().unwrap_or(&self.prefix));
        let segments: Vec<&str> = key.split('/').filter(|segment| !segment.is_empty()).collect();
        // The client cannot send `.`, `..` or control characters unescaped.
        ObjectPath::parse(segments.join("/")).unwrap_or_else(|_| self.escaped_key(name))
    }

    pub fn bucket_url(&self) -> String {
        format!("{}/{}", self.endpoint, self.bucket)
    }

    /// Returns the URL of the object `name`, encoded as its signature requires.
    pub fn object_url(&self, name: &str) -> String {
        const RESERVED: &AsciiSet =
            &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
        format!("{}/{}", self.bucket_url(), utf8_percent_encode(self.key(name).as_ref(), RESERVED))
    }

    /// Returns the key that earlier releases used, if it differs from [`Location::key`]. They
    /// percent-encoded `~`, `%`, non-ASCII letters and others in the key itself.
    pub fn legacy_key(&self, name: &str) -> Option<ObjectPath> {
        Some(self.escaped_key(name)).filter(|legacy| *legacy != self.key(name))
    }

    fn escaped_key(&self, name: &str) -> ObjectPath {
        ObjectPath::from(format!("{}/{name}", self.prefix))
    }
}
