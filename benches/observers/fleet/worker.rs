//! A process that runs many clients, and its protocol: one line of JSON for each message.

use super::{keepfs_client, zookeeper_client};
use parking_lot::{Condvar, Mutex};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The longest wait until all clients have a version.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The first message to a worker.
#[derive(Serialize, Deserialize)]
pub enum Setup {
    /// One token for each observer.
    Keepfs {
        name_prefix: String,
        tokens: Vec<String>,
        at_once: usize,
    },
    ZooKeeper {
        addresses: Vec<String>,
        count: usize,
    },
}

#[derive(Serialize, Deserialize)]
enum Query {
    /// Asks when the last client got this version.
    Version(u64),
    Census,
}

/// The state of some clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Census {
    /// The number that no longer have their first session.
    pub lost: usize,
    pub per_server: BTreeMap<String, usize>,
}

/// Returns the state of one client.
pub type Inspect = Box<dyn Fn() -> Census + Send>;

/// Records when the clients of a worker get each version.
pub struct Arrivals {
    clients: usize,
    by_version: Mutex<BTreeMap<u64, Arrived>>,
    completed: Condvar,
}

#[derive(Default)]
struct Arrived {
    count: usize,
    last_at: Duration,
}

/// The benchmark's handle to a worker. Dropping it kills the process.
pub struct Worker {
    process: Child,
    queries: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

/// Returns the time of a clock that all processes share.
pub fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the time is positive")
}

/// Returns the content of the watched file.
pub fn content(version: u64) -> [u8; 8] {
    version.to_le_bytes()
}

impl Census {
    pub fn of_one(server: String, is_lost: bool) -> Census {
        Census { lost: is_lost.into(), per_server: BTreeMap::from([(server, 1)]) }
    }

    pub fn merge(mut self, other: Census) -> Census {
        self.lost += other.lost;
        for (server, count) in other.per_server {
            *self.per_server.entry(server).or_default() += count;
        }
        self
    }
}

impl Arrivals {
    /// Records that a client has read `data`, unless it had that version before.
    pub fn record(&self, data: &[u8], known: &mut Option<u64>) {
        let version = u64::from_le_bytes(data.try_into().expect("the file has a version"));
        if known.replace(version) == Some(version) {
            return;
        }

        let mut by_version = self.by_version.lock();
        let arrived = by_version.entry(version).or_default();
        *arrived = Arrived { count: arrived.count + 1, last_at: now() };
        if arrived.count == self.clients {
            self.completed.notify_all();
        }
    }

    fn wait_for(&self, version: u64) -> Duration {
        let mut by_version = self.by_version.lock();
        while by_version.entry(version).or_default().count < self.clients {
            let wait = self.completed.wait_for(&mut by_version, TIMEOUT);
            assert!(!wait.timed_out(), "not all clients got version {version}");
        }
        by_version[&version].last_at
    }
}

impl Worker {
    pub fn start(setup: &Setup) -> Worker {
        let mut command = Command::new(std::env::current_exe().expect("a path"));
        command.arg("fleet-worker").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the worker starts");
        let queries = process.stdin.take().expect("a pipe");
        let replies = BufReader::new(process.stdout.take().expect("a pipe")).lines();

        let mut worker = Worker { process, queries, replies };
        worker.send(setup);
        worker
    }

    /// Waits until all its clients have `version`, and returns when the last one got it.
    pub fn await_version(&mut self, version: u64) -> Duration {
        self.ask(&Query::Version(version))
    }

    pub fn census(&mut self) -> Census {
        self.ask(&Query::Census)
    }

    fn send(&mut self, message: &impl Serialize) {
        writeln!(self.queries, "{}", serde_json::to_string(message).unwrap()).expect("it runs");
    }

    fn ask<T: DeserializeOwned>(&mut self, query: &Query) -> T {
        self.send(query);
        serde_json::from_str(&self.replies.next().expect("the worker replies").unwrap()).unwrap()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs as a worker until standard input ends.
pub fn serve() -> ! {
    env_logger::init();
    // Linux shares the cores between sessions first. In the servers' session, thousands of threads
    // would starve them, as clients on other hosts cannot.
    rustix::process::setsid().unwrap();

    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();

    let mut lines = std::io::stdin().lines().map_while(Result::ok);
    let setup = serde_json::from_str(&lines.next().expect("a setup")).unwrap();
    let (arrivals, clients) = start_clients(&setup);

    for line in lines {
        let reply = match serde_json::from_str(&line).unwrap() {
            Query::Version(version) => serde_json::to_string(&arrivals.wait_for(version)),
            Query::Census => {
                let all = clients.iter().map(|inspect| inspect());
                serde_json::to_string(&all.fold(Census::default(), Census::merge))
            }
        };
        println!("{}", reply.unwrap());
    }
    std::process::exit(0)
}

fn start_clients(setup: &Setup) -> (Arc<Arrivals>, Vec<Inspect>) {
    let clients = match setup {
        Setup::Keepfs { tokens, .. } => tokens.len(),
        Setup::ZooKeeper { count, .. } => *count,
    };
    let arrivals = Arrivals { clients, by_version: Mutex::default(), completed: Condvar::new() };
    let arrivals = Arc::new(arrivals);

    let start = |number: usize| match setup {
        Setup::Keepfs { name_prefix, tokens, .. } => {
            let name = format!("{name_prefix}-{number}");
            keepfs_client::start(&name, &tokens[number], Arc::clone(&arrivals))
        }
        Setup::ZooKeeper { addresses, .. } => {
            zookeeper_client::start(addresses.clone(), number, Arc::clone(&arrivals))
        }
    };
    let clients = match setup {
        Setup::Keepfs { at_once, .. } => std::thread::scope(|scope| {
            let lane =
                |first| move || Vec::from_iter((first..clients).step_by(*at_once).map(start));
            let threads = Vec::from_iter((0..*at_once).map(|first| scope.spawn(lane(first))));
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        }),
        Setup::ZooKeeper { .. } => (0..clients).map(start).collect(),
    };
    (arrivals, clients)
}
