//! Sends the S3 client's requests, and limits the size of every reply.
//!
//! The client reserves as much memory as a reply announces, and a failed allocation would abort the
//! process.

use super::OBJECT_BYTES_MAX;
use http_body_util::{BodyExt, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};

/// The longest reply that reports a failure, in bytes.
const ERROR_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub struct Transport(pub reqwest::Client);

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request.map(reqwest::Body::wrap).try_into().map_err(failed)?;
        let reply = hyper::Response::from(self.0.execute(request).await.map_err(failed)?);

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
