//! Which replicas hold a node's repository, where it shall have fewer copies than there are
//! replicas.
//!
//! Everybody finds the same by himself, from what the tree says of all:
//! 1. the node's own host, which prunes, then whoever wrote the newest snapshot, for the next one
//!    builds on it;
//! 2. whoever shares the fewest places (`location`) with those chosen before, the largest first;
//! 3. of equals, the one whose name and the repository's id have the highest hash together: so a
//!    replica that comes or goes moves its own share and no more.
//!
//! One that was away for the grace, or has no room for it, is the last to be asked. That views
//! differ for a while costs a copy too many: none is removed before enough others, which mean to
//! stay, have read theirs back (`keeper/leaving.rs`).

use super::Context;
use super::catalogue::Terms;
use super::files::FileId;
use super::manifest::Manifest;
use super::peers::{Peer, Place};
use super::strategy::Bandwidth;
use crate::error::Error;
use std::cmp::Reverse;

/// As many replicas hold what nobody said a number for, if there are no more than these.
const COPIES: usize = 3;
/// The parts of a location that are told apart.
const DEPTH: usize = 4;

/// Who holds one repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// All replicas, in the order in which they are asked to.
    order: Vec<Peer>,
    /// How many hold it.
    pub copies: usize,
    /// How many must have a snapshot before it is one.
    pub enough: usize,
    /// How many must have it before it is complete.
    pub wanted: usize,
    /// How fast it may be sent there.
    pub bandwidths: Vec<Bandwidth>,
}

impl Placement {
    /// `first` hold it if they can; `copies`: as many as somebody wants.
    pub fn new(
        repository: FileId,
        node: &str,
        first: &[String],
        copies: Option<usize>,
        majority: usize,
        mut places: Vec<Place>,
    ) -> Placement {
        let all = places.len();
        let wanted = copies.unwrap_or(majority).min(all);
        let copies = copies.unwrap_or(majority.max(COPIES)).clamp(1, all.max(1));
        let mut chosen: Vec<Place> = Vec::with_capacity(all);
        while !places.is_empty() {
            let cost = |place: &Place| {
                let shares = (1..=DEPTH).map(|depth| {
                    chosen.iter().filter(|other| shared(place, other) >= depth).count()
                });
                let turn = first.iter().position(|name| *name == place.peer.name);
                let FileId(hash) =
                    FileId::of(format!("{repository} {}", place.peer.name).as_bytes());
                let is_unable = place.is_lost || place.is_full(node);
                (is_unable, turn.unwrap_or(usize::MAX), shares.collect::<Vec<_>>(), Reverse(hash))
            };
            let best = (0..places.len()).min_by_key(|at| cost(&places[*at])).unwrap_or_default();
            chosen.push(places.swap_remove(best));
        }
        let order = chosen.into_iter().map(|place| place.peer).collect();
        Placement { order, copies, enough: copies.min(majority), wanted, bandwidths: Vec::new() }
    }

    /// Those that hold it.
    pub fn holders(&self) -> &[Peer] {
        &self.order[..self.copies.min(self.order.len())]
    }

    pub fn has(&self, peer: &Peer) -> bool {
        self.holders().contains(peer)
    }

    /// All but one, in the order in which they are asked.
    pub fn others(&self, me: &Peer) -> Vec<Peer> {
        self.order.iter().filter(|peer| *peer != me).cloned().collect()
    }
}

/// How many parts of their locations two replicas share, from the largest on. One that does not say
/// where it is shares nothing.
fn shared(one: &Place, other: &Place) -> usize {
    let parts = one.location.split('/').zip(other.location.split('/'));
    parts.take_while(|(one, other)| !one.is_empty() && one == other).count()
}

impl Context {
    /// All replicas, with what this one has found out of them.
    pub(super) fn places(&self) -> Vec<Place> {
        let lost = self.lost.lock();
        let mut places = self.peers.places();
        places.iter_mut().for_each(|place| place.is_lost = lost.contains(&place.peer.name));
        places
    }

    /// Who shall hold a node's repository. `writer`: who writes its next snapshot, if one is
    /// written.
    pub(super) fn placement(
        &self,
        node: &str,
        repository: FileId,
        writer: Option<&Peer>,
        places: Vec<Place>,
    ) -> Result<Placement, Error> {
        let writer = match writer {
            Some(writer) => Some(writer.name.clone()),
            None => self.last_writer(node)?,
        };
        let Terms { host, copies, bandwidths } = self.catalogue.terms(node)?;
        let first: Vec<_> = host.into_iter().chain(writer).collect();
        let majority = self.peers.majority();
        let placement = Placement::new(repository, node, &first, copies, majority, places);
        Ok(Placement { bandwidths, ..placement })
    }

    fn last_writer(&self, node: &str) -> Result<Option<String>, Error> {
        let names = self.catalogue.snapshots(node)?;
        let manifest =
            |name: String| Manifest::from_json(&self.catalogue.manifest(node, &name).ok()?).ok();
        Ok(names.into_iter().rev().find_map(manifest).map(|manifest| manifest.writer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::peers::Here;
    use crate::tree::ReplicaId;
    use std::collections::BTreeMap;

    fn places(locations: &[&str]) -> Vec<Place> {
        let place = |(number, location): (usize, &&str)| {
            let id = ReplicaId(number as u64 + 1);
            let peer = Peer { id, name: format!("r{number}") };
            Place { location: (*location).to_owned(), ..Place::of(peer) }
        };
        locations.iter().enumerate().map(place).collect()
    }

    fn holders(number: u64, copies: Option<usize>, places: Vec<Place>) -> Vec<String> {
        let (id, majority) = (FileId::of(&number.to_le_bytes()), places.len() / 2 + 1);
        let placement = Placement::new(id, "web1", &[], copies, majority, places);
        placement.holders().iter().map(|peer| peer.name.clone()).collect()
    }

    #[test]
    fn a_number_that_nobody_said_is_three_or_a_majority() {
        for (replicas, copies) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 3), (6, 4), (7, 4)] {
            assert_eq!(holders(0, None, places(&vec![""; replicas])).len(), copies);
        }
        assert_eq!(holders(0, Some(2), places(&[""; 5])).len(), 2);
        assert_eq!(holders(0, Some(7), places(&[""; 3])).len(), 3);
        let placement =
            |copies| Placement::new(FileId::of(b""), "web1", &[], copies, 3, places(&[""; 5]));
        assert_eq!([1, 2, 5].map(|copies| placement(Some(copies)).enough), [1, 2, 3]);
    }

    #[test]
    fn each_has_its_share_and_a_new_one_moves_no_more() {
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
    fn the_writer_is_first_and_who_cannot_is_last() {
        let order = |change: &dyn Fn(&mut Vec<Place>)| {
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
            let here = Here { full: true, ..Here::default() };
            places[second].has.insert("web1".into(), here);
        });
        assert_eq!(full, lost);
        assert_eq!(order(&|places| places[2].is_lost = true)[4], "r2");
    }
}
