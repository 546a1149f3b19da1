//! S3's object lock, for which the client crate has no calls. It signs the requests, though.

use super::clients::causes;
use super::requests::S3Bucket;
use super::xml::element;
use crate::error::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use md5::{Digest, Md5};
use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequest;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};

const UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";
const MODE_HEADER: &str = "x-amz-object-lock-mode";
/// The longest retention that S3 accepts: 100 years.
const DAYS_MAX: i64 = 36_500;
/// The longest reply that is read, in bytes.
const REPLY_BYTES_MAX: usize = 64 << 10;

/// How a bucket locks each new object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    pub mode: LockMode,
    pub period: SignedDuration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockMode {
    Governance,
    Compliance,
}

/// The lock of one object. A field is `None` without a lock, or if the credentials may not read it.
pub(crate) struct ObjectLock {
    pub mode: Option<LockMode>,
    pub until: Option<Timestamp>,
}

/// What a bucket says about its default retention.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DefaultRetention {
    None,
    Some(Retention),
    /// The credentials may not read it.
    Hidden,
}

struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: String,
}

impl LockMode {
    fn named(name: &str) -> Option<LockMode> {
        [LockMode::Governance, LockMode::Compliance].into_iter().find(|it| it.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            LockMode::Governance => "GOVERNANCE",
            LockMode::Compliance => "COMPLIANCE",
        }
    }
}

impl S3Bucket {
    pub(crate) fn default_retention(&self) -> Result<DefaultRetention, Error> {
        let attempt = "read the object lock of";
        let url = format!("{}?object-lock=", self.location.bucket_url());
        let reply = self.send(attempt, Method::GET, &url, String::new())?;

        match reply.status {
            StatusCode::OK => {
                Ok(parse_retention(&reply.body)
                    .map_or(DefaultRetention::None, DefaultRetention::Some))
            }
            StatusCode::FORBIDDEN => Ok(DefaultRetention::Hidden),
            // The bucket, or its server, has no object lock.
            StatusCode::NOT_FOUND
            | StatusCode::BAD_REQUEST
            | StatusCode::METHOD_NOT_ALLOWED
            | StatusCode::NOT_IMPLEMENTED => Ok(DefaultRetention::None),
            _ => Err(self.refused(attempt, &reply)),
        }
    }

    pub(crate) fn lock_of(&self, name: &str) -> Result<ObjectLock, Error> {
        let attempt = "read an object lock in";
        let reply =
            self.send(attempt, Method::HEAD, &self.location.object_url(name), String::new())?;
        if !reply.status.is_success() {
            return Err(self.refused(attempt, &reply));
        }

        let header = |name| reply.headers.get(name)?.to_str().ok();
        let until = header(UNTIL_HEADER).and_then(|text: &str| text.parse().ok());
        Ok(ObjectLock { mode: header(MODE_HEADER).and_then(LockMode::named), until })
    }

    /// Extends an object's lock.
    pub(crate) fn lock(&self, name: &str, mode: LockMode, until: Timestamp) -> Result<(), Error> {
        let attempt = "renew an object lock in";
        let url = format!("{}?retention=", self.location.object_url(name));
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{}</Mode>\
             <RetainUntilDate>{until:.3}</RetainUntilDate></Retention>",
            mode.name()
        );

        let reply = self.send(attempt, Method::PUT, &url, body)?;
        if reply.status.is_success() { Ok(()) } else { Err(self.refused(attempt, &reply)) }
    }

    fn send(
        &self,
        attempt: &'static str,
        method: Method,
        url: &str,
        body: String,
    ) -> Result<Reply, Error> {
        let clients = self.clients();
        let exchange = async {
            let checksum = (!body.is_empty()).then(|| STANDARD.encode(Md5::digest(&body)));
            let mut request = HttpRequest::new(body.into());
            *request.method_mut() = method;
            *request.uri_mut() = url.parse()?;
            if let Some(checksum) = checksum {
                request.headers_mut().insert("content-md5", checksum.parse()?);
                request.headers_mut().insert("content-type", "application/xml".parse()?);
            }

            if let Some(region) = &clients.signing_region {
                let credential = clients.store.credentials().get_credential().await?;
                AwsAuthorizer::new(&credential, "s3", region).try_authorize(&mut request, None)?;
            }

            let (head, body) = clients.http.execute(request).await?.into_parts();
            let body = http_body_util::Limited::new(body, REPLY_BYTES_MAX);
            let body = match http_body_util::BodyExt::collect(body).await {
                Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
                // A server that does not know the query answers with a listing.
                Err(error) if error.is::<http_body_util::LengthLimitError>() => String::new(),
                Err(error) => return Err(error),
            };
            Ok(Reply { status: head.status, headers: head.headers, body })
        };

        let reply: Result<_, Box<dyn std::error::Error + Send + Sync>> = self.run(exchange)?;
        reply.map_err(|error| self.failed(attempt, &causes(&*error)))
    }

    fn refused(&self, attempt: &'static str, reply: &Reply) -> Error {
        let code = element(&reply.body, "Code").unwrap_or_default();
        self.failed(attempt, format!("status code: {} {code}", reply.status).trim_end())
    }
}

fn parse_retention(xml: &str) -> Option<Retention> {
    let rule = element(xml, "DefaultRetention")?;
    let mode = LockMode::named(element(rule, "Mode")?)?;

    let number = |name| element(rule, name)?.parse::<i64>().ok().filter(|number| *number > 0);
    let days = number("Days").or_else(|| Some(number("Years")?.saturating_mul(365)))?;
    Some(Retention { mode, period: SignedDuration::from_hours(24 * days.min(DAYS_MAX)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_retention_is_in_days_or_years() {
        let parse = |rule: &str| {
            let xml = format!("<Rule><DefaultRetention>{rule}</DefaultRetention></Rule>");
            parse_retention(&xml).map(|it| (it.mode, it.period.as_hours() / 24))
        };

        assert_eq!(
            parse("<Mode>GOVERNANCE</Mode><Days>30</Days>"),
            Some((LockMode::Governance, 30))
        );
        assert_eq!(
            parse("<Days>0</Days>\n<Years> 2 </Years><Mode>COMPLIANCE</Mode>"),
            Some((LockMode::Compliance, 730))
        );
        assert_eq!(parse("<Mode>COMPLIANCE</Mode>"), None);
        assert_eq!(parse_retention("<ObjectLockEnabled>Enabled</ObjectLockEnabled>"), None);
    }
}
