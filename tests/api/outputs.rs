//! A running cluster still has the released JSON fields, HTTP routes, metrics, control files,
//! extended attributes and environment variables of hooks.

use crate::api::lists;
use crate::api::shapes::{self, Shape, Shapes};
use crate::support::cluster::{Cluster, LONG_TIMEOUTS, quoted};
use crate::support::guest::ObserverProcess;
use crate::support::zookeeper::{Client, Handshake, Mode};
use crate::support::{KEEPFS, can_mount, console, eventually, free_address, has_programs, key};
use keepfs::backup::model::manifest::Manifest;
use keepfs::backup::run::status::matrix::Row;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(180);

fn xattr(path: &Path, name: &str) -> Option<String> {
    let mut value = vec![0; 64 << 10];
    let length = getxattr(path, name, &mut value[..]).ok()?;
    Some(String::from_utf8_lossy(&value[..length]).into_owned())
}

/// Sets the attributes that can be set, and reads all from entries of every kind.
fn xattrs(mount: &Path) -> Shape {
    let set = |path: &str, name: &str, value: &str| {
        let name = format!("user.keepfs.{name}");
        let done = setxattr(mount.join(path), &name, value.as_bytes(), XattrFlags::empty());
        done.unwrap_or_else(|error| panic!("cannot set {name}: {error}"));
    };
    ["semaphore", "services", "queue", "fenced"]
        .iter()
        .for_each(|it| fs::create_dir(mount.join(it)).unwrap());
    set("semaphore", "role", "lock");
    set("semaphore", "slots", "2");
    set("services", "role", "ephemeral");
    set("services", "bind", "host");
    set("services", "lease", "600");
    set("services", "quota", "bytes=1000000");
    set("services", "atomic", "1");
    set("queue", "role", "sequential");
    set("fenced", "fence", "/semaphore");
    set("", "root_squash", "0");
    File::create(mount.join("semaphore/ticket")).unwrap();
    File::create(mount.join("queue/entry")).unwrap();

    let mut shape = Shape::default();
    for line in lists::read("xattrs.txt").iter().filter(|line| !line.starts_with('[')) {
        let (item, _) = line.split_once(": ").expect("ITEM: TYPE");
        let (name, path) = item.split_once(" of /").expect("NAME of /PATH");
        if let Some(value) = xattr(&mount.join(path), name) {
            shape.add(item, if value.parse::<u64>().is_ok() { "integer" } else { "text" });
        }
    }
    shape
}

/// Runs session.sh, and returns the directory with its outputs.
fn run_session(cluster: &Cluster, observer: &Path) -> PathBuf {
    let [out, scratch] = ["out", "scratch"].map(|name| cluster.dir.path().join(name));
    [&out, &scratch].iter().for_each(|directory| fs::create_dir(directory).unwrap());
    let (spare, strategy_keys) = (free_address(), lists::read("strategy_keys.txt").join("\n"));
    let variables = [
        ("keepfs", Path::new(KEEPFS)),
        ("data", &cluster.replicas[0].data),
        ("golden", Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/level2/data"))),
        ("observer", observer),
        ("out", &out),
        ("scratch", &scratch),
        ("spare", Path::new(&spare)),
        ("strategy_keys", Path::new(&strategy_keys)),
    ];
    let variables = variables.map(|(name, value)| format!("{name}={} ", quoted(value))).concat();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/session.sh");
    let ran = cluster.try_sh(&format!("{variables}\n. {}", quoted(Path::new(script))), PATIENCE);
    assert_eq!(ran.code, Some(0), "tests/api/session.sh:\n{}", ran.err);
    out
}

fn read_outputs(directory: &Path) -> Shapes {
    let read = |path: PathBuf| {
        let (text, name) = (fs::read_to_string(&path).unwrap(), path.file_stem().unwrap());
        let shape = match path.extension().and_then(|extension| extension.to_str()) {
            Some("json") => Shape::of_json(&text).unwrap_or_else(|e| panic!("{name:?}: {e}")),
            Some("metrics") => Shape::of_metrics(&text),
            _ => Shape::of_names(&text),
        };
        (name.to_string_lossy().into_owned(), shape)
    };
    fs::read_dir(directory).unwrap().map(|entry| read(entry.unwrap().path())).collect()
}

#[test]
fn a_cluster_has_the_released_fields_metrics_and_names() {
    if !can_mount() || !has_programs(&["curl", "flock", "jq", "setfattr"]) {
        return;
    }
    let restic = ("KEEPFS_RESTIC_LISTEN", &*free_address().leak());
    let idle_clients = ("KEEPFS_ZOOKEEPER_MAX_SESSION_TIMEOUT", "1h");
    let cluster =
        console::start_cluster_with(1, [LONG_TIMEOUTS, &[restic, idle_clients]].concat().leak());
    let (mount, first) = (cluster.path(0, ""), &cluster.replicas[0].address);
    let second = cluster.dir.path().join("data/b");
    key::write_key(&second);
    let settings: String =
        LONG_TIMEOUTS.iter().map(|(name, value)| format!("{name}={value} ")).collect();
    let (data, listen) = (quoted(&second), free_address());
    let serve = format!("serve --name b --data {data} --listen {listen} --join {first}");
    let _second = cluster.background(&format!("{settings} exec {KEEPFS} {serve}"));
    let observer = ObserverProcess::start(&cluster, "observer", &[]);
    let lock = format!("exec {KEEPFS} lock $a/file -- sleep 600");
    let _holders = [cluster.background(&lock), cluster.background(&lock)];
    eventually("one holds the lock and one waits", PATIENCE, || {
        let locks = fs::read_to_string(observer.path(".keepfs/locks.json")).unwrap();
        locks.matches(r#""path": "/file""#).count() == 2
    });

    let mut client = Client::connect_with(cluster.zookeeper(0), &Handshake::with_timeout(PATIENCE));
    client.create("/parent", b"data", Mode::Persistent);
    client.create("/parent/child", b"", Mode::Ephemeral);

    let xattrs = xattrs(&mount);
    let out = run_session(&cluster, &observer.mount);
    let mut shapes = read_outputs(&out);
    shapes.insert("extended attributes".to_owned(), xattrs);

    // For extending the lists at a release.
    let seen = shapes.iter().map(|(output, shape)| format!("[{output}]\n{shape}\n"));
    let seen_at = Path::new(env!("CARGO_TARGET_TMPDIR")).join("api-outputs.txt");
    fs::write(seen_at, seen.collect::<String>()).unwrap();

    let lists = ["http.txt", "json.txt", "metrics.txt", "names.txt", "xattrs.txt"].map(lists::read);
    lists::assert_no_breaks(&shapes::breaks(&lists.concat(), &shapes));
}

/// Returns the paths at which `now` lacks a value of `released`, or has another.
fn differences(path: &str, released: &Value, now: &Value) -> Vec<String> {
    match released {
        Value::Object(fields) => {
            let below = |(key, it)| differences(&format!("{path}.{key}"), it, &now[key]);
            fields.iter().flat_map(below).collect()
        }
        Value::Array(elements) => {
            let below = |(at, it)| differences(&format!("{path}[{at}]"), it, &now[at]);
            elements.iter().enumerate().flat_map(below).collect()
        }
        _ if released == now => Vec::new(),
        _ => vec![format!("{path} was {released}, and is {now}")],
    }
}

fn round_trip<T: Serialize + DeserializeOwned>(file: &str) -> Vec<String> {
    let released: Value = serde_json::from_str(&lists::read(file).concat()).unwrap();
    match serde_json::from_value::<T>(released.clone()) {
        Ok(read) => differences(&format!("{file}: "), &released, &serde_json::json!(read)),
        Err(error) => vec![format!("{file}: {error}")],
    }
}

/// These records have fields that appear only after damage or with a bucket.
#[test]
fn records_with_every_optional_field_are_read_and_written_back() {
    let breaks = [round_trip::<Manifest>("manifest.json"), round_trip::<Row>("matrix_row.json")];
    lists::assert_no_breaks(&breaks.concat());
}
