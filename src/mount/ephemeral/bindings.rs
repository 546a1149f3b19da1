//! The table of process-bound entries, and how it follows the tree.
//!
//! A binding ends with its name. The exception is a binding with a copy whose session has ended: it
//! stays until the entry is created again, its processes exit, or the name is found taken.

use super::copy::{BYTES_MAX, EntryCopy, INODES_MAX};
use crate::cluster::Cluster;
use crate::mount::handles::Handles;
use crate::mount::holdings::{EntryOwner, Record, RecordId};
use crate::procfs::exit_watch::ProcessWatch;
use crate::procfs::sighting::Sighting;
use crate::tree::{Batch, Change, Ino, Name, SessionId, Tree, Zxid};
use crate::util::escape;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

/// The first process-watch key used here. Lower keys are the inode numbers of tickets.
const FIRST_KEY: u64 = 1 << 63;

/// The number of recently removed entries that are remembered.
const ENDED_MAX: usize = 256;

/// A directory entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub parent: Ino,
    pub name: Name,
}

/// The inode of an entry, and the session that owns the entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Occupant {
    pub ino: Ino,
    pub session: SessionId,
}

impl Entry {
    /// Returns `None` if the entry is missing or has no owner.
    pub fn occupant(&self, tree: &Tree) -> Option<Occupant> {
        tree.owned(self.parent, &self.name).map(|(ino, session)| Occupant { ino, session })
    }

    /// Returns the entry's path, escaped for the log.
    pub fn shown(&self, tree: &Tree) -> String {
        let directory = tree.path(self.parent).unwrap_or_default();
        let path = [&directory[..], b"/", &self.name].concat();
        escape::line(String::from_utf8_lossy(&path))
    }
}

/// The processes that keep an entry alive. It is removed when the last of them exits.
pub(super) struct Binding {
    pub occupant: Occupant,
    /// The tree's zxid when the entry was bound.
    pub bound_at: Zxid,
    pub owners: Vec<Owner>,
    /// Set if the entry is to be created again after a lost session.
    pub copy: Option<Arc<EntryCopy>>,
    /// The new inode that is being renamed to the entry.
    pub successor: Option<Occupant>,
    /// The inodes whose changes outdate `copy`.
    sources: Vec<Ino>,
    /// Whether the occupant's session has ended. A removal is then the cluster's, not a user's.
    is_lost: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Owner {
    /// The key in the process watch.
    pub key: u64,
    pub process: Sighting,
}

impl Binding {
    pub fn new(occupant: Occupant, bound_at: Zxid) -> Binding {
        Binding {
            occupant,
            bound_at,
            owners: Vec::new(),
            copy: None,
            successor: None,
            sources: Vec::new(),
            is_lost: false,
        }
    }
}

/// The entries that are removed when their process ends. An entry that was moved elsewhere no
/// longer belongs to that process.
pub(super) struct Bindings {
    pub entries: BTreeMap<Entry, Binding>,
    /// The most recently removed entries, newest first. A restarted service may have just looked
    /// one up.
    pub ended: VecDeque<(Entry, Occupant)>,
    /// The owners that an earlier daemon has seen, and this one does not watch yet.
    pub inherited: Vec<(Entry, Owner)>,
    /// Whether [`Bindings::reconcile`] is due, because changes were missed or a session has ended.
    pub needs_reconciling: bool,
    /// Whether a binding with a copy has changed since the state file was written.
    pub needs_storing: bool,
    handles: Arc<Handles>,
    /// Whether the next daemon has taken over the table.
    pub is_handed_over: bool,
    /// Shared with `Tickets`; see [`FIRST_KEY`].
    pub exit_watch: Arc<ProcessWatch>,
    /// The inverse of [`Binding::sources`].
    by_source: HashMap<Ino, BTreeSet<Entry>>,
    /// The number of process-watch keys issued so far.
    keys_issued: u64,
}

impl Bindings {
    pub fn new(handles: &Arc<Handles>, exit_watch: &Arc<ProcessWatch>) -> Bindings {
        Bindings {
            entries: BTreeMap::new(),
            ended: VecDeque::new(),
            inherited: Vec::new(),
            needs_reconciling: false,
            needs_storing: false,
            handles: Arc::clone(handles),
            is_handed_over: false,
            exit_watch: Arc::clone(exit_watch),
            by_source: HashMap::new(),
            keys_issued: 0,
        }
    }

    /// Adds a binding in place of any other of that entry.
    pub fn insert(&mut self, entry: &Entry, binding: Binding) {
        self.remove(entry);
        self.entries.insert(entry.clone(), binding);
    }

    pub fn remove(&mut self, entry: &Entry) {
        self.set_copy(entry, None, Vec::new());
        for owner in self.entries.remove(entry).into_iter().flat_map(|binding| binding.owners) {
            self.unwatch(owner.key);
        }
    }

    /// Adds an owner to an entry, which must be bound. The caller starts to watch it.
    pub fn add_owner(&mut self, entry: &Entry, process: Sighting) -> Owner {
        self.keys_issued += 1;
        let owner = Owner { key: FIRST_KEY + self.keys_issued, process };

        let binding = self.entries.get_mut(entry).expect("only a bound entry gets an owner");
        binding.owners.push(owner);
        let ino = binding.occupant.ino;
        let record = EntryOwner { key: owner.key, parent: entry.parent, ino, process };
        self.handles.holdings().set(Record::Owner(record));
        self.needs_storing |= binding.copy.is_some();
        owner
    }

    /// Removes the owner with `key`. If that was the last one, ends the binding and returns the
    /// occupant, which the caller must remove from the tree.
    pub fn remove_owner(&mut self, entry: &Entry, key: u64) -> Option<Occupant> {
        self.unwatch(key);
        let binding = self.entries.get_mut(entry)?;
        binding.owners.retain(|owner| owner.key != key);
        if !binding.owners.is_empty() {
            return None;
        }

        let occupant = binding.occupant;
        self.remove(entry);
        self.ended.truncate(ENDED_MAX - 1);
        self.ended.push_front((entry.clone(), occupant));
        Some(occupant)
    }

    pub fn unwatch(&self, key: u64) {
        self.exit_watch.forget(key);
        self.handles.holdings().remove(RecordId::Owner(key));
    }

    pub fn has_just_ended(&self, ino: Ino) -> bool {
        self.ended.iter().any(|(_, occupant)| occupant.ino == ino)
    }

    /// Applies a batch of the change feed.
    pub fn follow(&mut self, batch: &Batch, cluster: &dyn Cluster) {
        if self.entries.is_empty() {
            return;
        }
        self.needs_reconciling |= batch.reset;

        let mut outdated = BTreeSet::new();
        for applied in &batch.applied {
            // This may be a change of a directory's options.
            if let [Change::Attributes { ino }] = applied.changes[..] {
                let first = Entry { parent: ino, name: Name::default() };
                let entries = self.entries.range(first..).map(|(entry, _)| entry);
                outdated.extend(entries.take_while(|entry| entry.parent == ino).cloned());
            }
            for change in &applied.changes {
                self.follow_change(change, applied.zxid);
                let copied = change.touched().filter_map(|ino| self.by_source.get(&ino));
                outdated.extend(copied.flatten().cloned());
            }
        }

        for entry in &outdated {
            self.refresh_copy(entry, &cluster.tree());
        }
    }

    fn follow_change(&mut self, change: &Change, zxid: Zxid) {
        let (parent, name, old, new) = match change {
            Change::Removed { parent, name, ino } => (parent, name, Some(*ino), None),
            Change::Added { parent, name, ino } => (parent, name, None, Some(*ino)),
            Change::Replaced { parent, name, old, new } => (parent, name, Some(*old), Some(*new)),
            Change::SessionEnded { session } => {
                for binding in self.entries.values_mut() {
                    binding.is_lost |= binding.occupant.session == *session;
                }
                return;
            }
            _ => return,
        };

        let entry = Entry { parent: *parent, name: name.clone() };
        let Some(binding) = self.entries.get(&entry).filter(|it| it.bound_at < zxid) else {
            return;
        };

        // Other inodes of that name decide nothing: the previous daemon may have reregistered the
        // entry without recording it.
        let is_deliberate = old == Some(binding.occupant.ino) && !binding.is_lost;
        if binding.successor.is_some_and(|successor| new == Some(successor.ino)) {
            self.promote(&entry, zxid);
        } else if is_deliberate || binding.copy.is_none() {
            self.remove(&entry);
        } else {
            self.needs_reconciling = true;
        }
    }

    /// Binds the entry's successor, which has the name at `zxid`, to the same processes.
    fn promote(&mut self, entry: &Entry, zxid: Zxid) {
        let binding = self.entries.get_mut(entry).expect("the caller has found the binding");
        binding.occupant = binding.successor.take().expect("the caller has found the successor");
        binding.bound_at = zxid;
        binding.is_lost = false;

        let copy = binding.copy.clone();
        let sources = vec![binding.occupant.ino];
        self.set_copy(entry, copy, sources);
        self.needs_storing = true;
    }

    /// Compares a binding with a current tree, and drops it if its name has changed. Returns
    /// whether the entry must be created again.
    pub fn reconcile(&mut self, entry: &Entry, tree: &Tree) -> bool {
        let found = entry.occupant(tree);
        if found.is_some() && self.entries.get(entry).is_some_and(|it| it.successor == found) {
            self.promote(entry, tree.zxid());
        }
        self.refresh_copy(entry, tree);

        let Some(binding) = self.entries.get_mut(entry) else { return false };
        binding.is_lost = tree.client_of(binding.occupant.session).is_none();
        if found == Some(binding.occupant) {
            return false;
        }

        let is_due = binding.is_lost
            && binding.copy.as_ref().is_some_and(|copy| copy.cluster == tree.cluster())
            && tree.reregisters(entry.parent)
            && tree.lookup(entry.parent, &entry.name).is_err();
        if !is_due {
            self.remove(entry);
        }
        is_due
    }

    /// Takes, updates or drops the entry's copy, as its directory's options require.
    pub fn refresh_copy(&mut self, entry: &Entry, tree: &Tree) {
        let Some(binding) = self.entries.get(entry) else { return };
        let ino = binding.occupant.ino;
        let is_present = entry.occupant(tree) == Some(binding.occupant);
        let is_readable = match &binding.copy {
            None => is_present,
            // A restarted daemon begins with an older tree.
            Some(copy) if tree.zxid() < copy.zxid || tree.cluster() != copy.cluster => false,
            // A removed file keeps its data until it is freed. A removed directory is emptied.
            Some(_) => is_present || tree.attributes(ino).is_some_and(|it| it.is_file()),
        };
        if !is_readable {
            return;
        }
        // A claim returns to its queue instead.
        if !tree.reregisters(entry.parent) || tree.is_claimed(ino) {
            return self.set_copy(entry, None, Vec::new());
        }

        let mut sources = Vec::new();
        let copy = EntryCopy::take(tree, ino, &mut sources);
        if copy.is_none() && (binding.copy.is_some() || binding.sources.is_empty()) {
            log::warn!(
                "{} will not be reregistered: it has a fence, or more than {INODES_MAX} inodes or \
                 {BYTES_MAX} bytes",
                entry.shown(tree)
            );
        }

        // The renewal of a lease changes nothing that has to be stored.
        let copy = copy.map(|new| match &binding.copy {
            Some(old) if old.nodes == new.nodes => Arc::clone(old),
            _ => Arc::new(new),
        });
        self.set_copy(entry, copy, sources);
    }

    /// Sets the entry's copy, and the inodes whose changes outdate it.
    pub fn set_copy(&mut self, entry: &Entry, copy: Option<Arc<EntryCopy>>, sources: Vec<Ino>) {
        let Some(binding) = self.entries.get_mut(entry) else { return };
        self.needs_storing |= binding.copy != copy;
        binding.copy = copy;

        for former in std::mem::replace(&mut binding.sources, sources) {
            let entries = self.by_source.entry(former).or_default();
            entries.remove(entry);
            if entries.is_empty() {
                self.by_source.remove(&former);
            }
        }
        for source in &binding.sources {
            self.by_source.entry(*source).or_default().insert(entry.clone());
        }
    }
}
