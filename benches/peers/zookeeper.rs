//! A system that is used through ZooKeeper's protocol, and the lock recipe.

use super::servers::{Product, Servers};
use super::support::probe::Probe;
use super::support::zookeeper::{Client, Handshake, Mode, Request, ZOOKEEPER_JAR, leader_among};
use super::system::{CREATORS_MAX, Contender, Creator, DATA, Read, System};
use super::system::{WRITERS_MAX, Write, check_read};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

const LOCK: &str = "/lock";
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

pub struct ZooKeeper {
    name: String,
    servers: Servers,
    probe: Probe,
    /// The servers' client addresses.
    addresses: Vec<String>,
}

pub fn is_installed() -> bool {
    Path::new(ZOOKEEPER_JAR).exists()
}

impl ZooKeeper {
    /// Starts the servers, and creates the workloads' znodes.
    pub fn start(product: &Product) -> io::Result<ZooKeeper> {
        let probe = Probe::delaying();
        let servers = product.start(probe.added_to(&[]));
        let addresses = servers.addresses();
        let mut client = Client::connect(&addresses[0]);
        let mut create = |path: &str, data: &[u8]| {
            client.try_call(&Request::create(path, data, Mode::Persistent)).map(drop)
        };
        create(LOCK, &[])?;
        (0..WRITERS_MAX).try_for_each(|number| create(&path(number), &DATA))?;
        (0..CREATORS_MAX).try_for_each(|number| create(&parent(number), &[]))?;
        Ok(ZooKeeper { name: product.name().to_owned(), servers, probe, addresses })
    }
}

fn connect(address: &str) -> io::Result<Client> {
    Client::try_connect(address, &Handshake::with_timeout(SESSION_TIMEOUT))
}

impl System for ZooKeeper {
    fn name(&self) -> &str {
        &self.name
    }

    fn warm_up_min(&self) -> Duration {
        self.servers.warm_up_min()
    }

    fn pids(&self) -> Vec<u32> {
        self.servers.pids()
    }

    fn leader(&self) -> Option<usize> {
        leader_among(&self.addresses)
    }

    fn probe(&self) -> Option<&Probe> {
        self.probe.is_loaded(self.pids()[0]).then_some(&self.probe)
    }

    fn speaks_zookeeper(&self) -> bool {
        true
    }

    fn zookeeper_client(&self, server: usize) -> io::Result<Client> {
        connect(&self.addresses[server])
    }

    fn writer(&self, server: usize, number: usize) -> Write {
        let (address, mut client) = (self.addresses[server].clone(), None);
        let write = Request::set(&path(number), &DATA);
        Box::new(move || {
            if client.is_none() {
                client = Some(connect(&address)?);
            }
            client.as_mut().expect("connected above").try_call(&write).map(drop)
        })
    }

    fn reader(&self, server: usize) -> io::Result<Read> {
        let mut client = self.zookeeper_client(server)?;
        Ok(Box::new(move |number| {
            check_read(&client.try_call(&Request::get(&path(number)))?.data.unwrap_or_default())
        }))
    }

    fn creator(&self, server: usize, number: usize) -> io::Result<Box<dyn Creator>> {
        let client = self.zookeeper_client(server)?;
        Ok(Box::new(Children { client, parent: parent(number) }))
    }

    fn contender(&self, server: usize) -> io::Result<Box<dyn Contender>> {
        let client = self.zookeeper_client(server)?;
        Ok(Box::new(Ticket { client, path: String::new() }))
    }

    fn kill(&mut self, server: usize) {
        self.servers.kill(server);
    }

    fn start(&mut self, server: usize) {
        self.servers.restart(server);
    }
}

pub fn path(number: usize) -> String {
    format!("/writer-{number}")
}

fn parent(number: usize) -> String {
    format!("/creator-{number}")
}

struct Children {
    client: Client,
    parent: String,
}

impl Creator for Children {
    fn create(&mut self, serial: usize) -> io::Result<()> {
        let path = format!("{}/{serial}", self.parent);
        self.client.try_call(&Request::create(&path, &DATA, Mode::Persistent)).map(drop)
    }

    fn remove(&mut self, serial: usize) -> io::Result<()> {
        self.client.try_call(&Request::delete(&format!("{}/{serial}", self.parent))).map(drop)
    }
}

/// ZooKeeper's lock recipe: each contender creates a sequential znode. The lowest holds the lock,
/// and each other watches its predecessor.
struct Ticket {
    client: Client,
    path: String,
}

impl Contender for Ticket {
    fn acquire(&mut self) -> io::Result<()> {
        let ticket = Request::create(&format!("{LOCK}/"), &[], Mode::EphemeralSequential);
        self.path = self.client.try_call(&ticket)?.path;
        loop {
            let tickets = self.client.try_call(&Request::children(LOCK))?.names.into_iter();
            let before =
                tickets.map(|name| format!("{LOCK}/{name}")).filter(|path| *path < self.path);
            let Some(last) = before.max() else { return Ok(()) };
            match self.client.try_call(&Request::get(&last).watched()) {
                Ok(_) => drop(self.client.next_event()?),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Err(_) => {}
            }
        }
    }

    fn release(&mut self) -> io::Result<()> {
        self.client.try_call(&Request::delete(&self.path)).map(drop)
    }
}
