//! With `log_format = "json"`, standard error holds only JSON objects.

use super::{SOON, until};
use crate::support::cluster::{Cluster, Settings};
use crate::support::{KEEPFS, can_mount, eventually, shell};
use serde::Deserialize;
use std::fs;

#[derive(Debug, Deserialize)]
struct Line {
    time: String,
    level: String,
    target: String,
    message: String,
}

fn parse(log: &str) -> Vec<Line> {
    let parse_line = |text: &str| {
        let line: Line = serde_json::from_str(text).expect(text);
        assert!(line.time.parse::<jiff::Timestamp>().is_ok() && !line.target.is_empty(), "{text}");
        line
    };
    log.lines().map(parse_line).collect()
}

#[test]
fn a_replica_logs_json_even_for_the_output_of_a_check_command() {
    const SETTINGS: Settings = &[
        ("KEEPFS_LOG_FORMAT", "json"),
        ("KEEPFS_OP_TIMEOUT", "20s"),
        ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ];
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_with(1, SETTINGS);
    let check = cluster.dir.path().join("check");
    fs::write(&check, r#"printf 'a "quoted" \033 remark\n' >&2"#).unwrap();
    until(&cluster, "mkdir -p $a/backup/node/db && echo dump > $a/backup/node/db/backup");
    let strategy = format!("stream drill=1d check='sh {}'\n", check.display());
    fs::write(cluster.path(0, "backup/node/db/strategy"), strategy).unwrap();
    until(&cluster, "echo yes > $a/backup/node/db/drill");
    let log = cluster.replicas[0].log();
    let read = || fs::read_to_string(&log).unwrap();
    eventually("the check has run", SOON, || read().contains("remark"));
    cluster.replicas[0].stop();

    let lines = parse(&read());
    assert!(lines.iter().any(|line| line.level == "info" && line.message == "replica a is up"));
    assert!(lines.iter().any(|it| it.message.ends_with(r#"a "quoted" \033 remark"#)), "{lines:?}");
}

#[test]
fn fatal_errors_are_json_even_if_the_log_is_off() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("json.toml"), "log_format = 'json'\nlog = 'off'\n").unwrap();
    let run = |variables: &str, arguments: &str| {
        let command = format!("{variables} {KEEPFS} {arguments} --config json.toml");
        shell::try_sh(&format!("cd '{}'; {command}", dir.path().display()), SOON)
    };
    for (arguments, code, cause) in [
        ("serve", 2, "data is not set"),
        ("up keep --data json.toml/data", 1, "json.toml"),
        ("mount keep --state state --token-file absent", 1, "token file absent"),
    ] {
        let ran = run("", arguments);
        let names_cause = |line: &Line| line.level == "error" && line.message.contains(cause);
        assert!(ran.code == Some(code) && parse(&ran.err).iter().any(names_cause), "{ran:?}");
    }
    let ran = run("KEEPFS_LOG_FORMAT=xml", "serve --check");
    assert!(ran.code == Some(2) && ran.err.contains("`text` or `json`"), "{ran:?}");
    assert!(ran.err.starts_with("keepfs: "), "{ran:?}");
}
