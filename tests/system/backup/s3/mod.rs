//! Tests of the S3 client against behavior that S3 and compatible servers document. Every client
//! has explicit credentials and a loopback URL.

mod moto;
pub(super) mod server;

use super::fixture::{BackupFixture, SOON};
use crate::support::cluster::Cluster;
use crate::support::{KEEPFS, can_mount, eventually, has_programs, shell};
use base64::Engine;
use keepfs::backup::file_id::FileId;
use keepfs::backup::transfer::s3::{Bucket, object};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use server::Server;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;

const LOGIN: &str = "AWS_ACCESS_KEY_ID=me\nAWS_SECRET_ACCESS_KEY=secret\n";
const REPOSITORY: FileId = FileId([7; 32]);

/// Returns a client for `path` on the server, and its credentials file with `more` appended.
fn client(server: &Server, path: &str, more: &str) -> (Bucket, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, format!("{LOGIN}{more}")).unwrap();
    (Bucket::new(&format!("{}/{path}", server.url), Some(file.path())).unwrap(), file)
}

#[test]
fn a_listing_ends_at_an_empty_or_repeated_token() {
    let server = Server::start(None);
    let (bucket, _file) = client(&server, "b", "");
    bucket.put(&object(REPOSITORY, "config"), vec![1]).unwrap();
    assert_eq!(bucket.list(REPOSITORY).unwrap().len(), 1);
    assert_eq!(server.state().requests.len(), 2);
    server.state().token = "again";
    assert!(bucket.list(REPOSITORY).unwrap_err().to_string().contains("repeats"));
}

#[test]
fn a_cut_listing_needs_a_token() {
    let server = Server::start(None);
    let (bucket, _file) = client(&server, "b", "");
    server.state().is_truncated = true;

    for (token, expected) in [("", "has no continuation token"), ("next", "repeats")] {
        server.state().token = token;
        let error = bucket.list(REPOSITORY).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn requests_wait_for_a_busy_server_but_not_for_ever() {
    let server = Server::start(None);
    let (bucket, _file) = client(&server, "b", "");
    let kinds = ["PUT /b/", "GET /b/", "list-type", "DELETE /b/"];
    server.state().slow_downs = kinds.map(|kind| (kind, 4)).into();

    let name = object(REPOSITORY, "config");
    bucket.put(&name, vec![1]).unwrap();
    assert_eq!(bucket.get(&name).unwrap().0, vec![1]);
    assert_eq!(bucket.list(REPOSITORY).unwrap().len(), 1);
    bucket.remove(&name).unwrap();
    assert_eq!(server.state().requests.len(), 20);

    let (bucket, _file) = client(&server, "b", "AWS_TIMEOUT=1s");
    server.state().slow_downs = [("", usize::MAX)].into();
    bucket.list(REPOSITORY).unwrap_err();
}

#[test]
fn changed_credentials_are_used_unless_they_are_invalid() {
    let server = Server::start(None);
    let (bucket, file) = client(&server, "b", "AWS_SESSION_TOKEN=first");
    let renewed = format!("\u{feff}{LOGIN}AWS_SESSION_TOKEN='second' # new\r\n");
    let no_key = format!("AWS_METADATA_ENDPOINT={}", server.url);
    let pasted = format!("{LOGIN}AWS_SESSION_TOKEN=“third”");
    for text in [&renewed, "AWS_ACCESS_KEY_ID=half", "nonsense", &no_key, &pasted] {
        fs::write(&file, text).unwrap();
        bucket.put("name", vec![1]).unwrap();
        let request = server.state().requests.pop().unwrap();
        assert!(request.lines().any(|it| it == "x-amz-security-token: second"), "{request}");
    }
}

#[test]
fn a_profile_of_the_aws_cli_with_an_empty_region_signs_for_the_default_region() {
    let server = Server::start(None);
    let (bucket, file) = client(&server, "b", "");
    let profile = "[default]\naws_access_key_id = cli\naws_secret_access_key = secret\nregion =\n";
    fs::write(&file, profile).unwrap();

    bucket.put("name", vec![1]).unwrap();

    let request = server.state().requests.pop().unwrap();
    assert!(request.contains("=cli/") && request.contains("/us-east-1/s3/"), "{request}");
}

#[test]
fn a_check_and_a_start_name_a_pasted_character() {
    let server = Server::start(None);
    let dir = tempfile::tempdir().unwrap();
    let file = NamedTempFile::new().unwrap();

    for (bucket, line, expected) in [
        ("b", "AWS_ACCESS_KEY_ID=“hidden”", "line 3: AWS_ACCESS_KEY_ID has the character U+201C"),
        ("b", "AWS_SECRET_ACCESS_KEY=hidden\u{200b}", "U+200B"),
        ("b", "AWS_SESSION_TOKEN=hidden\x1b[201~", "U+001B"),
        ("b", "AWS_REGION=us–east–1", "U+2013"),
        ("b”", "", "the bucket's name has a character"),
    ] {
        fs::write(&file, format!("{LOGIN}{line}")).unwrap();
        for check in ["--check", ""] {
            let serve = format!(
                "KEEPFS_BUCKET={}/{bucket} KEEPFS_BUCKET_CREDENTIALS={} {KEEPFS} serve --data {} \
                 --listen 127.0.0.1:7411 {check}",
                server.url,
                file.path().display(),
                dir.path().display()
            );
            let ran = shell::try_sh(&serve, SOON);

            assert_eq!(ran.code, Some(2), "{ran:?}");
            assert!(ran.err.contains(expected) && !ran.err.contains("hidden"), "{ran:?}");
        }
    }
}

#[test]
fn a_reply_that_announces_a_petabyte_fails_only_its_request() {
    let server = Server::start(None);
    let (bucket, _file) = client(&server, "b", "");

    for status in [200, 403, 501] {
        let reply = format!("HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n<", 1_u64 << 50);
        server.state().raw_reply = Some(reply);
        bucket.list(REPOSITORY).unwrap_err();
        // The body of a successful deletion is not read.
        assert_eq!(bucket.remove("name").is_ok(), status == 200);
    }

    server.state().raw_reply = None;
    bucket.put("name", vec![1]).unwrap();
}

#[test]
fn names_are_stored_as_written_and_those_of_the_last_release_are_found() {
    let server = Server::start(None);
    let (bucket, _file) = client(&server, "b/~büro/a%20b", "");
    let old = format!("%7Eb%C3%BCro/a%2520b/{}", object(REPOSITORY, "old"));
    server.state().objects.insert(old.clone(), vec![1]);
    bucket.put("node/é 100%25", vec![2]).unwrap();
    assert_eq!(Vec::from_iter(server.state().objects.keys()), [&old, "~büro/a b/node/é 100%25"]);
    bucket.put(&object(REPOSITORY, "new"), vec![3]).unwrap();
    assert_eq!(Vec::from_iter(bucket.list(REPOSITORY).unwrap().keys()), ["new", "old"]);
    assert_eq!(bucket.get(&object(REPOSITORY, "old")).unwrap().0, vec![1]);
}

#[test]
fn a_redirect_is_not_followed_and_only_the_file_names_a_proxy() {
    let (server, other) = (Server::start(None), Server::start(None));
    let (bucket, _file) = client(&server, "b", &format!("AWS_ENDPOINT_URL={}", other.url));
    server.state().redirect = Some(other.url.clone());
    for error in [bucket.put("name", vec![1]).unwrap_err(), bucket.get("name").unwrap_err()] {
        assert!(error.to_string().contains("redirects are not followed"), "{error}");
    }
    assert_eq!(other.state().requests.len(), 0);
    let (bucket, _file) = client(&server, "b", &format!("AWS_PROXY_URL={}", other.url));
    bucket.put("name", vec![1]).unwrap();
    assert!(other.state().requests[0].starts_with(&format!("PUT {}/b/name", server.url)));
}

#[test]
fn a_transfer_may_take_longer_than_the_timeout_but_silence_may_not() {
    let (slow, silent) = (Server::start(None), Server::start(None));
    let content = vec![7; 1 << 20];
    slow.state().objects.insert("there".into(), content.clone());
    slow.state().pause = Duration::from_millis(600);
    silent.state().hangs = true;
    let (bucket, _file) = client(&slow, "b", "AWS_TIMEOUT=6s");
    std::thread::scope(|scope| {
        scope.spawn(|| bucket.put("new", content.clone()).unwrap());
        scope.spawn(|| assert!(bucket.get("there").unwrap().0 == content));
        let (bucket, _file) = client(&silent, "b", "AWS_TIMEOUT=1s");
        assert!(bucket.put("new", vec![1]).unwrap_err().to_string().contains("timed out"));
    });
}

#[test]
fn a_private_ca_is_trusted_once_it_is_named() {
    let (ca_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(rcgen::DnType::CommonName, "private CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let base64 = base64::engine::general_purpose::STANDARD;
    let pem = base64.encode(ca.self_signed(&ca_key).unwrap().der());
    let bundle = NamedTempFile::new().unwrap();
    fs::write(
        &bundle,
        format!("\u{feff}-----BEGIN CERTIFICATE-----\n{pem}\n-----END CERTIFICATE-----"),
    )
    .unwrap();
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
    let key = PrivateKeyDer::try_from(key.serialized_der().to_vec()).unwrap();
    #[expect(deprecated, reason = "keepfs builds no other provider")]
    let provider = rustls::crypto::ring::default_provider();
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(provider));
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let tls = tls.with_single_cert(vec![certificate.der().clone()], key).unwrap();
    let server = Server::start(Some(Arc::new(tls)));

    let (bucket, file) = client(&server, "b", "");
    let refused = bucket.put("name", vec![1]).unwrap_err().to_string();
    assert!(refused.contains("AWS_CA_BUNDLE"), "{refused}");
    fs::write(&file, format!("{LOGIN}AWS_CA_BUNDLE={}", bundle.path().display())).unwrap();
    bucket.put("name", vec![1]).unwrap();
}

/// Returns the daemon's environment for a bucket on this server.
pub(super) fn settings(server: &Server) -> Vec<(&'static str, &'static str)> {
    vec![
        ("KEEPFS_BUCKET", format!("{}/b", server.url).leak()),
        ("AWS_ACCESS_KEY_ID", "me"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ]
}

/// B32: uploads ignore endpoint and proxy variables, and continue past unreadable objects without
/// overwriting them.
#[test]
fn copies_reach_the_configured_url_past_objects_that_cannot_be_read() {
    if !can_mount() {
        return;
    }
    let (server, other) = (Server::start(None), Server::start(None));
    let names = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_PROXY_URL", "http_proxy"];
    let elsewhere = names.map(|name| (name, &*other.url.clone().leak()));
    let more = [("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"), ("NO_PROXY", ""), ("no_proxy", "")];
    let all = [&settings(&server)[..], &elsewhere, &more].concat();
    let runs = BackupFixture::on(Cluster::start_with(1, all.leak()));
    let snapshots =
        || server.state().objects.keys().filter(|it| it.contains("/snapshots/")).count();
    let states = [("", "ok"), ("InvalidObjectState", "ok"), ("AccessDenied", "failing")];
    for (round, (code, state)) in states.into_iter().enumerate() {
        let packs = server.state().objects.keys().cloned().collect::<Vec<_>>().into_iter();
        let packs = packs.filter(|key| key.contains("/data/"));
        server.state().unreadable = packs.map(|key| (key, code)).collect();
        // Without its scrub records the replica reads every object back, as a new replica would.
        runs.sh(&format!("rm -f $s/../data/a/backup/node/web/bucket; echo {round} > $a$n/backup"));
        eventually("the snapshot is in the bucket", SOON, || snapshots() == round + 1);
        runs.until(&format!("grep '/b={state}' $a$n/status"));
    }
    assert_eq!((server.state().overwritten.len(), other.state().requests.len()), (0, 0));
}

/// B32: a deletion can go on during the sync that repairs it.
#[test]
fn a_sync_that_finds_objects_missing_is_repeated() {
    if !can_mount() {
        return;
    }
    let server = Server::start(None);
    let all = settings(&server).to_vec();
    let runs = BackupFixture::on(Cluster::start_with(1, all.leak()));
    let has = |part: &str| server.state().objects.keys().any(|key| key.contains(part));

    runs.sh("echo one > $a$n/backup");
    runs.until("grep '/b=ok' $a$n/status");
    let id = String::from_utf8(server.state().objects["node/web"].clone()).unwrap();
    let packs = format!("{}/data/", id.trim());
    eventually("the manifest arrives", 2 * SOON, || has(&format!("{}/manifests/", id.trim())));

    let mut state = server.state();
    state.objects.retain(|key, _| !key.contains(&packs));
    state.requests.clear();
    drop(state);

    // Each sync reads the node's link once.
    let is_sync = |request: &&String| request.starts_with("GET /b/node/web ");
    let syncs = || server.state().requests.iter().filter(is_sync).count();
    eventually("a second sync follows the repair", SOON, || syncs() >= 2 && has(&packs));
}

/// B32: a bucket that lags for more than ten minutes raises an alarm.
#[test]
fn a_bucket_that_stays_behind_is_an_alarm() {
    if !can_mount() || !has_programs(&["faketime"]) {
        return;
    }
    let server = Server::start(None);
    server.state().hangs = true;
    let (runs, offset) = BackupFixture::with_clock_and(1, &settings(&server));
    runs.sh("echo one > $a$n/backup");
    runs.until("grep '/b=behind' $a$n/status");
    runs.sh("test ! -s $a/backup/alarms");
    fs::write(&offset, "+11m").unwrap();
    runs.until("mkdir $a$n.other; rmdir $a$n.other; grep '^web: .*/b is behind' $a/backup/alarms");
}

/// B32, B47
#[test]
fn locks_keep_their_mode_and_a_deleted_node_leaves_the_bucket() {
    if !can_mount() {
        return;
    }
    let server = Server::start(None);
    server.state().lock_rule = "<Contents/>".repeat(10_000);
    let all = [&settings(&server)[..], &[("KEEPFS_GRACE", "2s")]].concat();
    let runs = BackupFixture::on(Cluster::start_with(1, all.leak()));

    // The server answers `?object-lock` with a long listing.
    runs.sh("cp $s/one $a$n/backup");
    runs.until(r#"grep '/b","snapshot":"2.*"problem":null' $a/backup/.copies.a"#);

    let until = jiff::Timestamp::now() + Duration::from_secs(3600);
    server.state().headers = format!(
        "x-amz-object-lock-mode: GOVERNANCE\r\nx-amz-object-lock-retain-until-date: {until}\r\n"
    )
    .leak();
    server.state().lock_rule =
        "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention>".into();
    eventually("a lock is renewed", SOON, || !server.state().renewals.is_empty());
    assert!(server.state().renewals.iter().all(|it| it.contains("GOVERNANCE")));

    runs.sh(&format!("{KEEPFS} backup delete --at $a $(basename $n)"));
    eventually("the bucket is empty", SOON, || server.state().objects.is_empty());
}

#[test]
fn credentials_that_cannot_see_object_locks_get_a_warning() {
    if !can_mount() {
        return;
    }
    let server = Server::start(None);
    server.state().hides_lock_rule = true;
    server.state().slow_downs = [("?object-lock", 1)].into();
    let all = settings(&server).to_vec();
    let runs = BackupFixture::on(Cluster::start_with(1, all.leak()));

    runs.sh("cp $s/one $a$n/backup");
    runs.cluster.replicas[0].wait_for_log("their locks will run out");
    // A busy server has not failed the node.
    runs.sh(&format!("! grep SlowDown {}", runs.cluster.replicas[0].log().display()));
}
