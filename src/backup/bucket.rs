//! A bucket that speaks S3, for threads that wait. Nothing else names the crates behind it.
//!
//! Its objects have the names that files have below `DATA/backup`: `repository/ID/` is a repository
//! for stock `restic`, and `node/NAME` has the ID of a node's.

use super::files::{FileId, FileKind};
use super::ledger::Key;
use crate::error::Error;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as ObjectPath;
use object_store::{ClientOptions, ObjectStoreExt, RetryConfig};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};
use tokio::runtime::{self, Runtime};

/// No file of a repository is larger, bytes.
const OBJECT_BYTES_MAX: u64 = 256 << 20;
/// For one request: a pack goes through a slow line in that.
const PATIENCE: Duration = Duration::from_secs(300);

/// What a listing says of an object, and says otherwise once that has changed.
pub type Tag = String;

pub struct Bucket {
    url: String,
    /// Empty, or with a slash at its end.
    prefix: String,
    store: AmazonS3,
    /// The same, and it names its checksum: a bucket with object lock takes nothing without.
    uploads: AmazonS3,
    runtime: Runtime,
}

impl Bucket {
    /// Speaks to nobody yet. `url` is `https://HOST/BUCKET[/PREFIX]`; `credentials` a file with
    /// lines such as `AWS_ACCESS_KEY_ID=...`, which count instead of the environment's.
    ///
    /// # Errors
    /// Either is nonsense, or others can read the file.
    pub fn new(url: &str, credentials: Option<&Path>) -> Result<Bucket, Error> {
        let wrong = |why: String| Error::Configuration(format!("bucket: {why}"));
        let url = url.trim_end_matches('/');
        let parts: Vec<&str> = url.splitn(5, '/').collect();
        let is_plain = !url.contains(['@', '?', '#', ' ']) && reqwest::Url::parse(url).is_ok();
        let ([scheme @ ("http:" | "https:"), "", host, name, prefix @ ..], true) =
            (&parts[..], is_plain)
        else {
            return Err(wrong("it is https://HOST/BUCKET or https://HOST/BUCKET/PREFIX".into()));
        };
        let retry_timeout = Duration::from_secs(20);
        let client = |headers| {
            let options =
                ClientOptions::new().with_allow_http(*scheme == "http:").with_timeout(PATIENCE);
            let mut builder = AmazonS3Builder::from_env()
                .with_client_options(options.with_default_headers(headers))
                .with_endpoint(format!("{scheme}//{host}"))
                .with_bucket_name(*name)
                .with_checksum_algorithm(Checksum::SHA256)
                .with_retry(RetryConfig { max_retries: 2, retry_timeout, ..Default::default() });
            if let Some(path) = credentials {
                builder = with_credentials(builder, path)?;
            }
            builder.build().map_err(|error| wrong(error.to_string()))
        };
        let checksum = HeaderName::from_static("x-amz-sdk-checksum-algorithm");
        // An error says that there is one already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut runtime = runtime::Builder::new_multi_thread();
        runtime.worker_threads(1).thread_name("backup s3").enable_all();
        Ok(Bucket {
            url: url.to_owned(),
            prefix: prefix.iter().map(|prefix| format!("{prefix}/")).collect(),
            store: client(HeaderMap::new())?,
            uploads: client(HeaderMap::from_iter([(
                checksum,
                HeaderValue::from_static("SHA256"),
            )]))?,
            runtime: runtime.build().map_err(|error| wrong(error.to_string()))?,
        })
    }

    /// Has no secret in it.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// All objects of a repository, by their names in it.
    pub fn list(&self, repository: FileId) -> Result<BTreeMap<String, Tag>, Error> {
        let below = format!("{}/", self.path(&object(repository, "")));
        let (mut found, mut page_token) = (BTreeMap::new(), None);
        loop {
            let options = PaginatedListOptions { page_token, ..Default::default() };
            let page = self.wait("list", self.store.list_paginated(Some(&below), options))?;
            found.extend(page.result.objects.iter().filter_map(|it| {
                Some((it.location.as_ref().strip_prefix(&below)?.to_owned(), tag(it)))
            }));
            page_token = page.page_token;
            if page_token.is_none() {
                return Ok(found);
            }
        }
    }

    /// What an object has; nothing, if that is more than any file has.
    pub fn get(&self, name: &str) -> Result<(Bytes, Tag), Error> {
        self.wait("read from", async {
            let found = self.store.get(&self.path(name)).await?;
            let (tag, fits) = (tag(&found.meta), found.meta.size <= OBJECT_BYTES_MAX);
            Ok((if fits { found.bytes().await? } else { Bytes::new() }, tag))
        })
    }

    pub fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        self.wait("copy to", self.uploads.put(&self.path(name), content.into())).map(drop)
    }

    /// With object lock, the bucket keeps what it had as a former version.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        self.wait("remove from", self.store.delete(&self.path(name)))
    }

    fn path(&self, name: &str) -> ObjectPath {
        ObjectPath::from(format!("{}{name}", self.prefix))
    }

    fn wait<T>(
        &self,
        attempt: &'static str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        self.runtime.block_on(request).map_err(|error| {
            let said = error.to_string().replace('\n', " ");
            Error::network(attempt, &self.url)(io::Error::other(said))
        })
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

/// The object that has a repository's file of this name.
pub fn object(repository: FileId, name: &str) -> String {
    format!("repository/{repository}/{name}")
}

/// The file that a name in a repository means, if it is one that replicas copy.
pub fn file_named(name: &str) -> Option<Key> {
    let id = name.rsplit('/').next()?.parse().ok()?;
    FileKind::ALL.into_iter().find(|kind| kind.path(id) == name).map(|kind| (kind, id))
}

fn tag(object: &object_store::ObjectMeta) -> Tag {
    format!("{}:{}", object.size, object.e_tag.as_deref().unwrap_or_default().trim_matches('"'))
}

fn with_credentials(mut builder: AmazonS3Builder, path: &Path) -> Result<AmazonS3Builder, Error> {
    let wrong = |why: &str| Error::Configuration(format!("{}: {why}", path.display()));
    if fs::metadata(path).map_err(Error::file("read", path))?.mode() & 0o077 != 0 {
        return Err(wrong("other users may read or write it: chmod 600"));
    }
    let text = fs::read_to_string(path).map_err(Error::file("read", path))?;
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let setting =
            line.trim_start_matches("export ").split_once('=').and_then(|(key, value)| {
                Some((key.trim().to_ascii_lowercase().parse().ok()?, value.trim()))
            });
        // The line itself may be a secret.
        let unknown = || wrong(&format!("line {number} is not like AWS_ACCESS_KEY_ID=..."));
        let (key, value) = setting.ok_or_else(unknown)?;
        builder = builder.with_config(key, value.trim_matches(['"', '\'']));
    }
    Ok(builder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonsense_is_refused_and_no_secret_is_said_back() {
        for url in ["", "s3://bucket", "https://host", "https://me:secret@host/b", "http://[/b"] {
            assert!(!Bucket::new(url, None).unwrap_err().to_string().contains("secret"), "{url}");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "# mine\nexport AWS_REGION='x'\nsecret\n").unwrap();
        let said = Bucket::new("http://127.0.0.1/b", Some(file.path())).unwrap_err().to_string();
        assert!(said.contains("line 3") && !said.contains("secret"), "{said}");
    }
}
