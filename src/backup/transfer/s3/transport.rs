//! Sends every request to S3, repeats it while the server is busy, and checks the reply's size.
//!
//! The client reserves as much memory as a reply announces, and a failed allocation would abort the
//! process.

use super::OBJECT_BYTES_MAX;
use super::xml::element;
use crate::util::random;
use http_body_util::{BodyExt, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use reqwest::StatusCode;
use std::io;
use std::time::{Duration, Instant};

/// The longest reply that reports a failure, in bytes.
const ERROR_BYTES_MAX: usize = 1 << 20;
/// The statuses with which a server asks its client to try again later.
const BUSY: [StatusCode; 6] = [
    StatusCode::REQUEST_TIMEOUT,
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::INTERNAL_SERVER_ERROR,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// The pause doubles this many times, to 13 seconds.
const DOUBLINGS: u32 = 7;
/// The retries after a failed connection. They are few, so that a wrong address shows at once.
const RECONNECTS: u32 = 2;

#[derive(Clone, Debug)]
pub struct Transport {
    pub client: reqwest::Client,
    /// How long a request is repeated while the server is busy.
    pub backoff: Duration,
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let is_listing = parameters.any(|it| it == "list-type=2");

        let reply = self.send_with_retries(request).await?;
        if is_listing && reply.status().is_success() { check_page(reply).await } else { Ok(reply) }
    }
}

impl Transport {
    async fn send_with_retries(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let began = Instant::now();
        let mut retries = 0;
        loop {
            let reply = self.send(request.clone()).await;
            let may_pass = match &reply {
                Ok(reply) => BUSY.contains(&reply.status()),
                Err(error) => error.kind() == HttpErrorKind::Request && retries < RECONNECTS,
            };
            let pause = pause_after(retries);
            if !may_pass || began.elapsed() + pause > self.backoff {
                return reply;
            }

            if let (Ok(reply), DOUBLINGS) = (reply, retries) {
                log::warn!("bucket: the server answers {}; still trying", reply.status());
            }
            tokio::time::sleep(pause).await;
            retries += 1;
        }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request.map(reqwest::Body::wrap).try_into().map_err(failed)?;
        let reply = hyper::Response::from(self.client.execute(request).await.map_err(failed)?);

        let limit =
            if reply.status().is_success() { OBJECT_BYTES_MAX as usize } else { ERROR_BYTES_MAX };
        Ok(reply.map(|body| {
            HttpResponseBody::new(Limited::new(body, limit).map_err(
                |error| match error.downcast() {
                    Ok(error) => failed(*error),
                    Err(too_long) => HttpError::new_boxed(HttpErrorKind::Decode, too_long),
                },
            ))
        }))
    }
}

/// Returns the next pause. Up to half of it is left out at random, to spread parallel requests.
fn pause_after(retries: u32) -> Duration {
    let longest = FIRST_PAUSE * (1 << retries.min(DOUBLINGS));
    let share = random::bytes().map_or(0, u8::from_le_bytes);

    longest - longest * u32::from(share) / 512
}

/// Refuses a page of a listing that is cut and names no next one. The S3 client would take it for
/// the last page.
async fn check_page(reply: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (head, body) = reply.into_parts();
    let body = body.bytes().await?;

    let xml = String::from_utf8_lossy(&body);
    let has_next = element(&xml, "NextContinuationToken").is_some_and(|it| !it.is_empty());
    if element(&xml, "IsTruncated") == Some("true") && !has_next {
        let why = "the listing is cut and has no continuation token: the server must support \
                   ListObjectsV2";
        return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other(why)));
    }
    Ok(HttpResponse::from_parts(head, body.into()))
}

/// Tells the S3 client whether to retry. Every request of keepfs is safe to repeat.
fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() {
        HttpErrorKind::Unknown
    } else if error.is_timeout() {
        HttpErrorKind::Timeout
    } else {
        HttpErrorKind::Request
    };
    HttpError::new(kind, error.without_url())
}
