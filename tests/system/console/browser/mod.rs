//! Tests of the console's pages in Chromium.
//!
//! A Rust test owns the cluster, and runs one script of this directory against it. The scripts are
//! written on `harness.mjs`.
//!
//! A script drives Chromium through `playwright-core`, and can use the mounts and kill and restart
//! daemons. One browser runs at a time. Only these tests need Node.js, version 26 or later.
//!
//! A script fails on an uncaught error in a page, a violation of the content security policy, an
//! `alert()`, or a request to another origin. `check` in `harness.mjs` also runs `axe-core` in the
//! light and the dark theme, and fails if the page scrolls sideways at a width of 390 pixels.
//!
//! Variables, with their defaults:
//!
//! - `KEEPFS_TEST_SCREENSHOTS=DIR`: a directory for screenshots of each checked or failed page
//!   (none)
//! - `KEEPFS_TEST_ASSETS=src/console/web`: scripts and styles to use without a rebuild (those in
//!   the binary)
//! - `KEEPFS_TEST_BROWSER_SECONDS=10`: how long a script waits for one condition (90)

use crate::support::cluster::Cluster;
use crate::support::console::Role;
use crate::support::needs::needs;
use crate::support::{KEEPFS, can_mount, has_programs, lock_among_tests};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/console/browser");

/// The right to run the one browser. Chromium can keep two cores busy, so tests take turns.
pub struct Browser {
    _turn: File,
}

/// The input of a script.
#[derive(Serialize)]
struct Setup<'a> {
    keepfs: &'a str,
    packages: PathBuf,
    directory: &'a Path,
    hosts: Vec<Host<'a>>,
}

#[derive(Serialize)]
struct Host<'a> {
    name: &'a str,
    mount: &'a Path,
    data: &'a Path,
    log: PathBuf,
    pid: u32,
    zookeeper: Option<&'a str>,
    url: String,
    admin: String,
    viewer: String,
}

/// A line of a script's stdout that names a daemon by its index. The reply is its pid, or 0.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Request {
    Kill(usize),
    Start(usize),
}

impl Browser {
    /// Waits until no other test uses a browser. Returns `None` if the test is skipped.
    pub fn acquire() -> Option<Browser> {
        let is_installed = packages().join("node_modules").exists();
        let can_run = can_mount()
            && has_programs(&["chromium", "node"])
            && needs("the npm packages that tests/set-up installs", is_installed);
        can_run.then(|| Browser { _turn: lock_among_tests("browser") })
    }

    /// Runs `script`, and panics if it fails. Every daemon must be running and serve the console.
    pub fn run(&self, script: &str, cluster: &mut Cluster) {
        let log = cluster.dir.path().join("browser.log");
        let mut command = Command::new("node");
        command.arg(Path::new(SCRIPTS).join(script));
        command.env("KEEPFS_TEST_BROWSER", serde_json::to_string(&setup(cluster)).unwrap());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log).unwrap());
        let mut node = command.spawn().unwrap();
        // The script exits when this pipe closes, as it does if the test panics.
        let mut replies = node.stdin.take().unwrap();
        for line in BufReader::new(node.stdout.take().unwrap()).lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(request) => writeln!(replies, "{}", serve(request, cluster)).unwrap(),
                Err(_) => println!("{line}"),
            }
        }
        let status = node.wait().unwrap();
        assert!(status.success(), "{script} failed:\n{}", fs::read_to_string(log).unwrap());
    }
}

/// Returns the directory in which `tests/set-up` installs the packages of `package.json`.
fn packages() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("browser")
}

fn setup(cluster: &Cluster) -> Setup<'_> {
    let hosts = cluster.replicas.iter().enumerate().map(|(index, daemon)| {
        let admin = cluster.console(index, Role::Admin);
        Host {
            name: daemon.name,
            mount: &daemon.mount,
            data: &daemon.data,
            log: daemon.log(),
            pid: daemon.pid(),
            zookeeper: daemon.zookeeper.as_deref(),
            url: admin.url,
            admin: admin.token,
            viewer: cluster.console(index, Role::Viewer).token,
        }
    });
    let directory = cluster.dir.path();
    Setup { keepfs: KEEPFS, packages: packages(), directory, hosts: hosts.collect() }
}

fn serve(request: Request, cluster: &mut Cluster) -> u32 {
    match request {
        Request::Kill(index) => {
            cluster.replicas[index].kill();
            0
        }
        Request::Start(index) => {
            cluster.run(&[index]);
            cluster.replicas[index].pid()
        }
    }
}
