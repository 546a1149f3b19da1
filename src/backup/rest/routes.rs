//! Authenticates and routes REST requests.
//!
//! Access is append-only. A node's client may read its own repository, add content-addressed files,
//! and create and delete locks. Everything else is rejected.

use super::error::RequestError;
use super::request::Request;
use super::uploads::Uploads;
use crate::backup::Backup;
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::repository::{Repositories, Repository};
use crate::backup::rest::login;
use crate::error::Error;
use crate::http::blocking::{self, BodyReader};
use crate::http::request::{BasicAuth, ByteRange};
use crate::http::response::{closing, text};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_RANGE, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::{Cursor, Read, Seek, SeekFrom};
use std::sync::Arc;

/// The `Accept` value with which a client requests listings that include sizes.
const VERSION_2: &str = "application/vnd.x.restic.rest.v2";
const VERSION_1: &str = "application/vnd.x.restic.rest.v1";
const OCTET_STREAM: &str = "application/octet-stream";
/// Maximum size of a lock file, in bytes. restic's are a few hundred bytes.
const MAX_LOCK_BYTES: u64 = 64 << 10;

/// The request handler, shared by all connections.
pub struct RestHandler {
    catalog: Arc<dyn Catalog>,
    engine: Arc<dyn Engine>,
    repositories: Arc<Repositories>,
    uploads: Uploads,
}

#[derive(Serialize)]
struct ListEntry {
    name: String,
    size: u64,
}

/// The file type that a directory in a request path stands for.
enum Resource {
    File(FileKind),
    Key,
    Lock,
}

impl Resource {
    fn parse(name: &str) -> Option<Resource> {
        Some(match name {
            "data" => Resource::File(FileKind::Pack),
            "index" => Resource::File(FileKind::Index),
            "snapshots" => Resource::File(FileKind::Snapshot),
            "keys" => Resource::Key,
            "locks" => Resource::Lock,
            _ => return None,
        })
    }
}

impl RestHandler {
    pub fn new(backup: &Backup) -> RestHandler {
        let (catalog, engine) = (backup.catalog.clone(), backup.engine.clone());
        let uploads = Uploads::new(catalog.clone(), engine.clone(), backup.committer.clone());
        RestHandler { catalog, engine, repositories: backup.repositories.clone(), uploads }
    }

    /// Drops idle uploads. Must be called periodically.
    pub fn expire_uploads(&self) {
        self.uploads.expire_idle();
    }

    /// Returns whether the request has a valid login for the node in its path.
    fn is_authorized(&self, request: &Request) -> bool {
        let Some(BasicAuth { user, password }) = &request.login else { return false };
        // A node's name may contain colons, and its password has none.
        let login = format!("{user}:{password}");
        let Some((node, password)) = login.rsplit_once(':') else { return false };
        request.path.first().is_some_and(|first| first == node)
            && login::is_valid_login(&*self.catalog, node, password)
    }

    /// Handles one request. Failures become error responses.
    pub fn handle(&self, head: &Parts, body: &mut BodyReader) -> Response {
        let Some(request) = Request::parse(head, body.remaining()) else {
            let message = "the path is not valid percent-encoded UTF-8";
            return closing(text(StatusCode::BAD_REQUEST, message));
        };
        if !self.is_authorized(&request) {
            let message = "authentication failed: `keepfs backup key restic NODE` prints the login";
            let challenge = [(WWW_AUTHENTICATE, "Basic realm=\"keepfs\"")];
            return (challenge, text(StatusCode::UNAUTHORIZED, message)).into_response();
        }
        self.route(&request, body).unwrap_or_else(|refusal| {
            let (node, error) = (&request.path[0], refusal.error());
            log::warn!("backup of {node}: a restic request is refused: {error}");
            text(refusal.status(), error)
        })
    }

    fn route(&self, request: &Request, body: &mut dyn Read) -> Result<Response, RequestError> {
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        let repository = || {
            let found = self.repositories.of_host(path[0], &*self.catalog)?;
            found.ok_or_else(|| Error::Backup(format!("{} has no repository", path[0])))
        };
        let not_found = || Ok(text(StatusCode::NOT_FOUND, "no such file"));
        let forbidden = || {
            Ok(text(
                StatusCode::FORBIDDEN,
                "the repository is append-only: files cannot be replaced or deleted",
            ))
        };
        Ok(match (request.method, &path[1..]) {
            // A valid login implies that the repository exists.
            ("POST", [] | [""]) => text(StatusCode::OK, "the repository exists"),
            ("HEAD" | "GET", ["config"]) => {
                content_response(request, Cursor::new(repository()?.credentials.config.clone()))?
            }
            ("HEAD" | "GET", [kind, ""]) => match Resource::parse(kind) {
                Some(kind) => {
                    list_response(request.accept, self.list_files(path[0], &*repository()?, &kind)?)
                }
                None => return not_found(),
            },
            (method, [kind, id]) => {
                let (Some(kind), Ok(id)) = (Resource::parse(kind), id.parse()) else {
                    return not_found();
                };
                let repository = repository()?;
                match (method, kind) {
                    ("HEAD" | "GET", kind) => get(request, &repository, &kind, id)?,
                    ("POST", Resource::Lock)
                        if request.length.is_some_and(|length| length <= MAX_LOCK_BYTES) =>
                    {
                        let mut content = Vec::new();
                        let read = body.read_to_end(&mut content);
                        read.map_err(Error::network("read a lock of", path[0]))?;
                        repository
                            .store
                            .restic_locks()
                            .create(id, &content)
                            .map_err(RequestError::from_validation)?;
                        text(StatusCode::OK, "locked")
                    }
                    ("DELETE", Resource::Lock) => {
                        repository.store.restic_locks().remove(id)?;
                        text(StatusCode::OK, "unlocked")
                    }
                    ("POST", Resource::File(kind)) => {
                        self.uploads.upload(
                            path[0],
                            &repository,
                            (kind, id),
                            request.length,
                            body,
                        )?;
                        text(StatusCode::OK, "stored")
                    }
                    _ => return forbidden(),
                }
            }
            _ => return forbidden(),
        })
    }

    fn list_files(
        &self,
        node: &str,
        repository: &Repository,
        kind: &Resource,
    ) -> Result<Vec<ListEntry>, Error> {
        let listed = |id: FileId, size| ListEntry { name: id.to_string(), size };
        let store = &repository.store;
        Ok(match kind {
            Resource::Key => {
                let keys = repository.credentials.key_files();
                keys.map(|(id, content)| listed(id, content.len() as u64)).collect()
            }
            Resource::Lock => {
                let locks = store.restic_locks().list()?;
                locks.into_iter().map(|(id, size)| listed(id, size)).collect()
            }
            Resource::File(kind) => {
                let files = match kind {
                    FileKind::Snapshot => self.snapshots(node, repository)?,
                    FileKind::Index => self.usable_indexes(repository)?,
                    FileKind::Pack => store.list(*kind)?,
                };
                files.into_iter().map(|file| listed(file.id, file.size)).collect()
            }
        })
    }

    /// Returns the snapshots of the local copy that a client cannot mistake for the latest. If the
    /// newest one of a source is not here, that leaves out all before it.
    fn snapshots(&self, node: &str, repository: &Repository) -> Result<Vec<RepositoryFile>, Error> {
        // Without a quorum, the local catalog serves, as it does for `keepfs backup restore`.
        let _ = self.catalog.now();

        let mut files = repository.store.counted()?;
        let local = BTreeSet::from_iter(files.iter().map(|file| file.id));
        let mut sources = BTreeSet::new();
        let mut newer = BTreeSet::new();

        for (_, it) in newest_first(&*self.catalog, node)?.filter(|(_, it)| it.is_kept()) {
            let is_newest = sources.insert(it.source_key());
            if is_newest && !local.contains(&it.snapshot) {
                files.retain(|file| newer.contains(&file.id));
                break;
            }
            newer.insert(it.snapshot);
        }
        Ok(files)
    }

    /// Returns the indexes that a client may deduplicate against: those that are not pending
    /// deletion, list only local packs, and match those packs.
    fn usable_indexes(&self, repository: &Repository) -> Result<Vec<RepositoryFile>, Error> {
        let condemned = repository.store.going().obsolete_indexes();
        let mut indexes = repository.store.list(FileKind::Index)?;
        indexes.retain(|index| {
            let is_local = |pack: &FileId| repository.store.has(FileKind::Pack, *pack);
            let packs = self.engine.packs(repository, index.id);
            !condemned.contains(&index.id)
                && packs.is_ok_and(|packs| packs.iter().all(is_local))
                && self.engine.is_true(repository, index.id).unwrap_or(false)
        });
        Ok(indexes)
    }
}

fn list_response(accept: &str, files: Vec<ListEntry>) -> Response {
    let (kind, json) = match accept {
        VERSION_2 => (VERSION_2, serde_json::to_vec(&files)),
        _ => {
            let names: Vec<_> = files.iter().map(|file| &file.name).collect();
            (VERSION_1, serde_json::to_vec(&names))
        }
    };
    ([(CONTENT_TYPE, kind)], json.expect("a listing always serializes")).into_response()
}

fn get(
    request: &Request,
    repository: &Repository,
    kind: &Resource,
    id: FileId,
) -> Result<Response, Error> {
    match kind {
        Resource::Key => {
            let key = repository.credentials.key_files().find(|(key, _)| *key == id);
            match key {
                Some((_, content)) => content_response(request, Cursor::new(content.to_vec())),
                None => Ok(text(StatusCode::NOT_FOUND, "no such key")),
            }
        }
        Resource::Lock => {
            content_response(request, Cursor::new(repository.store.restic_locks().read(id)?))
        }
        Resource::File(kind) => {
            if !repository.store.has(*kind, id) {
                // Try to fetch it from a peer. If that fails, opening it reports the error.
                let _ = repository.fetch(*kind, id);
            }
            content_response(request, repository.store.open_file(*kind, id)?.0)
        }
    }
}

/// Responds with `content`, or with the byte range that the request specifies.
fn content_response(
    request: &Request,
    mut content: impl Read + Seek + Send + 'static,
) -> Result<Response, Error> {
    let failed = || Error::file("read", "a repository file");
    let size = content.seek(SeekFrom::End(0)).map_err(failed())?;
    let ByteRange { first, last } = request.range.unwrap_or_default();
    if first > size || request.range.is_some() && first == size {
        return Ok(text(
            StatusCode::RANGE_NOT_SATISFIABLE,
            format!("the range is outside the file, which has {size} bytes"),
        ));
    }
    let end = last.map_or(size, |last| last.saturating_add(1).min(size)).max(first);
    content.seek(SeekFrom::Start(first)).map_err(failed())?;
    let length = end - first;
    let response = ([(CONTENT_TYPE, OCTET_STREAM)], blocking::stream(content, length));
    if request.range.is_none() {
        return Ok(response.into_response());
    }
    let range = format!("bytes {first}-{}/{size}", first + length.saturating_sub(1));
    Ok((StatusCode::PARTIAL_CONTENT, [(CONTENT_RANGE, range)], response).into_response())
}
