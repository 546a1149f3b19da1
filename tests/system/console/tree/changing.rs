//! Edit and undo.

use super::{column, read, start};
use crate::support::console::{Api, Response, Role};
use crate::support::watcher::Watcher;
use crate::support::zookeeper::{Client, Mode, Request, WAIT_TIMEOUT};
use crate::support::{KEEPFS, eventually, free_address};
use serde_json::{Value, json};
use std::{fs, thread};

/// Returns the body of an edit of the file's current revision.
fn draft(api: &Api, path: &str, text: &str) -> Value {
    json!({"path": path, "revision": read(api, "stat", path, &[])["revision"], "text": text})
}

fn edit(api: &Api, path: &str, text: &str) -> Response {
    api.post("tree/edit", draft(api, path, text))
}

#[test]
fn an_edit_reaches_every_cache_and_watcher() {
    let Some(mut cluster) = start(2) else { return };
    cluster.add_observer(None, vec!["--http".into(), free_address()]);
    let mut client = Client::connect(cluster.zookeeper(0));
    cluster.sh("echo old > $a/zk/f");
    let contents = || [0, 1, 2].map(|at| fs::read_to_string(cluster.path(at, "zk/f")).ok());
    let mut text = "old\n".to_owned();
    for host in [0, 2] {
        eventually("all mounts have cached the file", WAIT_TIMEOUT, || {
            contents().iter().all(|it| it.as_ref() == Some(&text))
        });
        let mut watchers = [0, 1, 2].map(|at| Watcher::new(&[&cluster.path(at, "zk")]));
        client.sync().call(Request::get("/f").watched()).unwrap();
        text = format!("\u{feff}by {host}\r\nno final newline");
        edit(&cluster.console(host, Role::Admin), "/zk/f", &text).ok();
        assert_eq!(fs::read_to_string(cluster.path(host, "zk/f")).unwrap(), text);
        for watcher in &mut watchers {
            watcher.expect_events(&["MODIFY f", "CLOSE_WRITE f"]);
        }
        assert_eq!(contents(), [0; 3].map(|_| Some(text.clone())));
        assert_eq!(client.next_event().unwrap().path, "/f");
        cluster.replicas[host].wait_for_log("edit /zk/f");
    }
    let observer = cluster.console(2, Role::Admin);
    assert!(
        column(&read(&observer, "history", "/zk/f", &[])["changes"], "diff")[0].contains("by 2")
    );
    assert_eq!(edit(&observer, "/backup/strategy/full", "command = id\n").status, 403);
    let largest = "\"\n".repeat(1 << 19);
    edit(&observer, "/zk/f", &largest).ok();
    assert_eq!(edit(&observer, "/zk/f", &(largest + "x")).status, 413);
}

#[test]
fn a_new_name_reaches_the_cache_and_the_watchers_of_the_same_host() {
    let Some(mut cluster) = start(1) else { return };
    cluster.add_observer(None, vec!["--http".into(), free_address()]);

    for host in [0, 1] {
        let api = cluster.console(host, Role::Admin);
        let present = || ["f", "g"].map(|name| cluster.path(host, name).exists());
        let mut watcher = Watcher::new(&[&cluster.path(host, "")]);
        assert_eq!(present(), [false, false]);

        api.post("tree/create", json!({"path": "/f", "text": "x"})).ok();
        assert_eq!(present(), [true, false]);
        api.post("tree/rename", json!({"path": "/f", "to": "/g"})).ok();
        assert_eq!(present(), [false, true]);
        api.post("tree/remove", json!({"path": "/g"})).ok();
        assert_eq!(present(), [false, false]);
        watcher.expect_events(&["MOVED_TO g", "DELETE g"]);
    }
}

#[test]
fn an_edit_never_overwrites_a_concurrent_change() {
    let Some(cluster) = start(1) else { return };
    let api = &cluster.console(0, Role::Admin);
    for change in ["echo theirs > f", "echo theirs > g; mv g f", "rm f; echo theirs > f"] {
        cluster.sh("rm -f $a/f; echo old > $a/f");
        let mine = draft(api, "/f", "mine");
        cluster.sh(&format!("cd $a; {change}"));
        assert_eq!(api.post("tree/edit", mine).status, 409, "{change}");
        assert_eq!(fs::read(cluster.path(0, "f")).unwrap(), b"theirs\n");
    }
    for _ in 0..10 {
        let drafts = ["0", "1"].map(|text| draft(api, "/f", text));
        let statuses = thread::scope(|scope| {
            let racers = drafts.map(|it| scope.spawn(move || api.post("tree/edit", it).status));
            racers.map(|racer| racer.join().unwrap())
        });
        let first_won = read(api, "content", "/f", &[])["text"] == "0";
        assert_eq!(statuses, if first_won { [200, 409] } else { [409, 200] });
    }
}

#[test]
fn a_removal_leaves_a_changed_file_alone() {
    let Some(cluster) = start(1) else { return };
    let api = &cluster.console(0, Role::Admin);
    let seen = || json!({"path": "/f", "revision": read(api, "stat", "/f", &[])["revision"]});
    for change in ["echo theirs > f", "echo theirs > g; mv g f", "rm f; ln -s theirs f"] {
        cluster.sh("rm -f $a/f; echo old > $a/f");
        let request = seen();
        cluster.sh(&format!("cd $a; {change}"));
        api.post("tree/remove", request).expect(409, "has changed");

        api.post("tree/remove", seen()).ok();
        cluster.sh("sync $a; test ! -e $a/f -a ! -L $a/f");
    }

    // Of a save and a removal that have seen the same file, one fails.
    for _ in 0..10 {
        cluster.sh("sync $a; echo old > $a/f");
        let requests = [("tree/edit", draft(api, "/f", "new")), ("tree/remove", seen())];
        let statuses = thread::scope(|scope| {
            let racers = requests.map(|(to, body)| scope.spawn(move || api.post(to, body).status));
            racers.map(|racer| racer.join().unwrap())
        });
        assert!(matches!(statuses, [200, 409] | [409, 200]), "{statuses:?}");
    }
}

#[test]
fn special_files_are_validated_or_refused() {
    let Some(cluster) = start(1) else { return };
    let api = &cluster.console(0, Role::Admin);
    cluster
        .sh("cd $a; mkdir backup/node/n lock/db; echo data | dd of=backup/node/n/backup conv=fsync
         touch backup/node/n/{strategy,run} fenced; ln backup/strategy/full linked");
    let _holder = cluster.background(&format!("{KEEPFS} lock $a/lock/db -- sleep 600"));
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::setxattr(cluster.path(0, "fenced"), "user.keepfs.fence", b"/lock/db", flags)
        .unwrap();
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/member", b"", Mode::Ephemeral);
    let [ticket, manifest] = ["/lock/db", "/backup/node/n/snapshots"].map(|directory| {
        let first = || api.get("tree/list", &[("path", directory)]).json()["entries"][0].clone();
        eventually(directory, WAIT_TIMEOUT, || !first().is_null());
        first()["path"].as_str().unwrap().to_owned()
    });
    for path in [
        &ticket,
        &manifest,
        "/backup/node/n/run",
        "/backup/node/n/backup",
        "/zk/member",
        "/zk/zookeeper/config",
        "/fenced",
    ] {
        assert_eq!(edit(api, path, "x").status, 403, "{path}");
    }
    for (path, text, fault) in [
        ("/backup/strategy/full", "kind = full\nperiod = never again\n", "line 2"),
        ("/linked", "kind = nonsense\n", "line 1"),
        ("/backup/node/n/strategy", "period = 1d\n", "neither a path nor a command"),
    ] {
        let before = read(api, "content", path, &[]);
        edit(api, path, text).expect(400, fault);
        assert_eq!(read(api, "content", path, &[]), before);
    }

    cluster.sh("cd $a/backup/strategy; echo nonsense >> full || grep -q full .errors");
    edit(api, "/backup/strategy/full", "kind = full\nkeep = daily 7\n").ok();
    eventually("the save clears the rejection", WAIT_TIMEOUT, || {
        read(api, "content", "/backup/strategy/.errors", &[])["text"] == ""
    });
}

#[test]
fn an_undo_does_only_what_its_preview_showed() {
    let Some(cluster) = start(1) else { return };
    let api = cluster.console(0, Role::Admin);
    let preview = |path| api.post("tree/undo/preview", json!({"path": path})).json();
    let undo =
        |path, plan: &Value| api.post("tree/undo", json!({"path": path, "seen": plan["seen"]}));
    cluster.sh("mkdir $a/d; echo one > $a/d/f; echo two > $a/d/f");
    let plan = preview("/d/f");
    assert_eq!(plan["diff"], "@@ -1 +1 @@\n-two\n+one\n");
    cluster.sh("grep -q two $a/d/f && echo three > $a/d/f");
    assert_eq!(undo("/d/f", &plan).status, 409);
    assert_eq!(undo("/d/f", &Value::Null).status, 400);

    cluster.sh("rm -r $a/d");
    let plan = preview("/d");
    assert_eq!(column(&plan["steps"], "path"), ["/d", "/d/f"]);
    cluster.sh("test ! -e $a/d && echo unrelated > $a/other");
    assert_eq!(undo("/d", &plan).json()["created"], 2);
    assert_eq!(fs::read(cluster.path(0, "d/f")).unwrap(), b"three\n");
    cluster.replicas[0].wait_for_log("undo /d");

    edit(&api, "/d/f", "four\n").ok();
    let changes = &read(&api, "history", "/d/f", &[])["changes"];
    assert_eq!(column(changes, "command")[..3], ["console", "console", "rm"]);
    let plan = preview("/d/f");
    assert!(changes[0]["login"].is_string(), "{changes}");
    assert_eq!(plan["reverted"]["login"], changes[0]["login"]);
    assert_eq!(plan["previous"]["login"], changes[0]["login"]);
}

/// H9
#[test]
fn a_restore_that_gives_a_file_new_readers_must_be_allowed() {
    let Some(cluster) = start(1) else { return };
    let api = cluster.console(0, Role::Admin);
    cluster.sh("umask 022; echo 1 > $a/f; chmod 600 $a/f; echo 2 > $a/f");
    let changes = read(&api, "history", "/f", &[]);
    let first = &changes["changes"][2]["zxid"];

    let plan = api.post("tree/undo/preview", json!({"path": "/f", "to": first})).json();
    assert_eq!(plan["new_readers"], json!([{"path": "/f", "change": "mode 0600 to 0644"}]));

    let mut request = json!({"path": "/f", "to": first, "seen": plan["seen"]});
    api.post("tree/undo", request.clone()).expect(409, "more users could read /f");
    assert_eq!(cluster.sh("sync $a; echo $(stat -c %a $a/f; cat $a/f)"), "600 2");

    request["allow_new_readers"] = true.into();
    api.post("tree/undo", request).ok();
    assert_eq!(cluster.sh("sync $a; echo $(stat -c %a $a/f; cat $a/f)"), "644 1");
}
