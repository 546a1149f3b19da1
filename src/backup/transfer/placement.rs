//! Chooses the replicas that hold a node's repository when there are more replicas than copies.
//!
//! Every replica computes the same ranking independently from the tree:
//! 1. The node's own host, which prunes, and then the writer of the newest snapshot, because the
//!    next backup deduplicates against it.
//! 2. The replica that shares the fewest failure domains (`location`) with those already chosen,
//!    comparing the largest domains first.
//! 3. Among equals, the highest hash of repository id and replica name (rendezvous hashing). Adding
//!    or removing a replica thus moves only its own share.
//!
//! A replica that is out of space or has been absent for the grace period ranks last. If views
//! differ for a while, the only cost is a surplus copy: a copy is evicted only after enough holders
//! that keep theirs have verified them.

use super::peers::{Location, Peer, Peers};
use crate::backup::catalog::{Catalog, CopyPolicy};
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Manifest;
use crate::backup::strategy::Bandwidth;
use crate::error::Error;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The default number of copies. It is raised to a majority and capped at the number of replicas.
const DEFAULT_COPIES: usize = 3;
/// The number of leading components of a location that are compared.
const LOCATION_DEPTH: usize = 4;

/// The holders and copy requirements of one repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// All replicas, best candidate first.
    order: Vec<Peer>,
    /// The number of holders.
    pub copies: usize,
    /// The number of copies required to commit a snapshot.
    pub min_copies: usize,
    /// The number of copies required for a snapshot to be complete rather than pending.
    pub wanted: usize,
    /// The bandwidth limits for replication.
    pub bandwidths: Vec<Bandwidth>,
}

impl Placement {
    /// Ranks `places`. The `preferred` replicas come first unless they are lost or full. `copies`
    /// is the configured number of copies, if any.
    pub fn new(
        repository: FileId,
        node: &str,
        preferred: &[String],
        copies: Option<usize>,
        majority: usize,
        mut places: Vec<Location>,
    ) -> Placement {
        let all = places.len();
        let wanted = copies.unwrap_or(majority).min(all);
        let copies = copies.unwrap_or(majority.max(DEFAULT_COPIES)).clamp(1, all.max(1));
        let mut chosen: Vec<Location> = Vec::with_capacity(all);
        while !places.is_empty() {
            let cost = |place: &Location| {
                let shares = (1..=LOCATION_DEPTH).map(|depth| {
                    chosen.iter().filter(|other| shared_depth(place, other) >= depth).count()
                });
                let preference = preferred.iter().position(|name| *name == place.peer.name);
                let FileId(hash) =
                    FileId::of(format!("{repository} {}", place.peer.name).as_bytes());
                let is_unable = place.is_lost || place.is_full(node);
                (
                    is_unable,
                    preference.unwrap_or(usize::MAX),
                    shares.collect::<Vec<_>>(),
                    Reverse(hash),
                )
            };
            let best = (0..places.len()).min_by_key(|at| cost(&places[*at])).unwrap_or_default();
            chosen.push(places.swap_remove(best));
        }
        let order = chosen.into_iter().map(|place| place.peer).collect();
        Placement {
            order,
            copies,
            min_copies: copies.min(majority),
            wanted,
            bandwidths: Vec::new(),
        }
    }

    /// Returns the replicas that should hold the repository.
    pub fn holders(&self) -> &[Peer] {
        &self.order[..self.copies.min(self.order.len())]
    }

    /// Returns all replicas, best candidate first.
    pub(crate) fn ranking(&self) -> &[Peer] {
        &self.order
    }

    pub fn is_holder(&self, peer: &Peer) -> bool {
        self.holders().contains(peer)
    }

    /// Returns all replicas except `me`, best candidate first.
    pub fn others(&self, me: &Peer) -> Vec<Peer> {
        self.order.iter().filter(|peer| *peer != me).cloned().collect()
    }
}

/// Returns the number of leading location components that two replicas share. A replica without a
/// location shares none.
fn shared_depth(one: &Location, other: &Location) -> usize {
    let parts = one.location.split('/').zip(other.location.split('/'));
    parts.take_while(|(one, other)| !one.is_empty() && one == other).count()
}

/// Computes placements from the catalog and this replica's view of its peers.
pub struct Placer {
    catalog: Arc<dyn Catalog>,
    peers: Arc<dyn Peers>,
    /// The names of the replicas that have been absent for the grace period.
    lost_replicas: Mutex<BTreeSet<String>>,
}

impl Placer {
    pub fn new(catalog: Arc<dyn Catalog>, peers: Arc<dyn Peers>) -> Placer {
        Placer { catalog, peers, lost_replicas: Mutex::default() }
    }

    /// Replaces the set of replicas that have been absent for the grace period.
    pub fn set_lost_replicas(&self, names: BTreeSet<String>) {
        *self.lost_replicas.lock() = names;
    }

    /// Returns all replicas, with `is_lost` set from this replica's timers.
    pub fn places(&self) -> Vec<Location> {
        let lost = self.lost_replicas.lock();
        let mut places = self.peers.places();
        places.iter_mut().for_each(|place| place.is_lost = lost.contains(&place.peer.name));
        places
    }

    /// Computes the placement of a node's repository. `writer` is the replica that is writing a
    /// snapshot now; it defaults to the writer of the newest one.
    pub fn placement(
        &self,
        node: &str,
        repository: FileId,
        writer: Option<&Peer>,
        places: Vec<Location>,
    ) -> Result<Placement, Error> {
        let writer = match writer {
            Some(writer) => Some(writer.name.clone()),
            None => self.last_writer(node)?,
        };
        let CopyPolicy { host, copies, bandwidths } = self.catalog.terms(node)?;
        let preferred: Vec<_> = host.into_iter().chain(writer).collect();
        let majority = self.peers.majority();
        let placement = Placement::new(repository, node, &preferred, copies, majority, places);
        Ok(Placement { bandwidths, ..placement })
    }

    fn last_writer(&self, node: &str) -> Result<Option<String>, Error> {
        let names = self.catalog.snapshots(node)?;
        let manifest =
            |name: String| Manifest::from_json(&self.catalog.manifest(node, &name).ok()?).ok();
        Ok(names.into_iter().rev().find_map(manifest).map(|it| it.receiver().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::transfer::peers::CopyStatus;
    use crate::tree::ReplicaId;
    use std::collections::BTreeMap;

    fn places(locations: &[&str]) -> Vec<Location> {
        let place = |(number, location): (usize, &&str)| {
            let id = ReplicaId(number as u64 + 1);
            let peer = Peer { id, name: format!("r{number}") };
            Location { location: (*location).to_owned(), ..Location::of(peer) }
        };
        locations.iter().enumerate().map(place).collect()
    }

    fn holders(number: u64, copies: Option<usize>, places: Vec<Location>) -> Vec<String> {
        let (id, majority) = (FileId::of(&number.to_le_bytes()), places.len() / 2 + 1);
        let placement = Placement::new(id, "web1", &[], copies, majority, places);
        placement.holders().iter().map(|peer| peer.name.clone()).collect()
    }

    #[test]
    fn the_default_is_three_copies_or_a_majority() {
        for (replicas, copies) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 3), (6, 4), (7, 4)] {
            assert_eq!(holders(0, None, places(&vec![""; replicas])).len(), copies);
        }
        assert_eq!(holders(0, Some(2), places(&[""; 5])).len(), 2);
        assert_eq!(holders(0, Some(7), places(&[""; 3])).len(), 3);
        let placement =
            |copies| Placement::new(FileId::of(b""), "web1", &[], copies, 3, places(&[""; 5]));
        assert_eq!([1, 2, 5].map(|copies| placement(Some(copies)).min_copies), [1, 2, 3]);
    }

    #[test]
    fn copies_are_balanced_and_a_new_replica_moves_only_its_share() {
        let mut counts = BTreeMap::<String, usize>::new();
        for number in 0..700 {
            let before = holders(number, Some(2), places(&[""; 6]));
            let after = holders(number, Some(2), places(&[""; 7]));
            assert!(after.iter().all(|peer| before.contains(peer) || peer == "r6"));
            after.into_iter().for_each(|peer| *counts.entry(peer).or_default() += 1);
        }
        assert!(counts.len() == 7 && counts.values().all(|count| (150..250).contains(count)));
    }

    #[test]
    fn copies_are_as_far_apart_as_they_can_be() {
        let all = ["paris/1", "paris/1", "paris/2", "berlin/1", "berlin/1", "berlin/1"];
        let of = |name: &String| all[name[1..].parse::<usize>().unwrap()];
        for number in 0..100 {
            let mut three: Vec<_> = holders(number, Some(3), places(&all)).iter().map(of).collect();
            assert_ne!(three[0].split('/').next(), three[1].split('/').next(), "{three:?}");
            three.sort_unstable();
            three.dedup();
            assert!(three.len() == 3 || three == ["berlin/1", "paris/1"], "{three:?}");
        }
    }

    #[test]
    fn the_writer_ranks_first_and_lost_or_full_replicas_last() {
        let order = |change: &dyn Fn(&mut Vec<Location>)| {
            let mut places = places(&[""; 5]);
            change(&mut places);
            let placement =
                Placement::new(FileId::of(b"x"), "web1", &["r2".into()], Some(2), 3, places);
            placement.order.iter().map(|peer| peer.name.clone()).collect::<Vec<_>>()
        };
        let usual = order(&|_| ());
        assert_eq!(usual[0], "r2");
        let second = usual[1][1..].parse::<usize>().unwrap();
        let lost = order(&|places| places[second].is_lost = true);
        assert_eq!((&lost[1], &lost[4]), (&usual[2], &usual[1]));
        let full = order(&|places| {
            let here = CopyStatus { full: true, ..CopyStatus::default() };
            places[second].has.insert("web1".into(), here);
        });
        assert_eq!(full, lost);
        assert_eq!(order(&|places| places[2].is_lost = true)[4], "r2");
    }
}
