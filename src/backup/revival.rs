//! Snapshots that stay and need what only indexes name that go: they were held, or rebuilt, after a
//! prune, or written during one. Nobody copies or misses what goes, so that is named anew.
//!
//! Each replica that has the key and a copy sees to it, whatever the rules say and whether or not
//! the node's host is there. It only adds: it does no harm if several do it, or a prune runs.

use super::Context;
use super::catalogue::newest_first;
use super::files::{FileId, FileKind};
use super::manifest::{Note, Pruned, timestamp};
use super::prune::ToPeers;
use super::replicate::Replication;
use super::repository::Repository;
use crate::error::Error;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What was looked at of one repository: that takes to read all directories of the snapshots.
#[derive(Default)]
pub struct Revival {
    /// The indexes that go, and that some replica had.
    going: BTreeSet<FileId>,
    /// The snapshots that need nothing of these alone.
    apart: BTreeSet<FileId>,
}

impl Revival {
    /// Looks at the snapshots that stay, as far as that was not done.
    pub fn look(
        &mut self,
        context: &Context,
        host: &str,
        repository: &Arc<Repository>,
    ) -> Result<(), Error> {
        // In this order: a snapshot is marked before its indexes go, and files come before either.
        let condemned = repository.store.going().condemned();
        if condemned.is_empty() {
            return Ok(());
        }
        let staying = newest_first(&*context.catalogue, host)?.filter(|(_, it)| it.going.is_none());
        let mut staying: BTreeSet<_> = staying.map(|(_, it)| it.snapshot).collect();
        let mut files = repository.store.files()?;
        let inventories = repository.inventories();
        inventories.iter().flatten().for_each(|it| files.extend(it.files()));
        staying.retain(|id| files.contains(&(FileKind::Snapshot, *id)));
        let going = condemned.iter().filter(|id| files.contains(&(FileKind::Index, **id)));
        let going: BTreeSet<_> = going.copied().collect();
        if !going.is_subset(&self.going) {
            self.apart.clear();
        }
        self.going = going;
        let snapshots = Vec::from_iter(&staying - &self.apart);
        if self.going.is_empty() || snapshots.is_empty() {
            return Ok(());
        }
        let mut rest = files.clone();
        rest.retain(|(_, id)| !self.going.contains(id));
        let lacks = context.engine.lacks(repository, &snapshots, &rest)?;
        let needy = snapshots.iter().zip(lacks).filter(|(_, lacks)| *lacks > 0);
        let needy: Vec<_> = needy.map(|(id, _)| *id).collect();
        if !needy.is_empty() {
            self.name_anew(context, host, repository, &needy, &files)?;
        }
        // Who is silent may have more of them.
        if inventories.iter().any(Result::is_err) {
            staying.retain(|id| !needy.contains(id));
        }
        self.apart = staying;
        Ok(())
    }

    fn name_anew(
        &self,
        context: &Context,
        host: &str,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        files: &BTreeSet<(FileKind, FileId)>,
    ) -> Result<(), Error> {
        let Context { catalogue, engine, peers, config, .. } = context;
        let done = Note { at: timestamp(catalogue.now()?), by: peers.me().name };
        let placement = context.placement(host, repository.id(), None, context.places())?;
        let replication = Replication::start(repository, &placement, &peers.me())?;
        let follower = Arc::new(ToPeers(replication.queue()));
        let indexes = engine.revive(repository, snapshots, &self.going, files, follower)?;
        if indexes.is_empty() {
            return Ok(());
        }
        log::info!("backup of {host}: what was to go is needed again, and stays");
        let mut needs = Vec::new();
        for index in &indexes {
            needs
                .extend(engine.packs(repository, index.id)?.iter().map(|id| (FileKind::Pack, *id)));
        }
        needs.extend(indexes.iter().map(|index| (index.kind, index.id)));
        // Whoever has not all of it by now misses it once he has the record.
        let vouched = repository.vouch(&needs);
        if vouched.is_ok() {
            replication.finish(needs, placement.enough, config.straggler);
        }
        let pruned = Pruned { indexes, ..Pruned::new(repository.id(), done) };
        catalogue.record_pruned(host, &pruned).and(vouched.map(drop))
    }
}
