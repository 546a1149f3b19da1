//! The HTTP port's settings, the health checks, and the overview of the cluster.

use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::console::{Api, Role, WAIT_TIMEOUT, curl, start_cluster, start_cluster_with};
use crate::support::guest::{self, ObserverProcess};
use crate::support::shell::try_sh;
use crate::support::zookeeper::LISTENER_SETTINGS;
use crate::support::{KEEPFS, can_mount, eventually, free_address, free_port};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

fn await_overview(api: &Api, description: &str, holds: impl Fn(&Value) -> bool) {
    eventually(description, WAIT_TIMEOUT, || holds(&api.get("overview", &[]).ok()));
}

fn await_check(cluster: &Cluster, place: &str, code: i32, text: &str) {
    eventually(&format!("{place}: {text}"), WAIT_TIMEOUT, || {
        let ran = cluster.try_sh(&format!("{KEEPFS} status --check {place}"), WAIT_TIMEOUT);
        ran.code == Some(code) && ran.out.contains(text)
    });
}

/// Silence alone would count only after two election timeouts, which are 20 s here.
#[test]
fn a_replica_is_unreachable_once_its_connection_closes() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster_with(3, LONG_TIMEOUTS);
    cluster.transfer_leadership(0);
    let api = cluster.console(1, Role::Viewer);
    await_overview(&api, "c is up", |it| it["members"][2]["reachable"] == true);

    cluster.replicas[2].kill();
    for replica in &cluster.replicas[..2] {
        let mut member = Value::Null;
        eventually("c is unreachable", WAIT_TIMEOUT, || {
            member = replica.status().unwrap_or_default()["members"][2].clone();
            member["reachable"] == false
        });
        assert!(member["heard_secs_ago"].as_f64() < Some(20.0), "{member}");
    }

    assert_eq!(api.get("overview", &[]).ok()["members"][2]["reachable"], false);
    cluster.sh(r#"grep -x 'keepfs_member_up{member="c"} 0' $b/.keepfs/metrics"#);
}

#[test]
fn every_host_reports_a_dead_replica_and_a_lost_quorum() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(3);
    let observer = ObserverProcess::start(&cluster, "o", &["--http", &free_port().to_string()]);
    let mut apis = Vec::from([0, 1].map(|index| cluster.console(index, Role::Viewer)));
    apis.push(Api::login(&observer.mount, Role::Viewer));
    for api in &apis {
        await_overview(api, "the cluster is healthy", |it| it["health"] == "healthy");
    }

    await_check(&cluster, "$a", 0, "OK: 3 of 3 replicas up, and 1 may fail");

    cluster.transfer_leadership(0);
    await_overview(&apis[0], "a leads", |it| it["leader"] == "a");
    await_overview(&apis[0], "c has answered a", |it| it["members"][2]["lag_entries"] == 0);
    let term = apis[0].get("overview", &[]).ok()["term"].clone();
    cluster.replicas[2].kill();
    cluster.sh("for i in $(seq 20); do echo $i > $a/file; done");
    for api in &apis {
        await_overview(api, "the host shows the lag that the leader measures", |it| {
            let dead = &it["members"][2];
            it["health"] == "degraded"
                && it["alarms"].to_string().contains("replica c is unreachable")
                && dead["reachable"] == false
                && (dead["lag_entries"].as_u64() >= Some(20) || it["term"] != term)
        });
    }
    await_overview(&apis[0], "a sample has the writes", |it| {
        it["samples"].as_array().unwrap().iter().any(|it| it["change_seconds"].as_f64() > Some(0.0))
    });

    let remote = format!("--cluster {} --state $a.state", guest::token(&cluster, 0));
    for place in ["$a", "$b", &remote] {
        await_check(&cluster, place, 1, "stops writes\n  * replica c is unreachable");
    }
    await_check(&cluster, "$c", 2, "CRITICAL: ");
    cluster.sh(r#"grep '^keepfs_problems{severity="warning"} [1-9]' $a/.keepfs/metrics"#);

    let killed = Instant::now();
    cluster.replicas[1].kill();
    apis.remove(1);
    let get = |api: &Api, path: &str| curl(&format!("{}{path}", api.url), &[]);
    for api in &apis {
        await_overview(api, "the quorum is lost", |it| it["health"] == "unavailable");
        eventually("the checks report the lost quorum", WAIT_TIMEOUT, || {
            let ready = get(api, "/readyz");
            (ready.status == 503 && ready.text().starts_with("no quorum: "))
                && get(api, "/metrics").text().contains("\nkeepfs_has_quorum 0\n")
                && api.get("status", &[]).header("keepfs-quorum") == Some("no")
        });
        await_overview(api, "the time without a leader counts from its loss", |it| {
            it["leader"].is_null()
                && it["leader_seconds"].as_u64() <= Some(killed.elapsed().as_secs())
        });
        get(api, "/healthz").expect(200, "ok");
    }
    await_check(&cluster, "$a", 2, "CRITICAL: ");
    let admin = cluster.console(0, Role::Admin);
    admin.post("locks/break", json!({})).expect(503, "nothing was changed; no quorum");

    cluster.run(&[1]);
    for api in &apis {
        eventually("the host is ready", WAIT_TIMEOUT, || get(api, "/readyz").status == 200);
    }
    await_overview(&apis[0], "the new leader does not guess the lag of c", |it| {
        it["leader"] == it["members_seen_by"] && it["members"][2]["lag_entries"].is_null()
    });
}

#[test]
fn a_failed_backup_is_an_alarm_whose_command_viewers_do_not_see() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    cluster.sh(r#"mkdir $a/backup/node/db
        echo 'full command="false secret" period=1h alarm=1s' > $a/backup/node/db/strategy"#);
    await_overview(&cluster.console(0, Role::Admin), "the alarm and its cause show", |it| {
        // "No backup yet" comes first, and stays listed for a moment beside what replaces it. So
        // only the two problems that last show that the list has settled.
        let alarms = it["alarms"].to_string();
        it["backups"]["failed"] == 1
            && alarms.matches("backup of db: ").count() == 2
            && alarms.contains("`false secret` failed")
            && alarms.contains("never a good backup")
    });
    let overview = cluster.console(0, Role::Viewer).get("overview", &[]);
    overview.expect(200, "open backup alarms: 2");
    assert!(overview.json()["health"] != "healthy" && !overview.text().contains("secret"));
}

#[test]
fn the_checks_answer_before_the_cluster_has_ever_had_a_quorum() {
    if !can_mount() {
        return;
    }
    let addresses = (0..3).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, LISTENER_SETTINGS);
    cluster.replicas[0].http = Some(free_address());
    cluster.run(&[0]);
    let url = |path: &str| format!("{}{path}", cluster.http(0));
    eventually("the metrics are served", WAIT_TIMEOUT, || {
        curl(&url("/metrics"), &[]).status == 200
    });
    curl(&url("/readyz"), &[]).expect(503, "no quorum: ");
    // The last is HAProxy's default check.
    for options in [&[][..], &["--head"], &["--http1.0", "-X", "OPTIONS", "-H", "Host:"]] {
        assert_eq!(curl(&url("/healthz"), options).status, 200, "{options:?}");
    }
    curl(&url("/healthz"), &["-X", "POST"]).expect(405, "only GET");
}

#[test]
fn a_bad_http_setting_is_named_and_leaves_no_cluster_behind() {
    let dir = tempfile::tempdir().unwrap();
    let (path, listen) = (dir.path().display(), free_address());
    let occupant = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = occupant.local_addr().unwrap().port();
    let cases = [
        ("http = 70000".to_owned(), "http takes a port"),
        ("http = 0".to_owned(), "http takes a port"),
        ("http = \"localhost\"".to_owned(), "http takes a port"),
        ("http = \"http://localhost:80/\"".to_owned(), "no URL"),
        (format!("http = \"{listen}\""), "needs a port of its own"),
        ("http_certificate = \"/etc/passwd\"".to_owned(), "no effect without http"),
        (format!("http = {taken}\nhttp_certificate = \"/etc/passwd\""), "no PEM certificate"),
        (format!("http = {taken}"), "http: cannot listen on 127.0.0.1:"),
    ];
    for (settings, message) in cases {
        std::fs::write(dir.path().join("settings"), &settings).unwrap();
        let up = format!("cd {path}; {KEEPFS} up m --data d --listen {listen} --config settings");
        let result = try_sh(&up, WAIT_TIMEOUT);
        assert!(result.code > Some(0) && result.err.contains(message), "{settings}: {result:?}");
        assert!(!dir.path().join("d/identity").exists());
    }
}

#[test]
fn an_observer_whose_port_is_in_use_does_not_spend_its_token() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, token) = (taken.local_addr().unwrap(), guest::token(&cluster, 0));
    let mount = format!("{KEEPFS} mount {token} $a.o --name o --state $a.state --http {address}");
    let ran = cluster.try_sh(&mount, WAIT_TIMEOUT);
    assert!(ran.code > Some(0) && ran.err.contains("in use"), "{ran:?}");
    let tokens = cluster.sh(&format!("{KEEPFS} token --at $a list"));
    assert!(tokens.contains("1 of 1"), "one use must be left: {tokens}");
}

#[test]
fn a_host_that_cannot_read_the_backups_raises_no_alarm_about_them() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let token = cluster.sh(&format!("mkdir $a/app && {KEEPFS} token --at $a --read /app"));
    let options = ["--http", &free_port().to_string()];
    let observer = ObserverProcess::enroll(&cluster, "o", token.trim(), &options);

    let api = Api::login(&observer.mount, Role::Viewer);
    await_overview(&api, "there is no alarm", |it| it["alarms"] == json!([]));
}
