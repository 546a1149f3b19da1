//! A fake network for backup tests: peers call each other directly, and faults can be injected.

use keepfs::backup::transfer::peers::{Location, Peer, PeerRequest, Peers};
use keepfs::backup::transfer::receipt::{Receipt, ReceiptReply};
use keepfs::peers::rpc::bulk::BulkHandler;
use keepfs::tree::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The peers of a test cluster, and the faults currently injected.
#[derive(Default)]
pub struct Network {
    pub names: Mutex<Vec<&'static str>>,
    handlers: Mutex<BTreeMap<u64, Arc<dyn BulkHandler>>>,
    /// Replicas that can neither send nor receive.
    pub down: Mutex<BTreeSet<&'static str>>,
    /// Replicas whose backup service the tree reports as offline.
    pub offline: Mutex<BTreeSet<&'static str>>,
    /// Replicas to which a push blocks until they are removed from this set.
    pub hung: Mutex<BTreeSet<&'static str>>,
    /// Replicas that acknowledge every push without storing it, and serve zeros for every file.
    pub liars: Mutex<BTreeSet<&'static str>>,
    /// Replicas to which a push fails with ECONNRESET until they are asked for a receipt.
    pub late: Mutex<BTreeSet<&'static str>>,
    /// Number of upcoming receipt requests that fail with ECONNRESET.
    pub receipt_resets: Mutex<u32>,
}

impl Network {
    pub fn peer(&self, number: usize) -> Peer {
        let name = self.names.lock().unwrap()[number].to_owned();
        Peer { id: ReplicaId(number as u64 + 1), name }
    }

    fn is_liar(&self, id: ReplicaId) -> bool {
        self.liars.lock().unwrap().contains(&*self.peer(id.0 as usize - 1).name)
    }

    /// Returns the handler of `to`, or an error if either end is down.
    fn call(&self, me: &Peer, to: ReplicaId) -> io::Result<Arc<dyn BulkHandler>> {
        let down = self.down.lock().unwrap();
        let other = self.peer(to.0 as usize - 1);
        if down.contains(&*me.name) || down.contains(&*other.name) {
            return Err(io::Error::from_raw_os_error(libc::EHOSTUNREACH));
        }
        let handler = self.handlers.lock().unwrap().get(&to.0).cloned();
        handler.ok_or_else(|| io::Error::from_raw_os_error(libc::ECONNREFUSED))
    }
}

/// One replica's view of the [`Network`].
pub struct FakePeers {
    pub me: Peer,
    pub network: Arc<Network>,
}

impl Peers for FakePeers {
    fn me(&self) -> Peer {
        self.me.clone()
    }

    fn others(&self) -> Vec<Peer> {
        let count = self.network.names.lock().unwrap().len();
        (0..count).map(|number| self.network.peer(number)).filter(|p| *p != self.me).collect()
    }

    fn places(&self) -> Vec<Location> {
        let offline = self.network.offline.lock().unwrap();
        let all = [self.me()].into_iter().chain(self.others()).map(Location::of);
        let with_presence =
            |place: Location| Location { is_here: !offline.contains(&*place.peer.name), ..place };
        all.map(with_presence).collect()
    }

    fn majority(&self) -> usize {
        self.network.names.lock().unwrap().len() / 2 + 1
    }

    fn push(
        &self,
        to: ReplicaId,
        name: &PeerRequest,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        let other = self.network.peer(to.0 as usize - 1);
        while self.network.hung.lock().unwrap().contains(&*other.name) {
            std::thread::sleep(Duration::from_millis(10));
        }

        if matches!(name, PeerRequest::Receipt { .. }) {
            self.network.late.lock().unwrap().remove(&*other.name);
        } else if self.network.late.lock().unwrap().contains(&*other.name) {
            return Err(io::Error::from_raw_os_error(libc::ECONNRESET));
        }

        let mut resets = self.network.receipt_resets.lock().unwrap();
        if *resets > 0 && matches!(name, PeerRequest::Receipt { .. }) {
            *resets -= 1;
            return Err(io::Error::from_raw_os_error(libc::ECONNRESET));
        }
        drop(resets);
        if self.network.is_liar(to) {
            io::copy(data, &mut io::sink())?;
            let at = || "2026-12-17T00:00:00Z".to_owned();
            return Ok(ReceiptReply::Has(Receipt { at: at(), verified: at() }).to_json());
        }
        self.network.call(&self.me, to)?.receive(self.me.id, &name.to_string(), length, data)
    }

    fn fetch(
        &self,
        from: ReplicaId,
        name: &PeerRequest,
    ) -> io::Result<(u64, Box<dyn Read + Send>)> {
        let fetched =
            self.network.call(&self.me, from)?.fetch(self.me.id, &name.to_string(), 0, u64::MAX);
        match name {
            PeerRequest::File { .. } if self.network.is_liar(from) => {
                let length = fetched.map_or(1000, |(length, _)| length);
                Ok((length, Box::new(io::repeat(0).take(length))))
            }
            _ => fetched,
        }
    }

    fn serve(&self, handler: Arc<dyn BulkHandler>) {
        self.network.handlers.lock().unwrap().insert(self.me.id.0, handler);
    }
}
