//! The append-only REST server, to which stock restic backs up.

use crate::inprocess::backup::harness::cluster::{BackupCluster, bytes, eventually};
use aes256ctr_poly1305aes::aead::AeadInPlace;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce, Tag};
use keepfs::backup::catalog::Catalog;
use keepfs::backup::file_id::FileId;
use keepfs::backup::model::credentials::Credentials;
use keepfs::backup::model::progress::ProgressTracker;
use keepfs::backup::read::verify::Report;
use keepfs::backup::rest::RestListener;
use keepfs::backup::{Backup, Login};
use keepfs::backup_api::streams::StreamStore;
use keepfs::cluster::Failure;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// Starts a cluster whose first replica runs the REST server, and returns the login of `web1`.
pub fn start_rest_server() -> (BackupCluster, Login) {
    let world = BackupCluster::new();
    let backup = &world.replicas[0].backup;
    assert!(backup.restic("web1").is_err(), "the server should not be listening yet");
    backup.serve_restic(RestListener::bind("0", None).unwrap()).unwrap();
    let login = backup.restic("web1").unwrap();
    (world, login)
}

/// Runs restic against the server. Returns `None` if restic is not installed.
pub fn run(login: &Login, arguments: &[&str]) -> Option<Output> {
    super::run(Path::new(&login.repository), &login.password, arguments)
}

fn succeeds(login: &Login, arguments: &[&str]) -> Option<String> {
    let output = run(login, arguments)?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "restic {arguments:?}: {stdout}{stderr}");
    Some(stdout)
}

/// Verifies the newest snapshot on a replica.
pub fn verify(world: &BackupCluster, replica: usize) -> Report {
    let verify = world.replicas[replica].backup.verifier("web1".parse().unwrap());
    verify(&ProgressTracker::default()).unwrap()
}

/// Creates a directory with a large file, a copy of it, and a small file.
fn files() -> tempfile::TempDir {
    let files = tempfile::tempdir().unwrap();
    fs::create_dir(files.path().join("sub")).unwrap();
    fs::write(files.path().join("large"), bytes(300, 20 << 20)).unwrap();
    fs::write(files.path().join("sub/large"), bytes(300, 20 << 20)).unwrap();
    fs::write(files.path().join("sub/small"), "small").unwrap();
    files
}

/// Returns the name and size of each pack, index, snapshot and key file on a replica.
fn stored(world: &BackupCluster, replica: usize) -> Vec<(String, u64)> {
    let all = ["data", "index", "snapshots", "keys"].into_iter();
    let all = all.flat_map(|directory| world.files(replica, directory));
    let named = |path: std::path::PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        (name, path.metadata().unwrap().len())
    };
    all.map(named).collect()
}

/// B31: a restic snapshot is replicated and recorded like one that keepfs wrote.
#[test]
fn a_restic_snapshot_is_replicated_and_recorded() {
    let (world, login) = start_rest_server();
    let files = files();
    let path = files.path().to_str().unwrap();
    let Some(_) = succeeds(&login, &["backup", path]) else { return };
    let [manifest] = &world.manifests()[..] else { panic!("expected exactly one manifest") };
    assert_eq!(manifest.holders.len(), 3, "{:?}", manifest.holders);
    assert_eq!(manifest.bytes, (40 << 20) + 5);
    let job = manifest.run.as_ref().unwrap();
    assert_eq!((&*job.strategy, &job.paths[..]), ("restic", &[path.to_owned()][..]));
    // Verify without the replica that received the backup.
    world.network.down.lock().unwrap().insert("a");
    let report = verify(&world, 2);
    assert_eq!((report.lost, report.bytes), (Vec::<String>::new(), (40 << 20) + 5));
    world.network.down.lock().unwrap().clear();

    fs::write(files.path().join("sub/small"), "other").unwrap();
    succeeds(&login, &["backup", path]).unwrap();
    let [_, second] = &world.manifests()[..] else { panic!("expected exactly two manifests") };
    assert_eq!(second.run.as_ref().unwrap().parent, Some(manifest.snapshot));
    assert!(second.packs.bytes < 1 << 20, "{} bytes were stored again", second.packs.bytes);
    let target = tempfile::tempdir().unwrap();
    succeeds(&login, &["restore", "latest", "--target", target.path().to_str().unwrap()]);
    let restored = target.path().join(files.path().strip_prefix("/").unwrap());
    assert_eq!(fs::read(restored.join("sub/small")).unwrap(), b"other");
    assert!(fs::read(restored.join("large")).unwrap() == bytes(300, 20 << 20));
    succeeds(&login, &["check", "--read-data"]);
    // keepfs can still write to the repository after restic has.
    world.write(1, &bytes(301, 5 << 20)).unwrap();
    assert_eq!(succeeds(&login, &["snapshots", "--compact"]).unwrap().matches("web1").count(), 1);
}

/// B31: the repository is append-only for REST clients.
#[test]
fn restic_removes_and_replaces_nothing() {
    let (world, login) = start_rest_server();
    let files = files();
    let Some(_) = succeeds(&login, &["backup", files.path().to_str().unwrap()]) else { return };
    let before = stored(&world, 0);
    let snapshot = world.manifests()[0].snapshot.to_string();
    for attempt in [
        &["forget", &snapshot, "--prune"][..],
        &["prune"],
        &["key", "add", "--new-password-file", "/etc/hostname"],
        &["init"],
        &["rewrite", "--exclude", "large", "--forget"],
    ] {
        let _ = run(&login, attempt).unwrap();
        assert_eq!(world.manifests().len(), 1, "{attempt:?}");
        let now = stored(&world, 0);
        assert!(before.iter().all(|file| now.contains(file)), "{attempt:?} deleted a file");
    }
    let pack = &world.files(0, "data")[0];
    let name = pack.file_name().unwrap().to_str().unwrap();
    let request = |method: &str, path: &str, body: &str| send(&login, method, path, body);
    assert_eq!(request("DELETE", &format!("data/{name}"), ""), 403);
    assert_eq!(request("DELETE", "config", ""), 403);
    assert_eq!(request("POST", "config", "x"), 403);
    assert_eq!(request("POST", &format!("keys/{name}"), "x"), 403);
    // The body is ignored if the file exists. For a new file it must hash to the name.
    assert_eq!(request("POST", &format!("data/{name}"), "other"), 200);
    assert_eq!(request("POST", &format!("data/{}", "0".repeat(64)), "other"), 403);
    assert_eq!(request("GET", "data/../../../../etc/passwd", ""), 403);
    assert_eq!(request("GET", &format!("data/{}", "0".repeat(64)), ""), 404);
    assert!(stored(&world, 0).starts_with(&before[..1]));
    succeeds(&login, &["check", "--read-data"]);
}

/// Connects to the login's URL. Returns the stream, the URL's path, and the Basic auth value.
pub fn connect(login: &Login) -> (TcpStream, String, String) {
    let rest = login.repository.strip_prefix("rest:http://").unwrap();
    let (user, rest) = rest.split_once('@').unwrap();
    let (address, root) = rest.split_once('/').unwrap();
    (TcpStream::connect(address).unwrap(), root.to_owned(), base64(user.as_bytes()))
}

/// Sends a request with the login's credentials, and returns the HTTP status.
fn send(login: &Login, method: &str, path: &str, body: impl AsRef<[u8]>) -> u16 {
    let body = body.as_ref();
    send_with_length(login, method, path, body.len() as u64, body)
}

/// Like [`send`], but with an explicit `Content-Length`.
fn send_with_length(login: &Login, method: &str, path: &str, length: u64, body: &[u8]) -> u16 {
    let (mut stream, root, user) = connect(login);
    write!(
        stream,
        "{method} /{root}{path} HTTP/1.1\r\nAuthorization: Basic {user}\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    stream.write_all(body).unwrap();
    let mut raw = Vec::new();
    stream.read_to_end(&mut raw).unwrap();
    let response = String::from_utf8_lossy(&raw);
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

/// B31: a client can read a byte range of a file.
#[test]
fn byte_ranges_are_served() {
    let (_world, login) = start_rest_server();
    let pack = format!("data/{}", FileId::of(b"0123456789"));
    assert_eq!(send(&login, "POST", &pack, "0123456789"), 200);
    let get = |range: &str| {
        let (mut stream, root, user) = connect(&login);
        let headers = format!("Authorization: Basic {user}\r\nRange: bytes={range}");
        write!(stream, "GET /{root}{pack} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n")
            .unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    for (range, served, content) in
        [("2-4", "2-4", "234"), ("7-", "7-9", "789"), ("9-99", "9-9", "9")]
    {
        let response = get(range);
        assert!(response.starts_with("HTTP/1.1 206 Partial Content\r\n"), "{response}");
        assert!(response.contains(&format!("Content-Range: bytes {served}/10\r\n")), "{response}");
        assert!(response.ends_with(&format!("\r\n\r\n{content}")), "{response}");
    }
    assert!(get("10-").starts_with("HTTP/1.1 416 Range Not Satisfiable: the range is outside"));
    assert_eq!(send(&login, "GET", "%zz", ""), 400);
}

/// B31: a login is valid only for its backup node, and only until the password is rotated.
#[test]
fn a_login_is_valid_only_for_its_backup_node() {
    let (world, login) = start_rest_server();
    let with = |repository: String| Login { repository, password: login.password.clone() };
    assert_eq!(send(&login, "GET", "config", ""), 200);
    let secret = login.repository.split([':', '@']).nth(3).unwrap();
    assert_eq!(secret.len(), 64, "{secret}");
    let guessed = with(login.repository.replace(secret, &"0".repeat(64)));
    assert_eq!(send(&guessed, "GET", "config", ""), 401);
    // The login of another backup node.
    world.tree.register("web:2");
    let other = world.replicas[0].backup.restic("web:2").unwrap();
    assert_eq!(send(&with(other.repository.replacen("%3A", ":", 1)), "GET", "config", ""), 200);
    assert!(!other.repository.contains(secret));
    assert_eq!(
        send(
            &with(other.repository.replace("/web%3A2/", "/web1/").replace("%3A", ":")),
            "GET",
            "config",
            ""
        ),
        401
    );
    // Rotating the password revokes the login.
    world.replicas[0].backup.rotate_password("web1").unwrap();
    assert_eq!(send(&login, "GET", "config", ""), 401);
    assert_eq!(send(&world.replicas[0].backup.restic("web1").unwrap(), "GET", "config", ""), 200);
    assert!(RestListener::bind("0.0.0.0:0", None).is_err(), "a public address should require TLS");
}

/// B31, B8: restic does not deduplicate against lost packs.
#[test]
fn restic_reuses_no_lost_pack() {
    let (world, login) = start_rest_server();
    let files = files();
    // Enough data for two packs, whatever this repository's chunk boundaries are.
    fs::write(files.path().join("more"), bytes(977, 16 << 20)).unwrap();
    let path = files.path().to_str().unwrap();
    let Some(_) = succeeds(&login, &["backup", path]) else { return };
    world.settle();
    let packs = world.files(0, "data").len();
    // Disconnect all replicas, so that none repairs itself from one that still has the packs.
    world.network.down.lock().unwrap().extend(["a", "b", "c"]);
    for replica in 0..3 {
        // Delete the tree pack, which is the smallest, and one data pack.
        let mut packs = world.files(replica, "data");
        packs.sort_by_key(|pack| pack.metadata().unwrap().len());
        [0, 1].into_iter().for_each(|which| fs::remove_file(&packs[which]).unwrap());
    }
    assert!(packs > 2, "{packs} packs");
    world.network.down.lock().unwrap().clear();
    eventually("the loss is reported", || {
        world.replicas[0].backup.metrics().contains("keepfs_backup_lost_files 2\n")
    });
    succeeds(&login, &["backup", "--force", path]);
    let report = verify(&world, 1);
    assert_eq!((report.lost, report.bytes), (Vec::<String>::new(), (56 << 20) + 5));
}

/// Returns the master key of `web1`, which its password also unlocks.
pub fn master_key(world: &BackupCluster) -> Vec<u8> {
    let json = world.catalog.credentials("web1").unwrap().unwrap();
    Credentials::from_json(&json).unwrap().master_key
}

pub fn seal(key: &[u8], plain: &[u8]) -> Vec<u8> {
    let (nonce, mut content) = ([7_u8; 16], plain.to_vec());
    let tag = Aes256CtrPoly1305Aes::new(Key::from_slice(key))
        .encrypt_in_place_detached(Nonce::from_slice(&nonce), &[], &mut content)
        .unwrap();
    [&nonce[..], &content[..], &tag[..]].concat()
}

/// Decrypts an index or a snapshot file, and returns its JSON.
pub fn unseal(key: &[u8], sealed: &[u8]) -> Value {
    let (nonce, rest) = sealed.split_at(16);
    let (content, tag) = rest.split_at(rest.len() - 16);
    let mut plain = content.to_vec();
    Aes256CtrPoly1305Aes::new(Key::from_slice(key))
        .decrypt_in_place_detached(Nonce::from_slice(nonce), &[], &mut plain, Tag::from_slice(tag))
        .unwrap();
    let json = if plain[0] == 2 { zstd::decode_all(&plain[1..]).unwrap() } else { plain };
    serde_json::from_slice(&json).unwrap()
}

/// Uploads a file under its hash, and returns the HTTP status.
pub fn upload(login: &Login, directory: &str, content: &[u8]) -> u16 {
    send(login, "POST", &format!("{directory}/{}", FileId::of(content)), content)
}

/// B31: a false index is refused. It could make a prune delete the only real copy of a blob.
#[test]
fn a_false_index_is_refused() {
    let (world, login) = start_rest_server();
    let content = bytes(302, 30 << 20);
    world.write(0, &content).unwrap();
    let key = master_key(&world);
    let real_index = unseal(&key, &fs::read(&world.files(0, "index")[0]).unwrap());
    let upload_index =
        |index: &Value| upload(&login, "index", &seal(&key, index.to_string().as_bytes()));

    let garbage = seal(&key, &[0; 1000]);
    assert_eq!(upload(&login, "data", &garbage), 200);
    let blobs = real_index["packs"].as_array().unwrap().iter();
    let blobs = blobs.flat_map(|pack| pack["blobs"].as_array().unwrap());
    let blob = |blob: &Value| {
        let (id, kind) = (&blob["id"], &blob["type"]);
        serde_json::json!({"id": id, "type": kind, "offset": 0, "length": garbage.len()})
    };
    for false_blob in blobs.map(blob) {
        let pack =
            serde_json::json!({"id": FileId::of(&garbage).to_string(), "blobs": [false_blob]});
        assert_eq!(upload_index(&serde_json::json!({ "packs": [pack] })), 403);
    }
    // Both blobs exist, but not at the listed offsets.
    let mut swapped = real_index.clone();
    let packs = swapped["packs"].as_array_mut().unwrap();
    let several = packs.iter_mut().find(|pack| pack["blobs"].as_array().unwrap().len() > 1);
    let blobs = several.expect("a pack of several blobs")["blobs"].as_array_mut().unwrap();
    let first = blobs[0]["id"].take();
    blobs[0]["id"] = blobs[1]["id"].take();
    blobs[1]["id"] = first;
    assert_eq!(upload_index(&swapped), 403);
    let nowhere = serde_json::json!({"id": "0".repeat(64), "blobs": []});
    assert_eq!(upload_index(&serde_json::json!({ "packs": [nowhere] })), 403);
    // A duplicate of a correct index is accepted.
    assert_eq!(world.files(0, "index").len(), 1);
    assert_eq!(upload_index(&real_index), 200);
    assert_eq!(world.files(0, "index").len(), 2);
    (0..3).for_each(|replica| assert!(world.read(replica).unwrap() == content, "at {replica}"));
}

/// B31: a decompression bomb and an upload larger than the disk are refused.
#[test]
fn a_client_cannot_exhaust_memory_or_disk() {
    let (world, login) = start_rest_server();
    let index = [&b"{\"packs\":["[..], &vec![b' '; 65 << 20], b"]}"].concat();
    let bomb = [vec![2], zstd::encode_all(&index[..], 1).unwrap()].concat();
    assert_eq!(upload(&login, "index", &seal(&master_key(&world), &bomb)), 403);
    for directory in ["data", "index", "snapshots"] {
        let path = format!("{directory}/{}", "0".repeat(64));
        assert_eq!(send_with_length(&login, "POST", &path, 1_000_000_000_000, b""), 403);
    }
}

/// B31: a snapshot file is kept while the outcome of its commit is unknown, as it may be the only
/// copy.
#[test]
fn a_snapshot_file_is_kept_while_its_commit_is_indeterminate() {
    let (world, login) = start_rest_server();
    world.write(0, b"something").unwrap();
    let key = master_key(&world);
    let snapshot = unseal(&key, &fs::read(&world.files(0, "snapshots")[0]).unwrap());
    let resealed = seal(&key, snapshot.to_string().as_bytes());
    world.tree.fail_next_record(Failure::Unknown);
    assert_eq!(upload(&login, "snapshots", &resealed), 500);
    let pending = world.files(0, "pending");
    assert!(pending.iter().any(|file| fs::read(file).unwrap() == resealed), "{pending:?}");
    assert_eq!(upload(&login, "snapshots", &resealed), 200);
    assert_eq!(world.manifests().len(), 2);
    assert_eq!(upload(&login, "snapshots", &resealed), 200);
    assert_eq!(world.manifests().len(), 2, "a repeated upload should add no manifest");
}

/// B31: connections are limited, so an idle unauthenticated one is closed. An authenticated one
/// stays open.
#[test]
fn an_idle_unauthenticated_connection_is_closed() {
    let (_world, login) = start_rest_server();
    let (mut silent, ..) = connect(&login);
    let (mut authenticated, root, user) = connect(&login);
    let mut request_config = || {
        write!(authenticated, "HEAD /{root}config HTTP/1.1\r\nAuthorization: Basic {user}\r\n\r\n")
            .unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            authenticated.read_exact(&mut byte).unwrap();
            head.extend(byte);
        }
        assert!(head.starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&head));
    };
    request_config();
    silent.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    assert_eq!(silent.read(&mut [0]).unwrap(), 0, "the idle connection is still open");
    request_config();
}

/// Returns a self-signed certificate for 127.0.0.1 and its key, as PEM.
fn certificate() -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let parameters = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    (pem("CERTIFICATE", certificate.der()), pem("PRIVATE KEY", key.serialized_der()))
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", base64(der))
}

fn base64(bytes: &[u8]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bytes");
    fs::write(&file, bytes).unwrap();
    let text = Command::new("base64").args(["-w", "0"]).arg(file).output().unwrap().stdout;
    String::from_utf8(text).unwrap()
}

/// B31: the server supports TLS, and picks up a renewed certificate without a restart.
#[test]
fn tls_is_served_and_the_certificate_is_reloaded() {
    let world = BackupCluster::new();
    let backup: &Backup = &world.replicas[0].backup;
    let directory = tempfile::tempdir().unwrap();
    let (certificate, key) = certificate();
    let [authority, both] = ["authority", "both"].map(|name| directory.path().join(name));
    fs::write(&authority, &certificate).unwrap();
    fs::write(&both, certificate + &key).unwrap();
    backup.serve_restic(RestListener::bind("127.0.0.1:0", Some(&both)).unwrap()).unwrap();
    let login = backup.restic("web1").unwrap();
    assert!(login.repository.starts_with("rest:https://web1:"), "{}", login.repository);
    let files = files();
    let path = files.path().to_str().unwrap();
    let authority = authority.to_str().unwrap();
    let Some(_) = succeeds(&login, &["--cacert", authority, "backup", path]) else { return };
    assert_eq!(world.manifests().len(), 1);
    assert!(
        !run(&login, &["snapshots"]).unwrap().status.success(),
        "restic accepted an untrusted certificate"
    );

    let is_trusted = || {
        let url = login.repository.trim_start_matches("rest:").to_owned() + "config";
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--noproxy", "*", "--cacert", authority, &url]);
        curl.output().unwrap().status.success()
    };
    let (renewed, key) = self::certificate();
    fs::write(&both, &renewed).unwrap();
    assert!(is_trusted(), "a file without a key replaced the certificate");
    fs::write(&both, renewed.clone() + &key).unwrap();
    assert!(!is_trusted(), "the old certificate is still in use");
    fs::write(authority, renewed).unwrap();
    assert!(is_trusted());
}
