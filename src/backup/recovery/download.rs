//! Copies repositories from the sources into the new data directory.
//!
//! A file gets its name only when it is whole and durable, so a second run skips what the first one
//! has copied.

use super::Progress;
use super::source::{Item, Listed, Source};
use crate::backup::NewKey;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::io::atomic_write::make_directory;
use crate::backup::store::Store;
use crate::backup::store::registry::StoreRegistry;
use crate::error::Error;
use crate::peers::identity::Keyring;
use crate::util::threads;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

/// The number of files that are copied at a time.
const THREADS: usize = 4;
/// After this many unreadable files in a row, the source itself has failed.
const FAILURES_MAX: usize = 8;

/// The places of one file, in the order in which they are tried.
type Places<'a> = Vec<(&'a Source, Listed)>;

/// The files that the sources have, by repository.
pub(super) struct Inventory<'a>(BTreeMap<FileId, BTreeMap<Item, Places<'a>>>);

/// A file that no source could supply.
pub(super) struct Unreadable {
    pub repository: FileId,
    pub error: Error,
}

impl<'a> Inventory<'a> {
    /// Lists the sources. Fails if one has no repository, which is probably a wrong path.
    pub fn of(sources: &'a [Source]) -> Result<Inventory<'a>, Error> {
        let mut all = BTreeMap::<FileId, BTreeMap<Item, Places<'a>>>::new();
        for source in sources {
            let listed = source.list()?;
            if listed.is_empty() {
                return Err(Error::Backup(format!(
                    "{} has no backups: name the value of the setting `bucket`, or a replica's \
                     data directory",
                    source.name()
                )));
            }

            for file in listed {
                let Some(item) = Item::of(&file.path) else { continue };
                let places = all.entry(file.repository).or_default().entry(item).or_default();
                places.push((source, file));
            }
        }
        Ok(Inventory(all))
    }

    /// Removes the repositories whose records `keyring` does not open. Returns those among them
    /// that have snapshots.
    pub fn remove_foreign(&mut self, keyring: &Keyring) -> Result<Vec<FileId>, Error> {
        let mut foreign = Vec::new();
        for repository in self.repositories() {
            if !self.is_opened_by(repository, keyring)? {
                foreign.extend(self.snapshots(repository).next().map(|_| repository));
                self.0.remove(&repository);
            }
        }
        Ok(foreign)
    }

    fn is_opened_by(&self, repository: FileId, keyring: &Keyring) -> Result<bool, Error> {
        let places = self.0[&repository].values().flatten();
        let mut outcome = Ok(false);
        for (source, file) in places.filter(|(_, it)| it.path.starts_with("manifests/sealed-")) {
            match source.read(file) {
                Ok(sealed) if NewKey::opens(keyring, &sealed) => return Ok(true),
                Ok(_) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    pub fn repositories(&self) -> Vec<FileId> {
        self.0.keys().copied().collect()
    }

    /// Returns the snapshots that a source has as recorded ones.
    pub fn snapshots(&self, repository: FileId) -> impl Iterator<Item = FileId> {
        let files = self.0.get(&repository).into_iter().flatten();
        files.filter_map(|(item, places)| match item {
            Item::Hashed((FileKind::Snapshot, id)) => {
                places.iter().any(|(_, it)| it.path.starts_with("snapshots/")).then_some(*id)
            }
            _ => None,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.0
            .values()
            .flat_map(BTreeMap::values)
            .map(|places| places[0].1.size)
            .fold(0, u64::saturating_add)
    }

    /// Deletes the copies of its files that `later` lacks. Returns whether it lacks any.
    pub fn delete_all_but(
        &self,
        later: &Inventory<'_>,
        stores: &StoreRegistry,
    ) -> Result<bool, Error> {
        let mut lacks_any = false;
        for (repository, files) in &self.0 {
            let store = stores.get(*repository)?;
            let kept = later.0.get(repository);

            for item in files.keys().filter(|item| kept.is_none_or(|it| !it.contains_key(item))) {
                lacks_any = true;
                match item {
                    Item::Hashed((FileKind::Snapshot, id)) => store.forget_pending(*id)?,
                    Item::Hashed((kind, id)) => store.remove(*kind, *id)?,
                    Item::Record(path) => drop(std::fs::remove_file(store.root().join(path))),
                }
            }
        }
        Ok(lacks_any)
    }

    /// Copies the records of all repositories. Returns the files that no source could supply.
    pub fn copy_records(
        &self,
        stores: &StoreRegistry,
        progress: &dyn Progress,
    ) -> Result<Vec<Unreadable>, Error> {
        self.copy(stores, progress, &|_, item| matches!(item, Item::Record(_)))
    }

    /// Like [`Inventory::copy_records`], for all other files of `repositories`.
    pub fn copy_data(
        &self,
        repositories: &BTreeSet<FileId>,
        stores: &StoreRegistry,
        progress: &dyn Progress,
    ) -> Result<Vec<Unreadable>, Error> {
        let selects =
            |id, item: &Item| repositories.contains(&id) && matches!(item, Item::Hashed(_));
        self.copy(stores, progress, &selects)
    }

    fn copy(
        &self,
        stores: &StoreRegistry,
        progress: &dyn Progress,
        selects: &dyn Fn(FileId, &Item) -> bool,
    ) -> Result<Vec<Unreadable>, Error> {
        let mut pending = Vec::new();
        for (repository, files) in &self.0 {
            let store = stores.get(*repository)?;
            let selected = files.iter().filter(|(item, _)| selects(*repository, item));
            pending.extend(selected.map(|(item, places)| (store.clone(), item, places)));
        }

        let pending = Mutex::new(pending);
        let tally = Mutex::new(Tally::default());
        let next = || pending.lock().pop().filter(|_| tally.lock().fatal.is_none());
        let work = || {
            while let Some((store, item, places)) = next() {
                let result = copy_file(&store, item, places);
                tally.lock().count(places[0].1.repository, result);
                progress.copied(places[0].1.size);
            }
        };
        std::thread::scope(|scope| {
            (0..THREADS).try_for_each(|_| threads::spawn_scoped(scope, "recovery", work))
        })?;

        let Tally { unreadable, fatal, .. } = tally.into_inner();
        fatal.map_or(Ok(unreadable), Err)
    }
}

enum CopyError {
    /// Each source has failed to deliver the file.
    Unreadable(Error),
    /// The content is wrong.
    Damaged(Error),
    /// The new disk has failed.
    Local(Error),
}

#[derive(Default)]
struct Tally {
    unreadable: Vec<Unreadable>,
    failures_in_a_row: usize,
    fatal: Option<Error>,
}

impl Tally {
    fn count(&mut self, repository: FileId, result: Result<(), CopyError>) {
        let has_failed = matches!(result, Err(CopyError::Unreadable(_)));
        self.failures_in_a_row = if has_failed { self.failures_in_a_row + 1 } else { 0 };

        match result {
            Ok(()) => {}
            Err(CopyError::Unreadable(error)) if self.failures_in_a_row >= FAILURES_MAX => {
                self.fatal = Some(error)
            }
            Err(CopyError::Local(error)) => self.fatal = Some(error),
            Err(CopyError::Unreadable(error) | CopyError::Damaged(error)) => {
                self.unreadable.push(Unreadable { repository, error })
            }
        }
    }
}

/// Copies a file from the first source that has it intact, unless it is in the store already.
fn copy_file(store: &Store, item: &Item, places: &Places<'_>) -> Result<(), CopyError> {
    let is_there = match item {
        Item::Hashed((kind, id)) => {
            store.proven(*kind, *id).is_some()
                || store.has(*kind, *id) && store.prove(*kind, *id).is_ok_and(|is_intact| is_intact)
        }
        Item::Record(path) => {
            store.root().join(path).metadata().is_ok_and(|it| it.len() == places[0].1.size)
        }
    };
    if is_there {
        return Ok(());
    }

    let mut outcome = Ok(());
    for (source, file) in places {
        outcome = match (source.read(file), item) {
            (Err(error), _) => Err(CopyError::Unreadable(error)),
            (Ok(content), Item::Hashed((_, id))) if FileId::of(&content) != *id => {
                let why = format!("{} is damaged in {}", file.path, source.name());
                Err(CopyError::Damaged(Error::Backup(why)))
            }
            (Ok(content), _) => return write(store, item, &content).map_err(CopyError::Local),
        };
    }
    outcome
}

fn write(store: &Store, item: &Item, content: &[u8]) -> Result<(), Error> {
    match item {
        Item::Hashed((kind, id)) => store.write(*kind, *id, &[content]),
        Item::Record(path) => {
            let path = store.root().join(path);
            path.parent().map_or(Ok(()), make_directory)?;
            store.aside().put(&path, None, &mut |file| file.write_all(content)).map(drop)
        }
    }
}
