//! What only all files and manifests of a repository tell. The reconciler keeps it up to date, so
//! that a report on a node reads no file.
//!
//! The files are scanned every ten minutes. In between they are taken from the ledger, if the scan
//! has found that right. Otherwise they are scanned again when the ledger changes. Only new
//! manifests are read, and the newest that others have written.

use crate::backup::catalog::{Catalog, read_manifest};
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::manifest::{Manifest, timestamp};
use crate::backup::read::fetch::obsolete_packs;
use crate::backup::repository::Repository;
use crate::backup::store::{Present, Residency, Store};
use crate::backup::strategy::{RESTIC, STREAM};
use crate::backup_api::backups::Space;
use crate::error::Error;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between the scans of a repository.
const SCAN_EVERY: Duration = Duration::from_secs(600);

/// The result of one survey.
#[derive(Clone, Debug)]
pub(crate) struct CopySurvey {
    pub space: Space,
    /// The day of the oldest verification. `None` if a file is unverified, or there is none.
    pub verified: Option<String>,
    /// The time of the last good snapshot that others have written, by [`STREAM`] and [`RESTIC`].
    pub last_written: BTreeMap<&'static str, Timestamp>,
    written: Arc<Written>,
    scan: Option<Scan>,
}

/// What is kept of a scan of the disk.
#[derive(Clone, Debug)]
struct Scan {
    taken: Instant,
    /// The ledger's version before the scan.
    version: usize,
    /// The files that were found, unless they were just those of the ledger, and all verified.
    files: Option<Arc<[Present]>>,
}

/// Which of a node's snapshots others have written. No change of a manifest alters that.
#[derive(Clone, Debug, Default)]
struct Written {
    names: Arc<[String]>,
    /// Ascending positions in `names`, by [`STREAM`] and [`RESTIC`]. An unreadable manifest is in
    /// both lists.
    positions: BTreeMap<&'static str, Vec<usize>>,
}

impl CopySurvey {
    /// Makes a survey, and uses what still holds of the `last` one.
    pub fn renew(
        last: Option<CopySurvey>,
        catalog: &dyn Catalog,
        engine: &dyn Engine,
        node: &str,
        repository: &Repository,
    ) -> Result<CopySurvey, Error> {
        let store = &repository.store;
        let (scan, mut written) = last.map(|it| (it.scan, it.written)).unwrap_or_default();

        // A deletion removes the indexes first, so wait until it has removed their packs.
        drop(store.going().receipts.read());
        let (files, scan) = match scan.and_then(|it| Some((it.current_files(store)?, it))) {
            Some(current) => current,
            None => Scan::of(store)?,
        };

        let unneeded = unneeded_files(engine, repository, &files);
        let sizes = files.iter().map(|it| (it.file.id, it.file.size));
        let space = Space {
            stored_bytes: sizes.clone().map(|(_, size)| size).sum(),
            waiting_bytes: sizes.filter(|(id, _)| unneeded.contains(id)).map(|it| it.1).sum(),
        };

        Arc::make_mut(&mut written).update(catalog, node)?;
        Ok(CopySurvey {
            space,
            // `None` is less than any time.
            verified: files.iter().map(|it| it.proven).min().flatten().map(format_day),
            last_written: written.last_good(catalog, node),
            written,
            scan: Some(scan),
        })
    }

    /// Makes the next survey scan the disk.
    pub fn forget_scan(&mut self) {
        self.scan = None;
    }
}

impl Scan {
    /// Returns the files on the disk, and what to keep of the scan.
    fn of(store: &Store) -> Result<(Arc<[Present]>, Scan), Error> {
        let version = store.ledger().version();
        let expected = store.ledger().known();
        let mut files = Vec::new();
        for kind in FileKind::ALL {
            files.extend(store.survey(kind)?);
        }

        let found = BTreeSet::from_iter(files.iter().map(|it| (it.file.kind, it.file.id)));
        let is_as_expected = files.iter().all(|it| it.proven.is_some())
            && expected.iter().all(|it| found.contains(it));

        let files = Arc::<[Present]>::from(files);
        let kept = (!is_as_expected).then(|| Arc::clone(&files));
        Ok((files, Scan { taken: Instant::now(), version, files: kept }))
    }

    /// Returns the store's files, or `None` if that takes a new scan.
    fn current_files(&self, store: &Store) -> Option<Arc<[Present]>> {
        match &self.files {
            _ if self.taken.elapsed() >= SCAN_EVERY => None,
            Some(files) => (store.ledger().version() == self.version).then(|| Arc::clone(files)),
            None => store.ledger().all_proven().map(Arc::from),
        }
    }
}

/// Returns the files that are deleted when their grace period ends. An unreadable index is the
/// reconciler's to report.
fn unneeded_files(
    engine: &dyn Engine,
    repository: &Repository,
    files: &[Present],
) -> BTreeSet<FileId> {
    let store = &repository.store;
    let obsolete = store.going().obsolete_indexes();
    if obsolete.is_empty() || store.residency().current() == Residency::Elsewhere {
        return BTreeSet::new();
    }

    let indexes = files.iter().filter(|it| it.file.kind == FileKind::Index).map(|it| it.file.id);
    match repository.key() {
        Ok(_) => &obsolete_packs(repository, engine, indexes).unwrap_or_default() | &*obsolete,
        Err(_) => store.tombstoned(),
    }
}

impl Written {
    /// Reads the manifests that have been appended, or all if the list has changed otherwise.
    fn update(&mut self, catalog: &dyn Catalog, node: &str) -> Result<(), Error> {
        let names = catalog.shared_snapshots(node)?;
        if !names.starts_with(&self.names) {
            *self = Written::default();
        }

        for (position, name) in names.iter().enumerate().skip(self.names.len()) {
            let manifest = read_manifest(catalog, node, name);
            for kind in [STREAM, RESTIC] {
                if manifest.as_ref().is_none_or(|it| is_written_as(it, kind)) {
                    self.positions.entry(kind).or_default().push(position);
                }
            }
        }
        self.names = names;
        Ok(())
    }

    fn last_good(&self, catalog: &dyn Catalog, node: &str) -> BTreeMap<&'static str, Timestamp> {
        let time = |kind, position: usize| -> Option<Timestamp> {
            let it = read_manifest(catalog, node, &self.names[position])?;
            let is_good = it.is_whole() && !it.is_outsider() && !it.is_forgotten();
            it.last_written().parse().ok().filter(|_| is_good && is_written_as(&it, kind))
        };

        let lists = self.positions.iter();
        lists
            .filter_map(|(kind, all)| {
                Some((*kind, all.iter().rev().find_map(|at| time(*kind, *at))?))
            })
            .collect()
    }
}

fn is_written_as(manifest: &Manifest, kind: &str) -> bool {
    manifest.is_written() && manifest.is_stream() == (kind == STREAM)
}

/// Formats seconds since the epoch as a UTC date, such as `2026-12-24`.
pub fn format_day(at: u64) -> String {
    timestamp(Timestamp::from_second(at as i64).unwrap_or_default())[..10].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::delivery::examples::Example;
    use crate::backup::restic::RusticEngine;
    use crate::backup::tests::{FixedCatalog, MANIFESTS_READ, credentials, repositories};

    fn renew(last: Option<CopySurvey>, catalog: &FixedCatalog, of: &Repository) -> CopySurvey {
        CopySurvey::renew(last, catalog, &RusticEngine, "web", of).unwrap()
    }

    #[test]
    fn files_are_scanned_only_while_the_ledger_may_be_wrong() {
        let directory = tempfile::tempdir().unwrap();
        let repository = repositories(directory.path()).with("web", credentials()).unwrap();
        let store = &repository.store;
        let renew = |last| renew(last, &FixedCatalog::default(), &repository);
        let [old, new, foreign] = ["1", "22", "4444"].map(|it| FileId::of(it.as_bytes()));

        store.write(FileKind::Index, old, &[b"1"]).unwrap();
        let survey = renew(None);
        assert_eq!(survey.space.stored_bytes, 1);

        // Only a scan finds the foreign file.
        store.write(FileKind::Index, new, &[b"22"]).unwrap();
        store.remove(FileKind::Index, old).unwrap();
        std::fs::write(store.root().join(FileKind::Index.path(foreign)), "4444").unwrap();
        let mut survey = renew(Some(survey));
        assert_eq!((survey.space.stored_bytes, survey.verified.is_some()), (2, true));

        store.ledger().doubt((FileKind::Index, new));
        survey = renew(Some(survey));
        assert_eq!((survey.space.stored_bytes, survey.verified.is_some()), (6, false));

        // The next scan waits for a change of the ledger.
        std::fs::remove_file(store.root().join(FileKind::Index.path(foreign))).unwrap();
        survey = renew(Some(survey));
        assert_eq!(survey.space.stored_bytes, 6);
        assert!(store.prove(FileKind::Index, new).unwrap());
        survey = renew(Some(survey));
        assert_eq!((survey.space.stored_bytes, survey.verified.is_some()), (2, true));
    }

    #[test]
    fn a_survey_reads_only_new_manifests_and_the_last_good_one() {
        let directory = tempfile::tempdir().unwrap();
        let repository = repositories(directory.path()).with("web", credentials()).unwrap();
        let manifest = |text: &str| Example::parse(text).manifest.to_json();
        let manifests = (1..=20).map(|hour| manifest(&hour.to_string())).collect();
        let mut catalog = FixedCatalog { manifests, ..FixedCatalog::default() };

        let mut last = None;
        let mut hour_and_reads = |catalog: &FixedCatalog| {
            let survey = renew(last.take(), catalog, &repository);
            let hour = last.insert(survey).last_written[STREAM].as_second() / 3600;
            (hour, MANIFESTS_READ.take())
        };
        assert_eq!(hour_and_reads(&catalog), (20, 21));

        catalog.manifests.push(manifest("21"));
        assert_eq!(hour_and_reads(&catalog), (21, 2));
        catalog.manifests[20] = manifest("21 suspect");
        assert_eq!(hour_and_reads(&catalog), (20, 2));
        catalog.manifests.remove(19);
        assert_eq!(hour_and_reads(&catalog), (19, 22));
    }
}
