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
use std::collections::BTreeSet;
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
pub struct Doubts {
    /// Files that should be here, and are nowhere or, of snapshots, not here.
    files: BTreeSet<Key>,
    /// Snapshots that are bad for such a reason.
    snapshots: BTreeSet<FileId>,
}

impl Doubts {
    pub fn of(context: &Context, host: &str, repository: &Repository) -> Result<Doubts, Error> {
        let (store, condemned) = (&repository.store, repository.store.going().condemned());
        let mut doubts = Doubts { files: store.ledger().lost(), ..Doubts::default() };
        for (_, manifest) in newest_first(&*context.catalogue, host)? {
            let own = manifest.files.iter().filter(|file| !condemned.contains(&file.id));
            let own = own.map(|file| (file.kind, file.id));
            doubts.files.extend(own.filter(|(kind, id)| !store.has(*kind, *id)));
            if manifest.reason.is_some_and(|reason| reason.ends_with(WHY)) {
                doubts.snapshots.insert(manifest.snapshot);
            }
        }
        Ok(doubts)
    }

    /// Has each manifest say whether its files are there.
    ///
    /// # Errors
    /// If somebody does not answer who may have them.
    pub fn judge(
        &self,
        context: &Context,
        host: &str,
        repository: &Arc<Repository>,
    ) -> Result<(), Error> {
        if *self == Doubts::default() {
            return Ok(());
        }
        // In this order: files come before their manifest.
        let manifests: Vec<_> = newest_first(&*context.catalogue, host)?.collect();
        let mut files = &repository.store.files()? | &repository.in_bucket()?;
        for inventory in repository.inventories() {
            files.extend(inventory?.files());
        }
        if self.snapshots.is_empty() && self.files.is_subset(&files) {
            return Ok(());
        }
        let snapshots: Vec<_> = manifests.iter().map(|(_, it)| it.snapshot).collect();
        let lacks = context.engine.lacks(repository, &snapshots, &files)?;
        for ((name, manifest), lost) in manifests.iter().zip(lacks) {
            if lost > 0 && manifest.state != State::Bad {
                log::error!("backup of {host}: {name} is bad: {lost} parts of it are {WHY}");
                context.catalogue.amend(host, name, &|it| context.note_loss(it, lost))?;
            } else if lost == 0 && self.snapshots.contains(&manifest.snapshot) {
                let whole = Target::whole(host, name);
                verify(context, &whole, &Wanted::default(), &Tally::default())?;
            }
        }
        Ok(())
    }
}
