//! Tests that backup keys and passwords do not leak, by searching everything that a cluster leaves
//! behind.

use crate::support;
use crate::support::cluster::{Cluster, quoted};
use crate::support::{KEEPFS, can_mount, eventually};
use std::fs;
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(120);
const STATUS: &str = "cat $b/backup/node/own/status";

/// Runs a `keepfs backup key` subcommand and returns its output.
fn keepfs(cluster: &Cluster, subcommand: &str) -> String {
    let ran = cluster.try_sh(&format!("{KEEPFS} backup key {subcommand} --at $a"), SOON);
    assert_eq!(ran.code, Some(0), "{subcommand}: {ran:?}");
    ran.out.trim().to_owned()
}

/// Creates and rotates the secrets of two nodes. Returns a description and the hex digits of each
/// current or former secret.
fn create_secrets(cluster: &Cluster) -> Vec<(String, String)> {
    let mut secrets = vec![("own's recovery key".to_owned(), keepfs(cluster, "recovery-key own"))];
    let ran = cluster.try_sh("echo full > $b/backup/node/own/run", SOON);
    assert_eq!(ran.code, Some(0), "{ran:?}\n{}", cluster.sh("cat $a/backup/node/own/run"));
    let ran = cluster.try_sh("echo dump > $b/backup/node/shared/backup", SOON);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    for node in ["own", "shared"] {
        let first = keepfs(cluster, &format!("password {node}"));
        let new = keepfs(cluster, &format!("password --rotate {node}"));
        assert_eq!(keepfs(cluster, &format!("password {node}")), new);
        secrets.push((format!("{node}'s first password"), first));
        secrets.push((format!("{node}'s password"), new));
    }
    let other = keepfs(cluster, "recovery-key shared");
    secrets.push(("shared's recovery key".to_owned(), other));
    let keys = fs::read_dir(cluster.replicas[0].data.join("backup/keys")).unwrap();
    for entry in keys.map(Result::unwrap).filter(|entry| entry.path().is_file()) {
        let key_file = fs::read(entry.path()).unwrap();
        let key_file: serde_json::Value = serde_json::from_slice(&key_file).unwrap();
        secrets.push(("own's master key".into(), key_file["master_key"].as_str().unwrap().into()));
    }
    assert_eq!(secrets.len(), 7);
    secrets
}

/// Returns `grep -P` patterns for a secret: its digits with and without dashes, and six raw bytes.
fn patterns(secret: &str) -> [String; 3] {
    let digits: String = secret.chars().filter(|c| *c != '-').collect();
    let bytes: Vec<&str> = (0..16).map(|at| &digits[2 * at..2 * at + 2]).collect();
    // A grep pattern cannot contain a newline.
    let part = bytes.windows(6).find(|part| !part.contains(&"0a")).unwrap();
    [secret.to_owned(), digits.clone(), part.iter().map(|byte| format!(r"\x{byte}")).collect()]
}

/// Returns the files below `directory`, including mounts, that match `pattern`. Ignores
/// `backup/keys`, where the secrets belong.
fn files_with(pattern: &str, directory: &Path) -> Vec<String> {
    let directory = quoted(directory);
    let script = format!("LC_ALL=C grep -rlaP -D skip '{pattern}' {directory} 2>/dev/null");
    let found = support::shell::try_sh(&script, SOON).out;
    let is_key_file = |path: &&str| Path::new(path).parent().unwrap().ends_with("backup/keys");
    found.lines().filter(|path| !is_key_file(path)).map(str::to_owned).collect()
}

/// B30, B7: no key or password appears outside the host's key store.
#[test]
fn no_secret_is_in_logs_attributes_arguments_or_data_that_others_can_read() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let dir = cluster.dir.path();
    fs::create_dir(dir.join("files")).unwrap();
    fs::write(dir.join("files/one"), "one").unwrap();
    cluster.sh("mkdir $a/backup/node/own $a/backup/node/shared");
    let files = quoted(&dir.join("files"));
    cluster.sh(&format!("echo full path={files} key=host > $a/backup/node/own/strategy"));
    eventually("the status warns that there is no recovery key", SOON, || {
        cluster.try_sh(STATUS, SOON).out.contains("NO RECOVERY KEY")
    });
    let secrets = create_secrets(&cluster);
    eventually("the status reports the recovery key", SOON, || {
        cluster.try_sh(STATUS, SOON).out.contains("there is a recovery key")
    });

    // A restore on b fails with a hint until b gets the recovery key on standard input.
    let restore = format!("{KEEPFS} backup restore own --at $b {}", quoted(&dir.join("restored")));
    let refused = cluster.try_sh(&restore, SOON);
    assert!(
        refused.code != Some(0) && refused.err.contains("backup key unlock own"),
        "{refused:?}"
    );
    let recovery_key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&recovery_key, &secrets[0].1).unwrap();
    let unlock =
        format!("{KEEPFS} backup key unlock own --at $b < {}", quoted(recovery_key.path()));
    let restored = cluster.try_sh(&format!("{unlock} && {restore}"), SOON);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    let one = dir.join("restored").join(dir.strip_prefix("/").unwrap()).join("files/one");
    assert_eq!(fs::read_to_string(one).unwrap(), "one");

    // Also search attributes, command lines and control files. Processes may exit during the scan.
    let exposed = "getfattr -R -d -m - $a/backup $a/.keepfs 2>/dev/null
         (cat /proc/[0-9]*/cmdline || true) | tr '\\0' ' '; cat $a/.keepfs/*";
    let exposed = cluster.try_sh(exposed, SOON).out;
    assert!(exposed.contains("keepfs_backup"), "the scan produced no output");
    for (name, secret) in &secrets {
        for pattern in patterns(secret) {
            assert!(
                !exposed.contains(&pattern),
                "{name} is in an attribute, command line or control file"
            );
            assert_eq!(files_with(&pattern, dir), Vec::<String>::new(), "{name} is in a file");
        }
    }
    assert!(!files_with("one", dir).is_empty(), "the search does not find known text");
    assert!(!cluster.replicas[2].data.join("backup/keys").exists(), "c has a key store");
    let data = quoted(&dir.join("data"));
    let open = format!("find {data}/*/backup -ignore_readdir_race -perm /077 ! -type l");
    assert_eq!(cluster.sh(&open), "");
}
