//! Listings, contents, search and history.

use super::{column, read, start};
use crate::support::console::Role;
use crate::support::zookeeper::{Client, Mode, Request};
use serde_json::json;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;

#[test]
fn a_large_directory_is_paged_in_order_while_it_changes() {
    let Some(cluster) = start(1) else { return };
    let (api, mut client) =
        (cluster.console(0, Role::Viewer), Client::connect(cluster.zookeeper(0)));
    client.create("/big", b"", Mode::Persistent);
    let paths = Vec::from_iter((0..5500).map(|number| format!("/zk/big/Job-{number:04}")));
    for batch in paths.chunks(500) {
        let creates = batch.iter().map(|path| Request::create(&path[3..], b"", Mode::Persistent));
        client.call(Request::Multi(creates.collect())).unwrap();
    }
    let page = read(
        &api,
        "list",
        "/zk/big",
        &[("filter", "jOB-12"), ("from", "Job-1250"), ("limit", "20")],
    );
    assert_eq!(column(&page["entries"], "path"), paths[1250..1270]);
    assert_eq!(
        json!([page["total"], page["offset"], page["previous"], page["next"]]),
        json!([100, 50, "Job-1230", "Job-1270"])
    );

    let (mut listed, mut next) = (Vec::new(), Some(String::new()));
    while let Some(from) = next {
        let page = read(&api, "list", "/zk/big", &[("from", &from), ("limit", "1000")]);
        listed.extend(column(&page["entries"], "path").into_iter().map(String::from));
        client.delete(&listed.last().unwrap()[3..]);
        next = page["next"].as_str().map(String::from);
    }
    assert_eq!(listed, paths);
    let found = read(&api, "search", "/", &[("text", "job-")]);
    assert_eq!(
        (column(&found["matches"], "path").len(), &found["stopped"]),
        (100, &json!("limit"))
    );
}

/// Small reads use the live tree, and the others a frozen copy.
#[test]
fn every_read_shows_the_write_just_before_it() {
    let Some(cluster) = start(1) else { return };
    let api = cluster.console(0, Role::Viewer);

    // The depth of the directory, and the number of its other files.
    for (depth, others) in [(1, 0), (2, 128), (31, 0), (33, 0)] {
        let directory = vec!["d"; depth].join("/");
        let local = cluster.path(0, &directory);
        let file = format!("/{directory}/a");
        fs::create_dir_all(&local).unwrap();
        (0..others).for_each(|number| fs::write(local.join(format!("z{number}")), "").unwrap());

        for text in ["1", "22", "333"] {
            fs::write(local.join("a"), text).unwrap();
            assert_eq!(read(&api, "content", &file, &[])["text"], text, "{file}");
            assert_eq!(api.get("tree/download", &[("path", &file)]).text(), text, "{file}");

            let listing = read(&api, "list", &format!("/{directory}"), &[]);
            assert_eq!(listing["entries"][0]["size"], text.len(), "{file}");
            assert_eq!(listing["total"], others + 1, "{file}");
        }
    }
}

#[test]
fn every_listed_name_leads_back_to_its_own_file() {
    let Some(cluster) = start(1) else { return };
    let api = cluster.console(0, Role::Viewer);
    let mut names: [&[u8]; 10] = [
        b"<img src=x onerror=alert(1)>",
        b"\"'; a+b&c=d",
        b"line\r\nX-Injected: 1",
        b"%2e%2e#?",
        b"\\xff",
        b"\xff",
        b"\xfe",
        "\u{202e}txt.exe".as_bytes(),
        &[0x80; 255],
        "Über".as_bytes(),
    ];
    names.sort();
    cluster.sh("mkdir $a/d");
    for name in names {
        fs::write(cluster.path(0, "d").join(OsStr::from_bytes(name)), name).unwrap();
    }
    let listing = read(&api, "list", "/d", &[]);
    assert_eq!(listing["total"], names.len());
    for (path, name) in column(&listing["entries"], "path").into_iter().zip(names) {
        assert!(!path.contains(['\n', '\u{202e}', '\u{fffd}']), "{path}");
        let download = api.get("tree/download", &[("path", path)]);
        assert_eq!(download.body, name, "{path}");
        assert!(download.header("x-injected").is_none());
        assert_eq!(read(&api, "history", path, &[])["changes"][0]["path"], path);
    }
    assert_eq!(
        column(&read(&api, "search", "/", &[("text", "üB")])["matches"], "path"),
        ["/d/Über"]
    );
    for (route, query, status) in [
        ("tree/list", &[("path", "d")][..], 400),
        ("tree/list", &[("path", "/d/../d")], 400),
        ("tree/list", &[("path", "/d"), ("limit", "1001")], 400),
        ("tree/list", &[("path", "/d"), ("filter", &"x".repeat(256))], 400),
        ("tree/list", &[("path", "/d/Über")], 400),
        ("tree/content", &[("path", "/d")], 400),
        ("tree/stat", &[("path", "/d/Über/x")], 404),
    ] {
        assert_eq!(api.get(route, query).status, status, "{route} {query:?}");
    }
}

#[test]
fn large_binary_and_odd_files_are_described() {
    let Some(cluster) = start(1) else { return };
    let api = cluster.console(0, Role::Admin);
    cluster.sh(&format!(
        "cd $a; {} limits --at $a --file-size 2MiB
         printf 'a\\0b' > binary; ln -s /etc/passwd link; touch -d @999999999999 far",
        crate::support::KEEPFS
    ));
    let large = "€".repeat(400_000);
    fs::write(cluster.path(0, "large"), &large).unwrap();
    let content = read(&api, "content", "/large", &[]);
    assert!(content["truncated"] == true && content["text"] == large[..(1 << 20) - 1]);
    assert!(api.get("tree/download", &[("path", "/large")]).body == large.as_bytes());
    let cut = json!({"path": "/large", "revision": content["revision"], "text": "cut"});
    assert_eq!(api.post("tree/edit", cut).status, 403);
    assert_eq!(read(&api, "content", "/binary", &[])["hex"], "610062");
    assert_eq!(read(&api, "stat", "/link", &[])["target"], "/etc/passwd");
    assert_eq!(api.get("tree/download", &[("path", "/link")]).status, 400);
    assert!(read(&api, "stat", "/far", &[])["mtime"].is_null());
}

#[test]
fn a_deleted_file_has_a_paged_history_until_it_is_erased() {
    let Some(cluster) = start(1) else { return };
    let api = cluster.console(0, Role::Viewer);
    cluster.sh("echo one > $a/f; echo two > $a/f; rm $a/f");
    let first = read(&api, "history", "/f", &[("limit", "2")]);
    assert_eq!(column(&first["changes"], "operation"), ["remove", "write"]);
    assert!(column(&first["changes"], "diff")[1].ends_with("-one\n+two\n"));
    let until = first["next"].as_str().unwrap();
    let second = read(&api, "history", "/f", &[("limit", "2"), ("until", until)]);
    assert_eq!(column(&second["changes"], "operation"), ["write", "create"]);
    assert!(second["next"].is_null());
    assert_eq!(read(&api, "history", "/f", &[("since", until)])["changes"], first["changes"]);
    let download = || api.get("tree/download", &[("path", "/f"), ("zxid", until)]);
    assert_eq!(download().text(), "one\n");

    cluster.sh(&format!("{} history --erase $a/f", crate::support::KEEPFS));
    let erased = read(&api, "history", "/f", &[]);
    assert_eq!((&erased["changes"], download().status), (&json!([]), 404));
    assert_ne!(erased["last_erasure"], first["last_erasure"]);
}
