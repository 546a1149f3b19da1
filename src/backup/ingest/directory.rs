//! Turns the listing of a `backup` directory into a snapshot, on the caller's thread.

use super::gate::{Findings, Shrinking};
use super::key_search::KeySearch;
use super::stream::StreamIngest;
use super::writer::Writer;
use crate::backup::catalog::{Catalog, directories};
use crate::backup::engine::{ArchivedDirectory, DirectorySource, Label};
use crate::backup::error::error_text;
use crate::backup::metrics::Metrics;
use crate::backup::model::manifest::{Manifest, Missed};
use crate::backup::model::stored_text::CLUSTER_KEY;
use crate::backup::model::whole_directory::{NameSum, WholeDirectory, open_failures};
use crate::backup::strategy::StorageOptions;
use crate::backup_api::directory::{DirectoryListing, Work};
use crate::backup_api::streams::{DirectoryOutcome, StoredStream};
use crate::error::Error;
use crate::tree::Kind;
use crate::util::threads::Shutdown;
use jiff::Timestamp;
use rustix::io::Errno;
use std::io::{self, Read};

/// A `backup` directory that is to be stored.
pub(crate) struct NewDirectory<'a> {
    pub node: &'a str,
    pub writer: Writer,
    pub form: StorageOptions,
    /// Whether it is suspect if it is drastically smaller than the last snapshot.
    pub guards_size: bool,
    pub listing: &'a DirectoryListing,
}

impl StreamIngest {
    /// See [`crate::backup_api::streams::StreamStore::store_directory`].
    pub(crate) fn store_directory(
        &self,
        new: &NewDirectory<'_>,
        data: &mut dyn Read,
    ) -> io::Result<DirectoryOutcome> {
        let to_errno = |error: Error| io::Error::from_raw_os_error(error.errno());
        self.check_node(new.node)?;
        if new.writer.is_outsider(&*self.catalog, new.node).map_err(to_errno)? {
            return Err(Errno::ACCESS.into());
        }
        if !self.write_locks.try_add_writer(new.node) {
            return Err(Errno::BUSY.into());
        }

        self.write_locks.wait(new.node);
        let outcome = self.commit_directory(new, data);
        self.write_locks.remove_writer(new.node);

        if !matches!(outcome, Ok(DirectoryOutcome::Lacks(_))) {
            self.metrics.ended(outcome.is_ok());
        }
        outcome.map_err(|error| {
            log::error!("backup of {}: no snapshot was created: {error}", new.node);
            self.on_abort.get().inspect(|on_abort| on_abort(new.node, &error_text(&error)));
            to_errno(error)
        })
    }

    fn commit_directory(
        &self,
        new: &NewDirectory<'_>,
        data: &mut dyn Read,
    ) -> Result<DirectoryOutcome, Error> {
        let NewDirectory { node, ref writer, form, guards_size, listing } = *new;
        let catalog = &*self.catalog;

        // Reading the cluster's time also makes the catalog current.
        let now = catalog.now()?;
        let previous = directories::newest(catalog, node, |_| true)?;
        let last_good = directories::newest(catalog, node, Manifest::is_whole)?;
        let ahead_of_tree = directories::ahead_of_tree(catalog, node)?;
        let parents = Vec::from_iter(previous.iter().chain(&last_good).map(|it| it.snapshot));

        let started = Timestamp::now();
        let commit = self.committer.begin(node, started)?;
        let label = Label { host: node.to_owned(), started, form };
        let mut input = Input {
            data,
            shutdown: self.threads.shutdown(),
            metrics: &self.metrics,
            key_search: self.bulk.get().map(|bulk| KeySearch::new(bulk.keyring().signs())),
            has_cluster_key: false,
        };

        let source = DirectorySource { listing, data: &mut input, parents: &parents };
        let stored =
            self.engine.archive_directory(&commit.repository, source, &label, commit.observer());
        let stored = commit.check().and(stored).inspect_err(|error| commit.roll_back(error))?;
        let ArchivedDirectory { archived, tree, aside, new_data } = match stored {
            Ok(stored) => stored,
            Err(lacking) => return Ok(DirectoryOutcome::Lacks(lacking)),
        };

        let shares_name = writer.shares_name(catalog, node)?;
        let manifest = commit.finish(&archived, tree, None, |draft| {
            let earlier = Earlier { previous: previous.as_ref(), last_good: last_good.as_ref() };
            let facts = WholeDirectory { aside, ..earlier.facts(catalog, listing, draft, now) };
            let flaw = listing.work.flaw_beside(&facts.failures);
            let losses = Vec::from_iter(loss_by_recovery(ahead_of_tree.as_ref(), &listing.work));

            draft.writer.clone_from(&writer.name);
            draft.certificate = writer.certificate;
            draft.shares_name = shares_name;
            draft.expanded = Some(listing.entries.len() as u64);
            draft.directory = true;
            draft.whole_directory = Some(facts);

            let warnings = Vec::from_iter(input.has_cluster_key.then(|| CLUSTER_KEY.to_owned()));
            Findings {
                flaw,
                losses,
                warnings,
                shrinking: Shrinking::of(form, guards_size),
                ..Findings::default()
            }
        })?;

        super::stream::report(&manifest);
        Ok(DirectoryOutcome::Stored(StoredStream::of(&manifest), new_data))
    }
}

/// A recovery can bring back a snapshot that is newer than the directory. Nothing is lost if each
/// run begins by emptying that.
fn loss_by_recovery(ahead_of_tree: Option<&Manifest>, work: &Work) -> Option<Missed> {
    let is_behind = ahead_of_tree.is_some_and(|it| !(work.has_emptied && it.has_emptied()));
    is_behind.then(|| Missed { path: "/".into(), why: directories::BEHIND_SNAPSHOTS.into() })
}

/// The directory's snapshots before a new one.
struct Earlier<'a> {
    previous: Option<&'a Manifest>,
    last_good: Option<&'a Manifest>,
}

impl Earlier<'_> {
    fn facts(
        &self,
        catalog: &dyn Catalog,
        DirectoryListing { entries, work, .. }: &DirectoryListing,
        new: &Manifest,
        now: Timestamp,
    ) -> WholeDirectory {
        let open = self.previous.map(|it| directories::open_failures(catalog, it));
        let failures = open_failures(open.unwrap_or_default(), work, &new.name(), now.as_second());

        let last_good = self.last_good.filter(|_| !work.counts_as_backup());
        let has_no_more_names = |it: &&Manifest| {
            it.whole_directory.as_ref().is_some_and(|facts| facts.names.is_within(entries))
        };

        WholeDirectory {
            files: entries.iter().filter(|it| it.kind != Kind::Directory).count() as u64,
            command: work.command,
            lacks_flag: work.lacks_flag,
            has_emptied: work.has_emptied,
            has_good_work: !work.written.is_empty(),
            failures,
            last_written: last_good.map(|it| it.last_written().to_owned()),
            aside: None,
            names: NameSum::of(entries),
            extends: self.previous.filter(has_no_more_names).map(|it| it.snapshot),
        }
    }
}

/// The data of the new files.
struct Input<'a> {
    data: &'a mut dyn Read,
    shutdown: &'a Shutdown,
    metrics: &'a Metrics,
    key_search: Option<KeySearch>,
    has_cluster_key: bool,
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.shutdown.is_stopping() {
            return Err(io::Error::other("keepfs is stopping"));
        }

        let length = self.data.read(buffer)?;
        self.metrics.add_written(length as u64);
        self.has_cluster_key |= self.key_search.take_if(|it| it.finds(&buffer[..length])).is_some();
        Ok(length)
    }
}
