//! The bindings as one daemon passes them to the next: all of them at a handover, and those of
//! `--reregister` directories also in the state file.
//!
//! The order of the fields is part of both formats.

use super::Ephemerals;
use super::bindings::{Binding, Bindings, Entry, Occupant};
use super::copy::EntryCopy;
use crate::mount::holdings::EntryOwner;
use crate::procfs::sighting::Sighting;
use crate::tree::{Ino, SessionId, Tree};
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The process-bound entries of a mount. Leases are in the tree.
#[derive(Default, Encode, Decode)]
pub(crate) struct SavedEphemerals {
    bindings: Vec<SavedBinding>,
}

#[derive(Encode, Decode)]
struct SavedBinding {
    parent: u64,
    name: Vec<u8>,
    occupant: SavedOccupant,
    successor: Option<SavedOccupant>,
    bound_at: u64,
    /// Empty if the last owner has exited, and the entry is still to be removed.
    owners: Vec<SavedOwner>,
    copy: Option<Arc<EntryCopy>>,
}

#[derive(Encode, Decode)]
struct SavedOccupant {
    ino: u64,
    session: u64,
}

#[derive(Clone, Encode, Decode)]
struct SavedOwner {
    pid: u32,
    /// A time since boot at which the process was running.
    seen_at: Duration,
}

impl Ephemerals {
    /// Binds the entries of a resumed session to the processes in its holdings. An entry without
    /// one is removed: its creator got no reply, or has exited.
    pub(in crate::mount) fn recover(
        self: &Arc<Self>,
        tree: &Tree,
        session: SessionId,
        owners: &[EntryOwner],
    ) {
        let mut by_entry: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for EntryOwner { parent, ino, process, .. } in owners {
            let owner = SavedOwner { pid: process.pid, seen_at: process.at };
            by_entry.entry((*parent, *ino)).or_default().push(owner);
        }

        let mut saved = SavedEphemerals::default();
        for (parent, name) in tree.bound_entries(session) {
            let entry = Entry { parent, name };
            let occupant = entry.occupant(tree).expect("the session owns the entry");
            if self.bound.lock().entries.get(&entry).is_none_or(|it| it.occupant != occupant) {
                let owners = by_entry.get(&(parent, occupant.ino)).cloned().unwrap_or_default();
                let binding = SavedBinding::of(&entry, &Binding::new(occupant, tree.zxid()));
                saved.bindings.push(SavedBinding { owners, ..binding });
            }
        }
        self.restore(saved);
    }

    /// Returns the state for the next daemon. This one reregisters nothing afterward.
    pub(in crate::mount) fn save(&self) -> SavedEphemerals {
        let mut bound = self.bound.lock();
        bound.is_handed_over = true;
        let mut saved = SavedEphemerals::of(&bound, |_| true);

        let tree = self.core.cluster.tree();
        for (entry, occupant) in &bound.ended {
            if entry.occupant(&tree) == Some(*occupant) && !bound.entries.contains_key(entry) {
                saved.bindings.push(SavedBinding::of(entry, &Binding::new(*occupant, tree.zxid())));
            }
        }
        saved
    }

    /// Adds the bindings of the previous daemon, in place of older ones from the state file. Does
    /// not block: names and processes are checked once the mount is served and has a session.
    pub(in crate::mount) fn restore(self: &Arc<Self>, saved: SavedEphemerals) {
        self.update(|bound| {
            saved.bindings.into_iter().for_each(|binding| binding.add_to(bound));
            bound.needs_reconciling = true;
        });
    }
}

impl SavedEphemerals {
    pub(super) fn of(bound: &Bindings, selects: fn(&Binding) -> bool) -> SavedEphemerals {
        let selected = bound.entries.iter().filter(|(_, binding)| selects(binding));
        let bindings = selected.map(|(entry, binding)| SavedBinding::of(entry, binding));
        SavedEphemerals { bindings: bindings.collect() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bindings.is_empty()
    }
}

impl SavedBinding {
    fn of(entry: &Entry, binding: &Binding) -> SavedBinding {
        let occupant = |it: Occupant| SavedOccupant { ino: it.ino.0, session: it.session.0 };
        let processes = binding.owners.iter().map(|owner| owner.process);

        SavedBinding {
            parent: entry.parent.0,
            name: entry.name.to_vec(),
            occupant: occupant(binding.occupant),
            successor: binding.successor.map(occupant),
            bound_at: binding.bound_at,
            owners: processes.map(|it| SavedOwner { pid: it.pid, seen_at: it.at }).collect(),
            copy: binding.copy.clone(),
        }
    }

    fn add_to(self, bound: &mut Bindings) {
        let occupant =
            |it: SavedOccupant| Occupant { ino: Ino(it.ino), session: SessionId(it.session) };
        let entry = Entry { parent: Ino(self.parent), name: self.name.into() };
        let is_newer = |known: &Binding| known.bound_at > self.bound_at;
        if bound.entries.get(&entry).is_some_and(is_newer) {
            return;
        }

        let mut binding = Binding::new(occupant(self.occupant), self.bound_at);
        binding.successor = self.successor.map(occupant);

        let sources = vec![binding.occupant.ino];
        bound.insert(&entry, binding);
        bound.set_copy(&entry, self.copy, sources);

        let processes = self.owners.iter().map(|it| Sighting { pid: it.pid, at: it.seen_at });
        for process in processes.chain(self.owners.is_empty().then_some(Sighting::EXITED)) {
            let owner = bound.add_owner(&entry, process);
            bound.inherited.push((entry.clone(), owner));
        }
    }
}
