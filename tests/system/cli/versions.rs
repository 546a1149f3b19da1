//! Tests which releases a command and a daemon accept at the other end of the admin socket.

use crate::support::cluster::Cluster;
use crate::support::{KEEPFS, can_mount, shell};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// The replies of 0.1.8 and of 0.1.9 to `backup.host` with a number as its arguments.
const FROM_0_1_8: &str =
    r#"this daemon does not support the request "backup.host"; it may be another version"#;
const FROM_0_1_9: &str = "invalid arguments: invalid type: integer `0`, expected struct NodeFilter";
const BUSY: &str = "too many commands at once; try again";

/// Listens as a daemon that speaks only `version`. Returns the verbs of the requests of that
/// version, which it answers with an error that says so.
fn listen(socket: &Path, version: u32, to_probe: &'static str) -> mpsc::Receiver<String> {
    let listener = UnixListener::bind(socket).unwrap();
    let (sender, verbs) = mpsc::channel();

    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let Some(Ok(line)) = BufReader::new(&stream).lines().next() else { continue };
            let request: Value = serde_json::from_str(&line).unwrap();
            let verb = request["verb"].as_str().unwrap();

            let error = if request["version"] == version {
                sender.send(verb.to_owned()).unwrap();
                if verb == "backup.host" { to_probe } else { "the request has arrived" }
            } else {
                "this daemon speaks another version"
            };
            writeln!(stream, "{}", json!({ "version": version, "error": error })).unwrap();
        }
    });
    verbs
}

#[test]
fn a_command_refuses_a_daemon_before_0_1_9_but_asks_for_its_status() {
    for (version, to_probe, command, verbs, message) in [
        (2, "", "member remove b", "member.remove", "has arrived"),
        (1, FROM_0_1_9, "member remove b", "backup.host member.remove", "has arrived"),
        (1, FROM_0_1_8, "member remove b", "backup.host", "upgrade all hosts to 0.1.9 first"),
        (1, BUSY, "member remove b", "backup.host", BUSY),
        (1, FROM_0_1_8, "status", "status", "has arrived"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("control");
        let received = listen(&socket, version, to_probe);

        let script = format!("{KEEPFS} {command} --at {}", socket.display());
        let ran = shell::try_sh(&script, Duration::from_secs(20));

        assert!(ran.code == Some(1) && ran.err.contains(message), "{command}: {ran:?}");
        assert_eq!(Vec::from_iter(received.try_iter()).join(" "), verbs, "{command}");
    }
}

#[test]
fn a_daemon_refuses_the_requests_that_only_clients_before_0_1_9_send() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let too_old = "this command is of a keepfs older than 0.1.9";

    for (verb, arguments, expected) in [
        ("member.remove", json!({ "member": "gone" }), too_old),
        ("member.remove", json!({ "member": "gone", "progress": true }), "is not a member"),
        ("member.replace", json!({ "member": "gone" }), too_old),
        ("backup.list", json!({ "host": null, "zone": "UTC" }), too_old),
        ("backup.list", json!({ "host": null, "zone": "UTC", "times": {} }), r#""ok":"#),
        ("backup.quorum", Value::Null, r#""ok":"#),
        ("status", Value::Null, r#""ok":"#),
    ] {
        let request = json!({ "version": 1, "verb": verb, "arguments": arguments });
        let mut socket = UnixStream::connect(cluster.replicas[0].data.join("control")).unwrap();
        writeln!(socket, "{request}").unwrap();

        let reply = BufReader::new(socket).lines().next().unwrap().unwrap();
        assert!(reply.contains(expected), "{request}: {reply}");
    }
}
