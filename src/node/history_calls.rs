//! Connects the history to the other hosts: serves their reads, and reads from the other replicas.

use super::shared::Shared;
use crate::cluster::history::{HistoryStore, Reach};
use crate::error::Error;
use crate::peers::identity::Role;
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::Call;
use crate::peers::rpc::history::{self as rpc, SERVICE};
use crate::tree::{ReplicaId, Zxid};
use std::io;
use std::sync::Arc;

/// Offers the history's service, and starts to fetch what the history lacks.
pub fn connect(shared: &Arc<Shared>) -> Result<(), Error> {
    offer(shared);

    let node = Arc::downgrade(shared);
    let peers = move || node.upgrade().map(|shared| peers(&shared)).unwrap_or_default();
    shared.history.start_fetching(Box::new(peers))
}

fn offer(shared: &Shared) {
    let history = Arc::clone(&shared.history);
    let serve = move |mut call: Call| {
        // Two replicas that fetch must not wait for each other.
        let is_fetcher = call.subject()?.role == Role::Replica;
        let selection = SERVICE.accept(&mut call)?;

        rpc::send(call, |each| match is_fetcher {
            true => history.read_stored(&selection, each).map(drop),
            false => history.select(&selection, each),
        })
    };
    shared.services.peers.bulk().offer(SERVICE.name, Arc::new(serve));
}

/// Returns the other members' histories, the leader's first.
fn peers(shared: &Shared) -> Vec<Arc<dyn HistoryStore>> {
    let leader = shared.published.status.lock().leader;
    let mut ids = Vec::from_iter(shared.tree.read().members().iter().map(|member| member.id));
    ids.retain(|id| *id != shared.id);
    ids.sort_by_key(|id| Some(*id) != leader);

    let bulk = shared.services.peers.bulk();
    ids.into_iter().map(|id| Arc::new(Peer { bulk: bulk.clone(), id }) as _).collect()
}

struct Peer {
    bulk: Bulk,
    id: ReplicaId,
}

impl HistoryStore for Peer {
    fn reach(&self) -> Option<Reach> {
        None
    }

    fn read_back(&self, from: Zxid, each: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()> {
        rpc::read_back(&|service| self.bulk.call(self.id, service), from, each)
    }
}
