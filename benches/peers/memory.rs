//! Measures the resident memory of new servers with many znodes, or many sessions and watches.

use super::cpu;
use super::servers::{Product, Servers};
use super::support::zookeeper::{Client, Mode, Request};
use super::system::{DATA, SERVERS};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::time::Duration;

/// The children of one parent. One multi creates them.
const SIBLINGS: usize = 500;
const MULTIS_OUTSTANDING: usize = 4;
const WATCHES_PER_SESSION: usize = 10;
/// Fewer than the backlog of ZooKeeper's listening socket.
const CONNECTING_THREADS: usize = 32;
/// The time that a server gets to finish a snapshot or return memory to the kernel.
const SETTLING: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub enum Load {
    Znodes(usize),
    Sessions(usize),
}

/// The resident memory of each server in MiB, from lowest to highest.
pub struct Footprint {
    pub load: Load,
    /// A JVM has collected its garbage first.
    pub resident: Vec<f64>,
}

impl Load {
    pub fn is_empty(self) -> bool {
        matches!(self, Load::Znodes(0) | Load::Sessions(0))
    }

    pub fn label(self) -> String {
        match self {
            Load::Znodes(count) => format!("{count} znodes"),
            Load::Sessions(count) => {
                format!("{count} sessions, {} watches", count * WATCHES_PER_SESSION)
            }
        }
    }

    pub fn measure(self, product: &Product) -> io::Result<Footprint> {
        eprintln!("loading {} with {}", product.name(), self.label());
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let servers = product.start(&[]);
        let addresses = servers.addresses();
        let (znodes, sessions) = match self {
            Load::Znodes(count) => (count, 0),
            Load::Sessions(count) => (count, count),
        };
        create_znodes(&addresses, znodes)?;
        let mut clients = open_sessions(&addresses, sessions)?;
        servers.collect_garbage()?;
        let resident = resident_mib(&servers);
        // A server that had dropped connections would look smaller.
        clients.iter_mut().try_for_each(|client| client.try_call(&Request::Ping).map(drop))?;
        Ok(Footprint { load: self, resident })
    }
}

fn parent(number: usize) -> String {
    format!("/parent-{}", number / SIBLINGS)
}

fn path(number: usize) -> String {
    format!("{}/znode-{number}", parent(number))
}

/// Creates znodes that hold [`DATA`], and waits until every server has them.
fn create_znodes(addresses: &[String], count: usize) -> io::Result<()> {
    let mut client = Client::connect(&addresses[0]);
    for first in (0..count).step_by(SIBLINGS) {
        let end = count.min(first + SIBLINGS);
        let paths = [parent(first)].into_iter().chain((first..end).map(path));
        let steps = paths.map(|path| Request::create(&path, &DATA, Mode::Persistent));
        client.send(&Request::Multi(steps.collect()));
        let window = if end == count { 1 } else { MULTIS_OUTSTANDING };
        while client.outstanding() >= window {
            client.receive()?.outcome?.steps.into_iter().try_for_each(|step| step.map(drop))?;
        }
    }
    for address in addresses {
        Client::connect(address).sync().try_call(&Request::exists(&path(count - 1)))?;
    }
    Ok(())
}

/// Opens sessions on all servers in turn. Each watches some of the first `count` znodes.
fn open_sessions(addresses: &[String], count: usize) -> io::Result<Vec<Client>> {
    let open = |number: usize| {
        let mut client = Client::connect(&addresses[number % SERVERS]);
        for znode in number..number + WATCHES_PER_SESSION {
            client.send(&Request::get(&path(znode % count)).watched());
        }
        while client.outstanding() > 0 {
            client.receive()?.outcome?;
        }
        Ok(client)
    };
    std::thread::scope(|scope| {
        let start = |first| {
            let numbers = (first..count).step_by(CONNECTING_THREADS);
            scope.spawn(move || Vec::from_iter(numbers.map(open)))
        };
        let threads = Vec::from_iter((0..CONNECTING_THREADS).map(start));
        threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
    })
}

fn resident_mib(servers: &Servers) -> Vec<f64> {
    std::thread::sleep(SETTLING);
    let mib = |pid| cpu::resident_kib(pid).expect("the server runs") as f64 / 1024.0;
    let mut sizes = Vec::from_iter(servers.pids().into_iter().map(mib));
    sizes.sort_by(f64::total_cmp);
    sizes
}
