//! The REST server with rustic as the client. The tests use rustic's engine, and send requests as
//! `rustic_backend` 0.7 does: uploads are chunked, with no `Content-Length`.

use super::rest_server::{connect, start_rest_server, verify};
use crate::inprocess::backup::harness::cluster::bytes;
use bytes::Bytes;
use keepfs::backup::Login;
use rustic_core::{
    BackupOptions, BytesList, Credentials, ErrorKind, FileType, Id, PathList, ReadBackend,
    Repository, RepositoryBackends, RepositoryOptions, RusticError, RusticResult, SnapshotOptions,
    WriteBackend,
};
use serde_json::Value;
use std::io::{Read, Write};
use std::sync::Arc;

struct RestBackend(Login);

impl RestBackend {
    /// Sends a request and returns the response body, or an error unless the status is 20x.
    fn request(&self, method: &str, path: &str, header: &str, body: &[u8]) -> RusticResult<Bytes> {
        let (mut stream, root, user) = connect(&self.0);
        let head = format!("Authorization: Basic {user}\r\nConnection: close\r\n{header}");
        write!(stream, "{method} /{root}{path} HTTP/1.1\r\n{head}\r\n").unwrap();
        let mut response = Vec::new();
        let result = stream.write_all(body).and_then(|()| stream.read_to_end(&mut response));
        if result.is_err() || !response.starts_with(b"HTTP/1.1 20") {
            let message = format!("{method} {path}: {}", String::from_utf8_lossy(&response));
            return Err(RusticError::new(ErrorKind::Backend, message));
        }
        let end = response.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
        Ok(response.split_off(end + 4).into())
    }
}

fn path(kind: FileType, id: &Id) -> String {
    match kind {
        FileType::Config => "config".into(),
        _ => format!("{}/{}", kind.dirname(), id.to_hex().as_str()),
    }
}

impl ReadBackend for RestBackend {
    fn location(&self) -> String {
        "rest".into()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            return self.request("HEAD", "config", "", b"").map(|_| vec![(Id::default(), 0)]);
        }
        let accept = "Accept: application/vnd.x.restic.rest.v2\r\n";
        let list = self.request("GET", &format!("{}/", kind.dirname()), accept, b"")?;
        let list: Vec<Value> = serde_json::from_slice(&list).unwrap();
        let file = |entry: &Value| {
            (
                entry["name"].as_str().unwrap().parse().unwrap(),
                entry["size"].as_u64().unwrap() as u32,
            )
        };
        Ok(list.iter().map(file).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.request("GET", &path(kind, id), "", b"")
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let range = format!("Range: bytes={offset}-{}\r\n", offset + length - 1);
        self.request("GET", &path(kind, id), &range, b"")
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for RestBackend {
    fn write_bytes(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        let (mut whole, mut body) = (Vec::new(), Vec::new());
        content.reader().read_to_end(&mut whole).unwrap();
        for chunk in whole.chunks(8192).chain([&[][..]]) {
            body.extend([format!("{:X}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
        self.request("POST", &path(kind, id), "Transfer-Encoding: chunked\r\n", &body).map(drop)
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.request("DELETE", &path(kind, id), "", b"").map(drop)
    }
}

/// B31: a rustic snapshot is replicated and recorded like one that keepfs wrote.
#[test]
fn a_rustic_snapshot_is_replicated_and_recorded() {
    let (world, login) = start_rest_server();
    let (password, mut options) =
        (Credentials::password(&login.password), RepositoryOptions::default());
    options.no_cache = true;
    let backends = RepositoryBackends::new(Arc::new(RestBackend(login)), None);
    let mut rustic = Repository::new(&options, &backends).unwrap().open(&password).unwrap();
    let files = tempfile::tempdir().unwrap();
    let paths = PathList::from_string(files.path().to_str().unwrap()).unwrap();
    for number in 1..3 {
        std::fs::write(files.path().join(number.to_string()), bytes(number, 3 << 20)).unwrap();
        let indexed = rustic.to_indexed_ids().unwrap();
        let draft = SnapshotOptions::default().to_snapshot().unwrap();
        let snapshot = indexed.backup(&BackupOptions::default(), &paths, draft).unwrap();
        rustic = indexed.drop_index();
        let manifest = world.manifests().pop().unwrap();
        assert_eq!(manifest.snapshot.to_string(), snapshot.id.to_hex().as_str());
        assert!(manifest.is_complete() && manifest.holders.len() == 3, "{manifest:?}");
        assert!((1 << 20..3 << 20).contains(&manifest.packs.bytes), "{manifest:?}");
        assert!(rustic.delete_snapshots(&[snapshot.id]).is_err());
    }
    world.network.down.lock().unwrap().extend(["a", "c"]);
    let report = verify(&world, 1);
    assert_eq!((report.lost.len(), report.bytes), (0, 6 << 20));
}
