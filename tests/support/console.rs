//! Clusters with HTTP ports, and a client of their API that runs curl.

use super::cluster::{Cluster, Settings, quoted};
use super::shell::sh;
use super::zookeeper::LISTENER_SETTINGS;
use super::{KEEPFS, eventually, free_address};
use serde_json::Value;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub enum Role {
    Viewer,
    Admin,
}

/// Starts `count` replicas that serve HTTP and ZooKeeper clients, with generous timeouts.
pub fn start_cluster(count: usize) -> Cluster {
    start_cluster_with(count, LISTENER_SETTINGS)
}

pub fn start_cluster_with(count: usize, settings: Settings) -> Cluster {
    let mut cluster = prepare_cluster(count, settings);
    run_cluster(&mut cluster);
    cluster
}

/// Describes replicas that serve HTTP and ZooKeeper clients, for [`run_cluster`].
pub fn prepare_cluster(count: usize, settings: Settings) -> Cluster {
    let addresses = (0..count).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, settings);
    for replica in &mut cluster.replicas {
        replica.http = Some(free_address());
        replica.zookeeper = Some(free_address());
    }
    cluster
}

pub fn run_cluster(cluster: &mut Cluster) {
    cluster.run(&Vec::from_iter(0..cluster.replicas.len()));
    cluster.wait_ready();
    eventually("all replicas are ready at the latest feature level", WAIT_TIMEOUT, || {
        cluster.replicas.iter().enumerate().all(|(index, replica)| {
            curl(&format!("{}/readyz", cluster.http(index)), &[]).status == 200
                && replica.status().is_some_and(|status| status["level"] == keepfs::tree::LEVEL)
        })
    });
}

impl Cluster {
    /// Returns the URL of the HTTP port of replica `index`, without a final slash.
    pub fn http(&self, index: usize) -> String {
        format!("http://{}", self.replicas[index].http.as_ref().expect("an HTTP port"))
    }

    /// Logs in to the console of replica `index`.
    pub fn console(&self, index: usize, role: Role) -> Api {
        Api::login(&self.replicas[index].mount, role)
    }
}

/// A login to one daemon's API.
#[derive(Clone)]
pub struct Api {
    pub url: String,
    pub token: String,
}

impl Api {
    /// Logs in to the replica or observer that `at` names, such as by its mount point.
    pub fn login(at: &Path, role: Role) -> Api {
        Api::from_link(&sh(&format!("{KEEPFS} console login --role {role:?} --at {}", quoted(at))))
    }

    pub fn from_link(link: &str) -> Api {
        let (url, token) = link.trim().split_once("/#token=").expect("a login link");
        Api { url: url.into(), token: token.into() }
    }

    pub fn get(&self, route: &str, parameters: &[(&str, &str)]) -> Response {
        self.request(&format!("{route}?{}", serde_urlencoded::to_string(parameters).unwrap()), &[])
    }

    pub fn post(&self, route: &str, body: Value) -> Response {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(body.to_string().as_bytes()).unwrap();
        self.request(route, &["--json", &format!("@{}", file.path().display())])
    }

    /// Requests `/api/v1/TARGET` with the token and further options for curl.
    pub fn request(&self, target: &str, options: &[&str]) -> Response {
        let options = [&["--oauth2-bearer", &self.token], options].concat();
        curl(&format!("{}/api/v1/{target}", self.url), &options)
    }
}

pub struct Response {
    /// 0 if there was no answer.
    pub status: u16,
    /// Whether the whole body arrived.
    pub is_complete: bool,
    pub body: Vec<u8>,
    headers: Value,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers[name.to_lowercase()][0].as_str()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("not JSON: {}", self.text()))
    }

    /// Asserts status 200, and returns the JSON body.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text());
        self.json()
    }

    /// Asserts the status, and that the body contains `message`.
    #[track_caller]
    pub fn expect(&self, status: u16, message: &str) {
        let text = self.text();
        assert!(self.status == status && text.contains(message), "{}: {text}", self.status);
    }
}

pub fn curl(url: &str, options: &[&str]) -> Response {
    let mut command = Command::new("curl");
    command.args(["--silent", "--globoff", "--noproxy", "*", "--max-time", "90"]);
    command.args(["--write-out", "%{stderr}%{http_code}%{header_json}"]).args(options).arg(url);
    let output = command.output().expect("curl is installed");
    let (status, headers) = output.stderr.split_at(3);
    Response {
        status: String::from_utf8_lossy(status).parse().unwrap(),
        is_complete: output.status.success(),
        body: output.stdout,
        headers: serde_json::from_slice(headers).unwrap_or_default(),
    }
}
