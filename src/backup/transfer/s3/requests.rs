//! A blocking S3 client. It hides the underlying crates from the rest of keepfs.

use super::clients::{Clients, causes};
use super::location::Location;
use super::settings::Settings;
use super::{Fetched, OBJECT_BYTES_MAX, Tag};
use crate::error::Error;
use crate::util::panics;
use crate::util::tls_provider::tls_provider;
use bytes::Bytes;
use object_store::ObjectStoreExt;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as ObjectPath;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::{self, Runtime};

/// The most pages of one listing. A full page has 1,000 objects.
const PAGES_MAX: usize = 50_000;
/// A server's error message is cut after this many characters.
const MESSAGE_MAX: usize = 1000;

/// A client for one bucket and prefix.
pub(crate) struct S3Bucket {
    pub(super) location: Location,
    credentials: Option<PathBuf>,
    current: Mutex<Current>,
    runtime: Runtime,
}

/// The clients built from the last valid credentials.
struct Current {
    clients: Arc<Clients>,
    /// The error that keeps the current credentials file from being used. It is logged once.
    problem: Option<String>,
}

impl S3Bucket {
    pub fn new(url: &str, credentials: Option<&Path>) -> Result<S3Bucket, Error> {
        let invalid = |why: String| Error::Configuration(format!("bucket: {why}"));
        let location = Location::parse(url).map_err(invalid)?;
        // This fails only if a provider is already installed.
        let _ = tls_provider().install_default();
        let clients = Clients::new(&location, Settings::read(credentials)?).map_err(invalid)?;
        if !clients.settings.ignored.is_empty() {
            log::warn!(
                "bucket: ignoring {}: data goes to {}, through a proxy only if AWS_PROXY_URL in \
                 bucket_credentials names one",
                clients.settings.ignored.join(", "),
                location.url
            );
        }
        let mut runtime = runtime::Builder::new_multi_thread();
        runtime.worker_threads(1).thread_name("backup s3").enable_all();
        runtime.on_thread_start(panics::contain_thread);
        Ok(S3Bucket {
            location,
            credentials: credentials.map(Path::to_owned),
            current: Mutex::new(Current { clients: Arc::new(clients), problem: None }),
            runtime: runtime.build().map_err(|error| invalid(error.to_string()))?,
        })
    }

    /// Returns the bucket's URL, which contains no secret.
    pub fn url(&self) -> &str {
        &self.location.url
    }

    pub fn list_with_legacy(&self, directory: &str) -> Result<BTreeMap<String, Tag>, Error> {
        let current = self.list_below(&self.location.key(directory))?;
        let legacy = match self.location.legacy_key(directory).map(|it| self.list_below(&it)) {
            // The bucket's policy may allow the configured prefix only.
            Some(Err(error)) if error.to_string().contains("status code: 40") => None,
            other => other.transpose()?,
        };
        Ok(legacy.into_iter().flatten().chain(current).collect())
    }

    /// Lists the objects that restic finds in `directory`.
    pub(crate) fn list_current(&self, directory: &str) -> Result<BTreeMap<String, Tag>, Error> {
        self.list_below(&self.location.key(directory))
    }

    fn list_below(&self, directory: &ObjectPath) -> Result<BTreeMap<String, Tag>, Error> {
        let below = format!("{directory}/");
        let (mut found, mut tokens, mut page_token) = (BTreeMap::new(), BTreeSet::new(), None);
        loop {
            let options = PaginatedListOptions { page_token, ..Default::default() };
            let clients = self.clients();
            let page = self.run(clients.store.list_paginated(Some(&below), options))?;
            let page = page.map_err(|error| self.failed("list", &causes(&error)))?;
            found.extend(page.result.objects.iter().filter_map(|meta| {
                Some((meta.location.as_ref().strip_prefix(&below)?.to_owned(), tag(meta)))
            }));
            // Some servers end the last page with an empty token.
            let Some(token) = page.page_token.filter(|token| !token.is_empty()) else {
                return Ok(found);
            };
            if !tokens.insert(token.clone()) {
                return Err(self.failed("list", "the server repeats a continuation token"));
            }
            if tokens.len() > PAGES_MAX {
                return Err(self.failed("list", &format!("the listing has over {PAGES_MAX} pages")));
            }
            page_token = Some(token);
        }
    }

    /// Reads an object, from its legacy key if that fails. The content is empty if it is larger
    /// than any file of a repository.
    pub fn get(&self, name: &str) -> Result<(Bytes, Tag), Error> {
        let fetched = self.get_current(name).or_else(|error| {
            self.location.legacy_key(name).and_then(|key| self.fetch(&key).ok()).ok_or(error)
        });
        match fetched? {
            Fetched::Content(content, tag) => Ok((content, tag)),
            Fetched::Archived => {
                let why = format!("{name} is archived: restore it in the bucket first");
                Err(self.failed("read from", &why))
            }
        }
    }

    /// Reads the object that restic finds at this name.
    pub(crate) fn get_current(&self, name: &str) -> Result<Fetched, Error> {
        self.fetch(&self.location.key(name))
    }

    fn fetch(&self, key: &ObjectPath) -> Result<Fetched, Error> {
        let clients = self.clients();
        let fetched: object_store::Result<_> = self.run(async {
            let found = clients.store.get(key).await?;
            let (tag, fits) = (tag(&found.meta), found.meta.size <= OBJECT_BYTES_MAX);
            Ok(Fetched::Content(if fits { found.bytes().await? } else { Bytes::new() }, tag))
        })?;
        fetched.or_else(|error| {
            let message = causes(&error);
            let is_archived = message.contains("<Code>InvalidObjectState</Code>");
            is_archived
                .then_some(Fetched::Archived)
                .ok_or_else(|| self.failed("read from", &message))
        })
    }

    /// Returns whether an object exists.
    pub(crate) fn has(&self, name: &str) -> Result<bool, Error> {
        let clients = self.clients();
        match self.run(clients.store.head(&self.location.key(name)))? {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed("read from", &causes(&error))),
        }
    }

    /// Uploads an object. The timeout depends on its size.
    pub fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        let (clients, key) = (self.clients(), self.location.key(name));
        let limit = clients.upload_timeout(content.len());
        let upload = clients.uploads.put(&key, content.into());
        match self.run(async { tokio::time::timeout(limit, upload).await })? {
            Ok(result) => result.map(drop).map_err(|error| self.failed("copy to", &causes(&error))),
            Err(_) => {
                let why = format!("the upload of {name} timed out after {} s", limit.as_secs());
                Err(self.failed("copy to", &why))
            }
        }
    }

    /// Deletes an object, also under its legacy key. With object lock, the bucket keeps it as a
    /// former version.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        let clients = self.clients();
        let delete = |key| {
            let deleted = self.run(clients.store.delete(&key))?;
            deleted.map_err(|error| self.failed("remove from", &causes(&error)))
        };

        if let Some(Err(error)) = self.location.legacy_key(name).map(delete) {
            log::debug!("backup: {error}");
        }
        delete(self.location.key(name))
    }

    /// Waits for a request. A panic of the S3 client fails only that request.
    pub(super) fn run<T>(&self, request: impl Future<Output = T>) -> Result<T, Error> {
        panics::contained(|| self.runtime.block_on(request)).map_err(|panic| {
            self.failed(
                "use",
                &format!("the S3 client refuses the credentials or a reply: {panic}"),
            )
        })
    }

    /// Returns clients for the credentials file as it is now. While the file is invalid, as it may
    /// be during a renewal, the last valid version stays in use.
    pub(super) fn clients(&self) -> Arc<Clients> {
        let mut current = self.current.lock();
        let problem = self.reload(&mut current.clients).err();
        if let Some(why) = problem.as_ref().filter(|_| problem != current.problem) {
            log::warn!("bucket: {why}; keeping the last credentials");
        }
        current.problem = problem;
        current.clients.clone()
    }

    fn reload(&self, clients: &mut Arc<Clients>) -> Result<(), String> {
        let settings =
            Settings::read(self.credentials.as_deref()).map_err(|error| error.to_string())?;
        if settings == clients.settings {
            return Ok(());
        }
        // Without a key, the client would fall back to the host's IAM role.
        if clients.settings.has_access_key() && !settings.has_access_key() {
            return Err("bucket_credentials no longer has an AWS_ACCESS_KEY_ID".into());
        }
        *clients = Arc::new(Clients::new(&self.location, settings)?);
        log::info!("bucket: the credentials have changed and were loaded again");
        Ok(())
    }

    /// Builds the error for a failed request, with a hint for common misconfigurations.
    pub(super) fn failed(&self, attempt: &'static str, message: &str) -> Error {
        let hint = if message.contains("UnknownIssuer") {
            "; name a private CA with AWS_CA_BUNDLE in bucket_credentials"
        } else if message.contains("UnsupportedSignatureAlgorithm") {
            "; keepfs lacks the curve P-521, and ECDSA with SHA-512: issue the certificates again"
        } else if message.contains("status code: 30") {
            "; redirects are not followed: set `bucket` to the bucket's own endpoint"
        } else {
            ""
        };
        let message: String = message.chars().take(MESSAGE_MAX).chain(hint.chars()).collect();
        Error::network(attempt, self.url())(io::Error::other(message))
    }
}

fn tag(object: &object_store::ObjectMeta) -> Tag {
    format!("{}:{}", object.size, object.e_tag.as_deref().unwrap_or_default().trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_fails_only_its_request() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "AWS_ACCESS_KEY_ID=me\nAWS_SECRET_ACCESS_KEY=secret").unwrap();
        let bucket = S3Bucket::new("http://127.0.0.1/b", Some(file.path())).unwrap();

        let error = bucket.run::<()>(async { panic!("invalid header") }).unwrap_err();

        assert!(error.to_string().contains("invalid header"), "{error}");
        assert_eq!(bucket.run(async { 1 }).unwrap(), 1);
    }

    #[test]
    fn invalid_settings_are_rejected_without_echoing_secrets() {
        for url in ["", "s3://bucket", "https://host", "https://me:secret@host/b", "http://[/b"] {
            assert!(
                !S3Bucket::new(url, None).err().unwrap().to_string().contains("secret"),
                "{url}"
            );
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "# mine\nexport AWS_REGION='x'\nsecret\n").unwrap();
        let message =
            S3Bucket::new("http://127.0.0.1/b", Some(file.path())).err().unwrap().to_string();
        assert!(message.contains("line 3") && !message.contains("secret"), "{message}");
    }
}
