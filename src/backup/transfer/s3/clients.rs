//! Builds the S3 clients for one version of the settings.

use super::location::Location;
use super::settings::Settings;
use super::transport::Transport;
use crate::util::panics::contained;
use crate::util::pem;
use jiff::{Span, SpanRelativeTo};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::HttpClient;
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Certificate, NoProxy, Proxy, redirect};
use std::time::Duration;

/// Default inactivity timeout. `AWS_TIMEOUT` overrides it.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The slowest link on which an upload finishes, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 4096;

pub struct Clients {
    pub settings: Settings,
    /// The client for everything but uploads. A download has no time limit while bytes keep
    /// arriving.
    pub store: AmazonS3,
    /// The client for uploads. It declares the checksum algorithm, which buckets with object lock
    /// require.
    pub uploads: AmazonS3,
    /// The client for requests that `store` cannot make.
    pub http: HttpClient,
    /// The region for which requests are signed, or `None` if they are not.
    pub signing_region: Option<String>,
    idle_timeout: Duration,
}

impl Clients {
    pub fn new(location: &Location, settings: Settings) -> Result<Clients, String> {
        contained(|| Clients::build(location, settings))?
    }

    fn build(location: &Location, settings: Settings) -> Result<Clients, String> {
        let idle_timeout =
            duration(&settings, ClientConfigKey::Timeout)?.unwrap_or(DEFAULT_IDLE_TIMEOUT);
        // The other half is left for the request that succeeds.
        let transport = |client| Transport { client, backoff: idle_timeout / 2 };
        let s3 = |http: reqwest::ClientBuilder, headers: HeaderMap| {
            let http = http.default_headers(headers.clone()).build().map_err(|it| causes(&it))?;
            let retry_timeout = Duration::from_secs(20);
            let values = settings.values.iter();
            values
                .fold(AmazonS3Builder::new(), |all, (key, value)| all.with_config(*key, value))
                .with_client_options(ClientOptions::new().with_default_headers(headers))
                .with_http_connector(transport(http))
                .with_endpoint(&location.endpoint)
                .with_bucket_name(&location.bucket)
                // Objects are deleted one by one, and some servers lack the other call.
                .with_disable_bulk_delete(true)
                .with_checksum_algorithm(Checksum::SHA256)
                // These retries resume a download. `Transport` waits for a busy server.
                .with_retry(RetryConfig { max_retries: 2, retry_timeout, ..Default::default() })
                .build()
                .map_err(|error| error.to_string())
        };
        let http = || http(location, &settings, idle_timeout);
        let checksum = HeaderName::from_static("x-amz-sdk-checksum-algorithm");
        let checksum = HeaderMap::from_iter([(checksum, HeaderValue::from_static("SHA256"))]);
        // The read timeout also runs while a request is being sent, so uploads cannot have one.
        let store = s3(http()?.read_timeout(idle_timeout), HeaderMap::new())?;
        let uploads = s3(http()?, checksum)?;

        let http = http()?.timeout(idle_timeout).build().map_err(|error| causes(&error))?;
        let signing_region = signing_region(&settings);
        Ok(Clients {
            settings,
            store,
            uploads,
            http: HttpClient::new(transport(http)),
            signing_region,
            idle_timeout,
        })
    }

    /// Returns how long an upload of this many bytes may take.
    pub fn upload_timeout(&self, bytes: usize) -> Duration {
        self.idle_timeout + Duration::from_secs(bytes as u64 / UPLOAD_RATE_MIN)
    }
}

/// Returns the region that the S3 client uses with these settings, unless it does not sign.
fn signing_region(settings: &Settings) -> Option<String> {
    let values = settings.values.iter();
    let builder =
        values.fold(AmazonS3Builder::new(), |all, (key, value)| all.with_config(*key, value));

    let skips = builder.get_config_value(&AmazonS3ConfigKey::SkipSignature);
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    (!is_true(&skips.unwrap_or_default())).then(|| region.unwrap_or_else(|| "us-east-1".into()))
}

fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str())
}

fn http(
    location: &Location,
    settings: &Settings,
    idle_timeout: Duration,
) -> Result<reqwest::ClientBuilder, String> {
    let is_on = |option| is_true(settings.client(option).unwrap_or_default());
    let connect_timeout = duration(settings, ClientConfigKey::ConnectTimeout)?;
    let user_agent = settings.client(ClientConfigKey::UserAgent).unwrap_or("keepfs");
    let mut builder = reqwest::Client::builder()
        .redirect(redirect::Policy::none())
        .no_proxy()
        .http1_only()
        .user_agent(user_agent)
        .connect_timeout(connect_timeout.unwrap_or(CONNECT_TIMEOUT))
        .tcp_user_timeout(idle_timeout)
        .tls_danger_accept_invalid_certs(is_on(ClientConfigKey::AllowInvalidCertificates));
    if let Some(url) = settings.client(ClientConfigKey::ProxyUrl) {
        // The URL may contain a password.
        let proxy = Proxy::all(url).map_err(|_| "AWS_PROXY_URL is not a URL")?;
        let excludes = settings.client(ClientConfigKey::ProxyExcludes);
        builder = builder.proxy(proxy.no_proxy(excludes.and_then(NoProxy::from_string)));
    }
    let proxy_ca = settings.client(ClientConfigKey::ProxyCaCertificate).map(str::as_bytes);
    let mut roots = Vec::new();
    for file in [settings.ca_bundle.as_deref(), proxy_ca].into_iter().flatten() {
        for found in pem::certificates(file).map_err(|why| format!("the CA bundle: {why}"))? {
            roots.push(Certificate::from_der(&found).map_err(|error| causes(&error))?);
        }
    }
    // A host without any CA certificates can still use such a bucket.
    let needs_no_tls = location.is_plain_http()
        && settings.has_access_key()
        && settings.client(ClientConfigKey::ProxyUrl).is_none();
    if needs_no_tls || is_on(ClientConfigKey::NoSystemCertificates) {
        return Ok(builder.tls_certs_only(roots));
    }
    Ok(builder.tls_certs_merge(roots))
}

fn duration(settings: &Settings, option: ClientConfigKey) -> Result<Option<Duration>, String> {
    let parse = |text: &str| {
        let span = text.parse::<Span>().ok()?;
        let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        Duration::try_from(duration).ok().filter(|duration| !duration.is_zero())
    };
    let invalid =
        || format!("AWS_{} must be a positive duration such as 5m", option.as_ref().to_uppercase());
    settings.client(option).map(|text| parse(text).ok_or_else(invalid)).transpose()
}

/// Returns an error's message in one line, with the causes that it does not repeat itself.
pub fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.replace(char::is_control, " ")
}
