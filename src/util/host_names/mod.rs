//! Resolves host names, and remembers their addresses for the time when no name server answers.
//!
//! Every use of a name starts a lookup on a thread of its own, or joins the one in progress. A
//! caller that knows addresses waits for it only briefly. An answer replaces the known addresses
//! whenever it comes, and a failure leaves them.
//!
//! The table belongs to the process, as the resolver does. A daemon keeps it in its directory.

mod file;
mod own_port;

pub(crate) use own_port::{OwnPort, with_own};

use super::{atomic_file, threads};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long after its start a lookup is waited for, if there is a way on without it.
const PATIENCE: Duration = Duration::from_millis(500);
/// An answer stands in for a slow lookup that starts within this time after it. A caller that keeps
/// trying thus gets answers from a resolver that is always slow.
const FRESH_FOR: Duration = Duration::from_secs(5);
/// How often [`refresh`] looks up a name that has addresses, and one that has none.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The most names in the table. The one that was looked up longest ago gives way.
const NAMES_MAX: usize = 256;

static TABLE: Mutex<Table> =
    Mutex::new(Table { hosts: BTreeMap::new(), file: None, is_saved: true, is_saving: false });

struct Table {
    hosts: BTreeMap<String, Host>,
    file: Option<PathBuf>,
    is_saved: bool,
    is_saving: bool,
}

#[derive(Default)]
struct Host {
    /// The last answer, with port 0. The address that last worked is the first.
    addresses: Vec<SocketAddr>,
    answered_at: Option<Instant>,
    last_query: Option<Arc<Query>>,
}

/// One call of the resolver.
struct Query {
    started: Instant,
    answer: Mutex<Option<io::Result<Vec<SocketAddr>>>>,
    answered: Condvar,
}

/// The addresses of one `HOST:PORT`: those that are known, and those that the resolver will give.
pub(crate) struct Lookup {
    host: String,
    port: u16,
    known: Vec<SocketAddr>,
    /// Whether `known` was [fresh](FRESH_FOR) when the query started.
    is_fresh: bool,
    query: Arc<Query>,
}

/// Adds the addresses that a daemon has kept in `directory`.
pub(crate) fn recall(directory: &Path) {
    let kept = file::read(&directory.join(file::NAME));

    let mut table = TABLE.lock();
    for (name, addresses) in kept {
        let host = table.host(&name);
        if host.addresses.is_empty() {
            host.addresses = addresses;
        }
    }
}

/// Keeps the table in `directory` from now on. This process must have locked it.
pub(crate) fn keep_in(directory: &Path) {
    let mut table = TABLE.lock();
    table.file = Some(directory.join(file::NAME));
    table.save();
}

/// Looks up those of `addresses` that were not looked up lately. Does not wait.
pub(crate) fn refresh(addresses: &[String]) {
    for (name, _) in addresses.iter().filter_map(|address| split(address)) {
        let mut table = TABLE.lock();
        let host = table.host(name);
        let interval = if host.addresses.is_empty() { RETRY_INTERVAL } else { REFRESH_INTERVAL };

        if host.last_query.as_ref().is_none_or(|query| query.started.elapsed() >= interval) {
            host.query(name);
        }
    }
}

/// Returns the addresses of `HOST:PORT`. They are the known ones if the resolver is slow or fails.
pub(crate) fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let lookup = Lookup::start(address)?;

    match lookup.answer() {
        Err(_) if !lookup.known.is_empty() => Ok(lookup.known),
        answer => answer,
    }
}

/// Splits `HOST:PORT`. Returns `None` unless it is well-formed and has a name.
fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let is_name = address.parse::<SocketAddr>().is_err() && file::can_hold(host);

    is_name.then_some((host, port.parse().ok()?))
}

impl Lookup {
    /// Starts to resolve `HOST:PORT`. Fails if it is malformed.
    pub fn start(address: &str) -> io::Result<Lookup> {
        let Some((name, port)) = split(address) else {
            let found = Vec::from_iter(address.to_socket_addrs()?);
            let port = found.first().map_or(0, SocketAddr::port);
            let query = Query::new(Some(Ok(found)));
            return Ok(Lookup {
                host: String::new(),
                port,
                known: Vec::new(),
                is_fresh: false,
                query,
            });
        };

        let mut table = TABLE.lock();
        let host = table.host(name);
        let known = with_port(&host.addresses, port);
        let query = host.query(name);
        let is_fresh = host.answered_at.is_some_and(|at| query.started < at + FRESH_FOR);
        Ok(Lookup { host: name.to_owned(), port, known, is_fresh, query })
    }

    /// Returns the addresses of the previous answer. The one that last worked is the first.
    pub fn known(&self) -> &[SocketAddr] {
        &self.known
    }

    /// Returns the resolver's answer. If addresses are known, waits for it only briefly.
    pub fn answer(&self) -> io::Result<Vec<SocketAddr>> {
        match self.wait((!self.known.is_empty()).then_some(PATIENCE)) {
            Err(error) if self.is_fresh && error.kind() == ErrorKind::TimedOut => {
                Ok(self.known.clone())
            }
            answer => answer,
        }
    }

    /// Makes `address` the first of the known ones, unless the name has left it.
    pub fn note_success(&self, mut address: SocketAddr) {
        address.set_port(0);

        let mut table = TABLE.lock();
        let Some(host) = table.hosts.get_mut(&self.host) else { return };
        if let Some(position @ 1..) = host.addresses.iter().position(|it| *it == address) {
            host.addresses[..=position].rotate_right(1);
            table.note_change();
        }
    }

    fn wait(&self, patience: Option<Duration>) -> io::Result<Vec<SocketAddr>> {
        let Query { started, answer, answered } = &*self.query;
        let mut answer = answer.lock();
        match patience {
            Some(time) => {
                answered.wait_while_until(&mut answer, |it| it.is_none(), *started + time);
            }
            None => answered.wait_while(&mut answer, |it| it.is_none()),
        }

        match &*answer {
            Some(Ok(found)) => Ok(with_port(found, self.port)),
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Err(io::Error::new(ErrorKind::TimedOut, "no name server has answered yet")),
        }
    }
}

fn with_port(addresses: &[SocketAddr], port: u16) -> Vec<SocketAddr> {
    let mut addresses = addresses.to_vec();
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses
}

impl Query {
    fn new(answer: Option<io::Result<Vec<SocketAddr>>>) -> Arc<Query> {
        let answer = Mutex::new(answer);
        Arc::new(Query { started: Instant::now(), answer, answered: Condvar::new() })
    }

    fn run(&self, name: &str) {
        let answer = (name, 0).to_socket_addrs().map(Vec::from_iter);
        if let Some(found) = answer.as_ref().ok().filter(|found| !found.is_empty()) {
            TABLE.lock().replace(name, found);
        }

        *self.answer.lock() = Some(answer);
        self.answered.notify_all();
    }
}

impl Host {
    /// Returns the query in progress, or else starts one.
    fn query(&mut self, name: &str) -> Arc<Query> {
        if let Some(query) = self.last_query.as_ref().filter(|it| it.answer.lock().is_none()) {
            return Arc::clone(query);
        }

        let query = Query::new(None);
        let running = Arc::clone(&query);
        let name = name.to_owned();
        if let Err(error) = threads::detach("resolve", move || running.run(&name)) {
            *query.answer.lock() = Some(Err(error.into()));
        }

        self.last_query = Some(Arc::clone(&query));
        query
    }
}

impl Table {
    fn host(&mut self, name: &str) -> &mut Host {
        if self.hosts.len() >= NAMES_MAX && !self.hosts.contains_key(name) {
            let used_at = |host: &Host| host.last_query.as_ref().map(|query| query.started);
            let oldest = self.hosts.iter().min_by_key(|(_, host)| used_at(host));
            let oldest = oldest.map(|(name, _)| name.clone()).expect("the table is full");
            self.hosts.remove(&oldest);
        }
        self.hosts.entry(name.to_owned()).or_default()
    }

    /// Records an answer. The addresses that stay keep their order, and precede the new ones.
    fn replace(&mut self, name: &str, found: &[SocketAddr]) {
        let Host { addresses: known, answered_at, .. } = self.host(name);
        *answered_at = Some(Instant::now());

        let mut addresses = found.to_vec();
        addresses.sort_by_key(|new| known.iter().position(|it| it == new).unwrap_or(usize::MAX));

        if *known != addresses {
            *known = addresses;
            self.note_change();
        } else {
            self.save();
        }
    }

    fn note_change(&mut self) {
        self.is_saved = false;
        self.save();
    }

    /// Starts to write the changes. A disk that hangs must not hold up a dial.
    fn save(&mut self) {
        if let Some(path) = self.file.clone().filter(|_| !self.is_saved && !self.is_saving) {
            self.is_saving = threads::detach("addresses", move || write_changes(&path)).is_ok();
        }
    }
}

/// Writes the table until the file is current. After a failure, the next answer tries again.
fn write_changes(path: &Path) {
    let mut table = TABLE.lock();

    while !std::mem::replace(&mut table.is_saved, true) {
        let hosts = table.hosts.iter().map(|(name, host)| (name.as_str(), &host.addresses[..]));
        let text = file::format(hosts);
        drop(table);

        let written = atomic_file::replace(path, text.as_bytes());
        table = TABLE.lock();
        if let Err(error) = written {
            log::debug!("cannot write {}: {error}", path.display());
            table.is_saved = false;
            break;
        }
    }
    table.is_saving = false;
}
