//! Snapshots that need files which no replica has: they are `bad` without anybody reading them, and
//! what they were once the files are back.

use super::Context;
use super::catalogue::newest_first;
use super::files::FileId;
use super::ledger::Key;
use super::manifest::{Manifest, State, Verified, timestamp};
use super::repository::Repository;
use super::restore::Target;
use super::tally::Tally;
use super::verify::{Wanted, verify};
use crate::error::Error;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How the reason of such a snapshot ends.
const WHY: &str = "in files that no replica has";

impl Context {
    /// So many parts of it are nowhere.
    pub(super) fn note_loss(&self, manifest: &mut Manifest, lost: u64) {
        let (at, replica) = (timestamp(Timestamp::now()), self.peers.me().name);
        manifest.note(Verified { at, replica, lost, before: None }, WHY);
    }
}

/// What a judgement goes by: while that is the same, so is the judgement.
#[derive(Default, PartialEq)]
struct Doubts {
    /// Files that should be here, and are nowhere or, of snapshots, not here.
    files: BTreeSet<Key>,
    /// Snapshots of which something was lost when they were last looked at, by whomever,
    snapshots: BTreeSet<FileId>,
    /// and, if there are any, the indexes here: a new one may name what was stored again.
    indexes: BTreeSet<FileId>,
}

impl Doubts {
    fn of(context: &Context, host: &str, repository: &Repository) -> Result<Doubts, Error> {
        let (store, condemned) = (&repository.store, repository.store.going().condemned());
        let mut doubts = Doubts { files: store.ledger().lost(), ..Doubts::default() };
        for (_, manifest) in newest_first(&*context.catalogue, host)? {
            let own = manifest.files.iter().filter(|file| !condemned.contains(&file.id));
            let own = own.map(|file| (file.kind, file.id));
            doubts.files.extend(own.filter(|(kind, id)| !store.has(*kind, *id)));
            if manifest.verified.is_some_and(|verified| verified.lost > 0) {
                doubts.snapshots.insert(manifest.snapshot);
            }
        }
        if !doubts.snapshots.is_empty() {
            doubts.indexes = store.indexes()?;
        }
        Ok(doubts)
    }
}

/// What this replica has found of one repository.
#[derive(Default)]
pub struct Losses {
    judged: Doubts,
    /// How many parts each snapshot lacks, as it is seen from here.
    lacks: BTreeMap<FileId, u64>,
}

impl Losses {
    /// Has each manifest say whether its files are there.
    ///
    /// # Errors
    /// If somebody does not answer who may have them.
    pub fn judge(
        &mut self,
        context: &Context,
        host: &str,
        repository: &Arc<Repository>,
    ) -> Result<(), Error> {
        let doubts = Doubts::of(context, host, repository)?;
        if doubts == Doubts::default() {
            *self = Losses::default();
        } else if doubts != self.judged {
            self.lacks = self.look(context, host, repository, &doubts)?;
            self.judged = doubts;
        }
        Ok(())
    }

    /// [`Losses::lacks`] as it is now.
    fn look(
        &self,
        context: &Context,
        host: &str,
        repository: &Arc<Repository>,
        doubts: &Doubts,
    ) -> Result<BTreeMap<FileId, u64>, Error> {
        // In this order: files come before their manifest.
        let manifests: Vec<_> = newest_first(&*context.catalogue, host)?.collect();
        let mut files = &repository.store.files()? | &repository.in_bucket()?;
        for inventory in repository.inventories() {
            files.extend(inventory?.files());
        }
        if doubts.snapshots.is_empty() && doubts.files.is_subset(&files) {
            return Ok(BTreeMap::new());
        }
        let snapshots: Vec<_> = manifests.iter().map(|(_, it)| it.snapshot).collect();
        let lacks = context.engine.lacks(repository, &snapshots, &files)?;
        let me = context.peers.me().name;
        for ((name, manifest), &lost) in manifests.iter().zip(&lacks) {
            // Another replica has read all of it in spite of this, out of its own damaged file.
            let is_refuted = self.lacks.get(&manifest.snapshot) == Some(&lost)
                && manifest.verified.as_ref().is_some_and(|it| it.replica != me);
            if lost > 0 && manifest.state != State::Bad && !is_refuted {
                log::error!("backup of {host}: {name} is bad: {lost} parts of it are {WHY}");
                context.catalogue.amend(host, name, &|it| context.note_loss(it, lost))?;
            } else if lost == 0 && doubts.snapshots.contains(&manifest.snapshot) {
                let whole = Target::whole(host, name);
                verify(context, &whole, &Wanted::default(), &Tally::default())?;
            }
        }
        Ok(snapshots.into_iter().zip(lacks).collect())
    }
}
