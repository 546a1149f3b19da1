//! Tests of the Backups page and its API.

use super::browser::Browser;
use crate::support::cluster::{Cluster, quoted};
use crate::support::console::{Api, Response, Role, WAIT_TIMEOUT, start_cluster};
use crate::support::guest::ObserverProcess;
use crate::support::{KEEPFS, can_mount, eventually, free_address};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Creates `files`, with entries that an archive could easily get wrong.
const CREATE_FILES: &str = r"mkdir -p files/{sub,empty}; cd files; echo one > one; : > nothing
    ln one hard; ln -s one link; ln -s .//$(printf %0200d 0) far; mkfifo pipe
    echo long > sub/$(printf %0200d 0); printf odd > $'odd \xff\n<b>'; chmod 2750 sub
    setfattr -n user.color -v blue one; touch -d 1961-02-03T04:05:06.789 one; chown 12:34 one
    head -c 3000001 /dev/urandom > sub/large; cd ..";

/// Runs a script in the cluster's directory. `$n` is `/backup/node` on mount a, and `$k` is keepfs.
fn sh(cluster: &Cluster, script: &str) -> String {
    let directory = quoted(cluster.dir.path());
    let script = format!("set -e; cd {directory}; n=$a/backup/node k={KEEPFS}\n{script}");
    let ran = cluster.try_sh(&script, 3 * WAIT_TIMEOUT);
    assert_eq!(ran.code, Some(0), "{script}\n{ran:#?}");
    ran.out.trim_end().to_owned()
}

/// Polls a route about one node until its reply is `wanted`, and returns that reply.
#[track_caller]
fn report(api: &Api, route: &str, node: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    loop {
        let reply = api.get(route, &[("node", node)]);
        if reply.status == 200 && wanted(&reply.json()) {
            return reply.json();
        }
        assert!(Instant::now() < deadline, "{route} of {node}: {}", reply.text());
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[track_caller]
fn node_when(api: &Api, node: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    report(api, "backups", node, |it| wanted(&it["nodes"][0]))["nodes"][0].clone()
}

/// Waits until a node has `N` snapshots, and returns their names, newest first.
#[track_caller]
fn snapshots<const N: usize>(api: &Api, node: &str) -> [String; N] {
    let page = report(api, "backups/snapshots", node, |page| page["total"] == N);
    column(&page["snapshots"], "name").try_into().unwrap()
}

fn column(rows: &Value, field: &str) -> Vec<String> {
    let rows = rows.as_array().into_iter().flatten();
    rows.map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

fn download(api: &Api, node: &str, snapshot: &str, path: Option<&str>) -> Response {
    let mut parameters = vec![("node", node), ("snapshot", snapshot)];
    parameters.extend(path.map(|path| ("path", path)));
    api.get("backups/download", &parameters)
}

fn run(api: &Api, node: &str, strategy: &str) -> Response {
    api.post("backups/run", json!({"node": node, "strategy": strategy}))
}

fn start_observer(cluster: &Cluster) -> (ObserverProcess, Api) {
    let observer = ObserverProcess::start(cluster, "watcher", &["--http", &free_address()]);
    let api = Api::login(&observer.mount, Role::Admin);
    (observer, api)
}

#[test]
fn snapshots_are_browsed_compared_and_downloaded_on_replicas_and_observers() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    sh(&cluster, CREATE_FILES);
    sh(
        &cluster,
        "mkdir $n/web; echo full path=$PWD/files > $n/web/strategy; touch files/sub/{gone,edited}
         echo full > $n/web/run; rm files/sub/gone; echo new | tee files/sub/{edited,new}
         mkdir files/many; touch files/many/{1000..2000}; echo full > $n/web/run
         cat files/sub/large > $n/web/backup",
    );
    let (_observer, remote) = start_observer(&cluster);
    let at = |name: &str| format!("{}/files/{name}", cluster.dir.path().display());
    let large = std::fs::read(at("sub/large")).unwrap();
    for api in [cluster.console(0, Role::Admin), remote] {
        let [stream, new, old] = snapshots(&api, "web");
        let list = |path: &str, from| {
            let query = [("node", "web"), ("snapshot", &new), ("path", path), ("from", from)];
            api.get("backups/files", &query)
        };
        assert_eq!(list(&at("many"), "").ok()["next"], "1500");
        assert_eq!(column(&list(&at("many"), "2000").ok()["entries"], "name"), ["2000"]);
        list(&at("absent"), "").expect(404, "there is no");
        list(&at("link/x"), "").expect(400, "not a directory");
        list("relative", "").expect(400, "must start with /");

        let compare = |path: &str| {
            let query = [("node", "web"), ("old", &old), ("new", &new), ("path", path)];
            api.get("backups/compare", &query).ok()
        };
        let (few, all) = (compare(&at("sub")), compare("/"));
        assert_eq!(column(&few["changes"], "path"), ["sub/edited", "sub/gone", "sub/new"].map(at));
        assert_eq!(column(&few["changes"], "change"), ["modified", "removed", "added"]);
        assert!(few["truncated"] == false && all["truncated"] == true);

        let save = |name: &str| download(&api, "web", &new, Some(&at(name)));
        assert_eq!(save(&column(&list(&at(""), "odd").ok()["entries"], "name")[0]).text(), "odd");
        assert!(save("sub/large").body == large);
        assert!(download(&api, "web", &stream, None).body == large);
        save("pipe").expect(400, "neither a regular file nor a directory");
        download(&api, "web", &new, None).expect(400, "no stream");
        download(&api, "web", &stream, Some("/")).expect(400, "without files");
        download(&api, "web", "absent", None).expect(404, "node web has no snapshot");
        download(&api, "../web", &new, None).expect(400, "node must be a name");
        assert_archive_has_the_files(&cluster, &save(""));
    }
}

fn assert_archive_has_the_files(cluster: &Cluster, archive: &Response) {
    assert!(archive.status == 200 && archive.is_complete);
    std::fs::write(cluster.dir.path().join("files.tar"), &archive.body).unwrap();
    sh(
        cluster,
        r"rm -rf out; mkdir out; tar -C out --xattrs -xpf files.tar
          list() { cd $1; find . -printf '%p %y %m %U %G %n %l %T@\n' | sort; getfattr -d one; }
          diff -a <(list files) <(list out/files); diff -r --no-dereference -x pipe {,out/}files",
    );
}

#[test]
fn only_a_stream_that_has_shrunk_is_unaccepted_on_replicas_and_observers() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    sh(&cluster, "mkdir $n/db; for lines in 99999 99000 9; do seq $lines > $n/db/backup; done");
    let (_observer, remote) = start_observer(&cluster);
    let apis = [cluster.console(0, Role::Admin), remote];

    let expect_unaccepted = |sizes: &[u64]| {
        let is_expected = |rows: &Value| {
            let rows = rows.as_array().into_iter().flatten();
            let unaccepted = rows.clone().filter(|row| row["unaccepted"] == true);
            rows.count() >= 3 && unaccepted.map(|row| &row["bytes"]).eq(sizes)
        };

        for api in &apis {
            report(api, "backups/snapshots", "db", |page| is_expected(&page["snapshots"]));
            node_when(api, "db", |node| is_expected(&node["runs"]));
        }
    };

    expect_unaccepted(&[18]);
    sh(&cluster, "$k backup accept db --at $a");
    expect_unaccepted(&[]);
}

#[test]
fn a_download_of_lost_data_fails() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    // The end of the data is only in packs of the second run, of which the largest is damaged.
    let script = "mkdir files $n/web; head -c 13M /dev/urandom > files/large
         echo full path=$PWD/files > $n/web/strategy; echo full > $n/web/run
         packs() { find $data/backup/repository -path '*/data/??/*' -size +100k; }
         packs > before; head -c 1M /dev/urandom >> files/large; echo full > $n/web/run
         pack=$(ls -S $(packs | grep -vFf before) | head -1); cat files/large > $n/web/backup
         dd if=/dev/zero of=$pack bs=1k seek=50 count=1 conv=notrunc";
    sh(&cluster, &format!("data={}; {script}", quoted(&cluster.replicas[0].data)));
    let (_observer, remote) = start_observer(&cluster);
    let file = format!("{}/files/large", cluster.dir.path().display());
    let original = std::fs::read(&file).unwrap();
    for api in [cluster.console(0, Role::Admin), remote] {
        let [stream, files, _] = snapshots(&api, "web");
        for (snapshot, path) in [(&files, Some(&*file)), (&files, Some("/")), (&stream, None)] {
            let reply = download(&api, "web", snapshot, path);
            let announced: usize = reply.header("content-length").unwrap().parse().unwrap();
            assert!(!reply.is_complete && reply.body.len() < announced, "{path:?}");
            assert!(path == Some("/") || original.starts_with(&reply.body));
        }
    }
    cluster.replicas[0].wait_for_log("cannot download from web@");
    let is_damaged = |node: &Value| column(&node["problems"], "kind").contains(&"damaged".into());
    let node = node_when(&cluster.console(0, Role::Admin), "web", is_damaged);
    assert!(!column(&node["problems"], "kind").contains(&"copies".into()), "{node}");
}

#[test]
fn viewers_and_observers_read_no_more_than_through_a_mount() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    sh(
        &cluster,
        r#"mkdir files $n/{db,own}; echo full path=$PWD/{files,absent} key=host > $n/own/strategy
           echo full > $n/own/run || true
           echo 'full command="echo hunter2" after="false hunter2"' > $n/db/strategy
           echo full > $n/db/run || true; echo dump > $n/db/backup; chmod 600 $n/db/backup"#,
    );
    let (admin, viewer) = (cluster.console(0, Role::Admin), cluster.console(0, Role::Viewer));
    let ([dump, _], [own]) = (snapshots(&viewer, "db"), snapshots(&viewer, "own"));
    for route in ["backups", "backups/snapshots"] {
        report(&admin, route, "db", |it| it.to_string().contains("hunter2"));
        assert!(!report(&viewer, route, "db", |_| true).to_string().contains("hunter2"));
    }
    let flawed = download(&admin, "own", &own, Some("/"));
    assert!(flawed.header("content-disposition").unwrap().contains("suspect-own-"));
    node_when(&viewer, "own", |node| column(&node["problems"], "kind") == ["run", "recovery_key"]);

    let (_observer, remote) = start_observer(&cluster);
    for (api, status, text) in [(&admin, 200, ""), (&viewer, 403, ""), (&remote, 403, "key = host")]
    {
        api.get("backups/files", &[("node", "own"), ("snapshot", &own)]).expect(status, text);
        let sides = [("node", "own"), ("old", &own), ("new", &own)];
        api.get("backups/compare", &sides).expect(status, text);
        download(api, "own", &own, Some("/")).expect(status, text);
    }
    assert_eq!(run(&viewer, "db", "full").status, 403);
    assert_eq!(download(&viewer, "db", &dump, None).status, 403);
    assert_eq!(download(&remote, "db", &dump, None).text(), "dump\n");

    sh(&cluster, "setfattr -n user.keepfs.root_squash -v 1 $a");
    let remote_status = || download(&remote, "db", &dump, None).status;
    assert_eq!((remote_status(), run(&remote, "db", "full").status), (403, 403));
    sh(&cluster, "chmod 644 $n/db/backup; echo user:1001 > $n/db/readers");
    assert_eq!(download(&viewer, "db", &dump, None).status, 403);
    sh(&cluster, "echo '*' > $n/db/readers; chmod 600 $n/db/backup");
    assert_eq!(download(&viewer, "db", &dump, None).status, 403);
    sh(&cluster, "chmod 644 $n/db/backup");
    assert_eq!(download(&viewer, "db", &dump, None).text(), "dump\n");
    assert_eq!(remote_status(), 403, "a squashed observer reads no other host's stream");

    let listing = || viewer.get("tree/list", &[("path", "/backup/node/db")]).status;
    assert_eq!(listing(), 200);
    sh(&cluster, "chmod 750 $n/db");
    assert_eq!(listing(), 403);
    assert_eq!(download(&viewer, "db", &dump, None).status, 403);
    assert_eq!(viewer.get("backups/snapshots", &[("node", "db")]).status, 404);
    report(&viewer, "backups", "db", |it| it["nodes"] == json!([]) && it["omitted"] == 1);
}

#[test]
fn a_node_is_ok_only_while_its_backups_and_copies_are() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(3);
    let (_observer, remote) = start_observer(&cluster);
    let api = cluster.console(0, Role::Admin);
    sh(
        &cluster,
        r#"mkdir files $n/web $c/backup/node/far; echo false > hook
           echo "full path=$PWD/files before='sh $PWD/hook'" | tee $n/{web,far}/strategy"#,
    );
    node_when(&api, "web", |node| node["health"] == "waiting");
    run(&api, "web", "weekly").expect(400, "no strategy weekly");
    run(&api, "absent", "full").expect(404, "there is no absent");
    sh(&cluster, "echo full > $n/web/run || true");
    let failed = node_when(&api, "web", |node| column(&node["runs"], "outcome") == ["failed"]);
    let cause = failed["problems"][0]["detail"].as_str().unwrap();

    sh(&cluster, r#"touch gate; echo "while test -e $PWD/gate; do sleep 0.2; done" > hook"#);
    run(&remote, "web", "full").ok();
    run(&api, "web", "full").expect(409, "already in progress");
    let retrying = node_when(&api, "web", |node| node["running"]["started"].is_string());
    assert_eq!(retrying["health"], "failed");
    assert_eq!(retrying["problems"][0]["detail"], format!("{cause}; another attempt has started"));
    assert_eq!(column(&retrying["runs"], "outcome"), ["failed"]);
    assert!(!retrying["copies"].to_string().contains("behind"), "{retrying}");
    sh(&cluster, "rm gate");
    let good = node_when(&remote, "web", |node| node["health"] == "ok");
    assert_eq!(column(&good["copies"], "state"), ["ok"; 3]);

    cluster.replicas[2].stop();
    let short = node_when(&api, "web", |it| column(&it["copies"], "state") == ["ok", "ok", "away"]);
    assert_eq!(short["health"], "warning");
    node_when(&api, "far", |node| node["problems"][0]["kind"] == "host");
    run(&api, "far", "full").expect(503, "unavailable");

    cluster.replicas[1].kill();
    for api in [&api, &remote] {
        let is_stale = |it: &Value| it["stale"] == "replica a has no quorum";
        let copies = &report(api, "backups", "web", is_stale)["nodes"][0]["copies"];
        assert_eq!(column(copies, "state"), ["unknown", "unknown", "away"]);
        let [snapshot] = snapshots(api, "web");
        download(api, "web", &snapshot, Some("/")).expect(200, "files");
    }
    cluster.replicas[0].kill();
    report(&remote, "backups", "web", |it| it["stale"].to_string().contains("cannot reach"));
}

#[test]
fn an_interrupted_run_has_failed() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(1);
    sh(
        &cluster,
        r#"mkdir $n/{old,new}; echo "echo x; while test -e $PWD/gate; do sleep 0.2; done" > dump
           echo "full command='sh $PWD/dump'" | tee $n/{old,new}/strategy
           echo full > $n/old/run; touch gate"#,
    );
    let api = cluster.console(0, Role::Admin);
    for node in ["old", "new"] {
        eventually("the run is requested", WAIT_TIMEOUT, || run(&api, node, "full").status == 200);
        node_when(&api, node, |it| it["running"]["started"].is_string());
    }
    cluster.replicas[0].kill();
    cluster.run(&[0]);
    cluster.wait_ready();
    let api = cluster.console(0, Role::Admin);
    for node in ["old", "new"] {
        let has_cause = |it: &Value| it["problems"].to_string().contains("stopped while it ran");
        let failed = node_when(&api, node, has_cause);
        assert!(failed["health"] == "failed" && failed["runs"][0]["outcome"] == "failed");
    }
    sh(&cluster, "rm gate; echo full > $n/old/run");
    node_when(&api, "old", |node| node["health"] == "ok");
}

#[test]
fn the_previews_agree_with_the_scheduler() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(1);
    let (_observer, api) = start_observer(&cluster);
    sh(
        &cluster,
        r#"mkdir files $n/web; echo full path=$PWD/files > $n/web/strategy
           for run in 1 2 3; do echo full > $n/web/run; done; touch $n/web/paused
           echo "full path=$PWD/files period=6h keep='last 1'" > $n/web/strategy"#,
    );
    let [_, middle, oldest] = snapshots(&api, "web");
    sh(&cluster, &format!("echo {oldest} > $n/web/hold"));
    let page = report(&api, "backups/snapshots", "web", |page| page["to_remove"] == 1);
    assert_eq!(page["snapshots"][1]["retention"], json!({"decision": "remove", "after": null}));
    assert_eq!(page["snapshots"][2]["retention"]["reasons"], json!(["held"]));
    let paused = node_when(&api, "web", |node| node["health"] == "paused");
    assert_eq!(paused["tasks"][0]["next_runs"], json!([]));

    let pruned = sh(&cluster, "echo yes > $n/web/prune; rm $n/web/paused; grep ^goes $n/web/prune");
    assert_eq!(pruned, format!("goes = {middle}"));
    let is_marked = |page: &Value| page["snapshots"][1]["retention"]["after"].is_string();
    report(&api, "backups/snapshots", "web", is_marked);
    let task = &node_when(&api, "web", |it| it["health"] == "ok")["tasks"][0];
    let next = task["next_runs"][0].as_str().unwrap();
    sh(&cluster, &format!("$k backup check web --at $a | grep \"$(date -d {next} '+%F %R')\""));

    let viewer = cluster.console(0, Role::Viewer);
    let period = || node_when(&viewer, "web", Value::is_object)["tasks"][0]["period"].clone();
    assert_eq!(period(), "6h");
    sh(&cluster, "chmod 600 $n/web/strategy");
    assert_eq!(period(), Value::Null);

    cluster.replicas[0].kill();
    node_when(&api, "web", |node| node["health"] == "unknown");
}

#[test]
fn the_page_works_in_a_browser() {
    let Some(browser) = Browser::acquire() else { return };
    browser.run("backups.mjs", &mut start_cluster(1));
}

#[test]
fn a_restore_that_fails_gives_its_own_reason() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let api = cluster.console(0, Role::Admin);
    let directory = sh(&cluster, "mkdir $n/db; echo dump > $n/db/backup; touch taken; pwd");
    let restore = |node: &str, snapshot: &str, to: &str| {
        let to = format!("{directory}/{to}");
        let request = json!({"host": "a", "node": node, "snapshot": snapshot, "to": to});
        api.post("backups/restore", request)
    };

    restore("db", "latest", "taken").expect(400, "taken");
    restore("db", "2001-01-01", "new").expect(400, "2001-01-01");
    restore("absent", "latest", "new").expect(404, "no backup node absent");
    assert_eq!(restore("db", "latest", "new").ok()["finished"], true);
    assert_eq!(sh(&cluster, "cat new"), "dump");
}
