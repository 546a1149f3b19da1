//! Viewers see only what every user may read. Each test shows that an administrator sees the rest.

use super::{column, read, start};
use crate::support::console::Role;
use crate::support::zookeeper::{Acl, Client, Mode, Request};
use serde_json::json;

#[test]
fn private_files_directories_and_znodes_stay_hidden() {
    let Some(cluster) = start(1) else { return };
    let [viewer, admin] = [Role::Viewer, Role::Admin].map(|role| cluster.console(0, role));
    cluster.sh("cd $a; mkdir -m 700 closed; mkdir -m 711 unlisted; mkdir -m 744 unsearchable
         for mode in 600 640 604; do echo secret > $mode; chmod $mode $mode; done
         echo secret > closed/secret; echo secret > unsearchable/f; echo known > unlisted/secret
         echo open > open; ln open closed/secret-link; ln -s closed link");
    let mut client = Client::connect(cluster.zookeeper(0));
    let owner = Acl::new(Acl::ALL, "digest", "app:HASH");
    for (path, data, world) in [("/private", "secret", 0), ("/shared", "open", Acl::READ)] {
        let (path, data) = (path.into(), Some(data.into()));
        let acl = vec![owner.clone(), Acl::anyone(world)];
        let create = Request::Create { path, data, acl, mode: Mode::Ephemeral, with_stat: false };
        client.call(create).unwrap();
    }
    let files = [
        "/600",
        "/640",
        "/604",
        "/closed/secret",
        "/closed/secret-link",
        "/unsearchable/f",
        "/zk/private",
    ];
    for (route, paths) in [
        ("tree/content", &files[..]),
        ("tree/download", &files),
        ("tree/history", &files),
        ("tree/stat", &["/closed/secret"]),
        ("tree/list", &["/closed", "/unlisted", "/unsearchable"]),
    ] {
        for path in paths {
            let statuses = [&viewer, &admin].map(|api| api.get(route, &[("path", path)]).status);
            assert_eq!(statuses, [403, 200], "{route} {path}");
        }
    }
    assert_eq!(viewer.get("tree/stat", &[("path", "/closed/missing")]).status, 403);
    assert_eq!(viewer.get("tree/content", &[("path", "/link/secret")]).status, 404);
    assert_eq!(read(&viewer, "content", "/unlisted/secret", &[])["text"], "known\n");
    assert!(read(&viewer, "stat", "/zk/private", &[])["details"].is_null());
    let shared = read(&viewer, "stat", "/zk/shared", &[]);
    assert_eq!(column(&shared["details"]["znode"]["acl"], "id"), ["app", "anyone"]);
    assert_eq!(shared["ephemeral"], true);

    let search = |api| read(api, "search", "/", &[("text", "secret"), ("content", "true")]);
    assert_eq!([&viewer, &admin].map(|api| column(&search(api)["matches"], "path").len()), [0, 8]);
    let history = |api| read(api, "history", "/", &[("recursive", "true"), ("limit", "1000")]);
    assert_eq!(
        [&viewer, &admin].map(|it| history(it).to_string().contains("secret")),
        [false, true]
    );

    let revision = &read(&viewer, "content", "/open", &[])["revision"];
    let edit = json!({"path": "/open", "revision": revision, "text": ""});
    let undo = json!({"path": "/600", "seen": "1"});
    for (route, body) in
        [("edit", &edit), ("edit/preview", &edit), ("undo", &undo), ("undo/preview", &undo)]
    {
        assert_eq!(viewer.post(&format!("tree/{route}"), body.clone()).status, 403, "{route}");
    }
}

#[test]
fn a_past_version_must_be_public_then_and_now() {
    let Some(cluster) = start(1) else { return };
    let [viewer, admin] = [Role::Viewer, Role::Admin].map(|role| cluster.console(0, role));
    cluster.sh("cd $a; mkdir -m 700 closed gone; mkdir later; (umask 77; echo secret > opened)
         for f in deleted moved replaced group gone/f later/f; do echo secret > $f; done");
    let then = read(&admin, "history", "/", &[]);
    cluster.sh("cd $a; echo clean > opened; chmod 644 opened; chmod 600 deleted; chmod 604 group
         mv moved closed; chmod 700 later; rm -r deleted group gone later
         (umask 77; echo x > new); mv new replaced");
    for path in ["/opened", "/deleted", "/moved", "/replaced", "/group", "/gone/f", "/later/f"] {
        let past = [("path", path), ("zxid", then["zxid"].as_str().unwrap())];
        for (route, query) in [("tree/history", &past[..1]), ("tree/download", &past)] {
            let sees = [&viewer, &admin].map(|api| api.get(route, query).text().contains("secret"));
            assert_eq!(sees, [false, true], "{route} {path}");
        }
    }
}
