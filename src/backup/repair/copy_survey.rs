//! What only a scan of a whole repository tells. The reconciler makes it, so that a report on a
//! node reads no file.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::manifest::timestamp;
use crate::backup::read::fetch::obsolete_packs;
use crate::backup::repository::Repository;
use crate::backup::store::Residency;
use crate::backup::strategy::{RESTIC, STREAM};
use crate::backup_api::backups::Space;
use crate::error::Error;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// The interval between the scans of a repository that does not change.
const SURVEY_EVERY: Duration = Duration::from_secs(600);

/// The result of one scan.
#[derive(Clone, Debug)]
pub(crate) struct CopySurvey {
    pub space: Space,
    /// The day of the oldest verification. `None` if a file is unverified, or there is none.
    pub verified: Option<String>,
    /// The time of the last good snapshot that others have written, by [`STREAM`] and [`RESTIC`].
    pub last_written: BTreeMap<&'static str, Timestamp>,
    /// The [`version`] before the scan.
    version: u64,
    taken: Instant,
}

impl CopySurvey {
    /// Returns the `last` survey if it is still current, and otherwise makes a new one.
    pub fn renew(
        last: Option<CopySurvey>,
        catalog: &dyn Catalog,
        engine: &dyn Engine,
        node: &str,
        repository: &Repository,
    ) -> Result<CopySurvey, Error> {
        let version = version(catalog, node, repository)?;
        let is_current =
            |it: &CopySurvey| it.version == version && it.taken.elapsed() < SURVEY_EVERY;
        if let Some(current) = last.filter(is_current) {
            return Ok(current);
        }

        // A deletion removes the indexes first, so wait until it has removed their packs.
        drop(repository.store.going().receipts.read());
        let unneeded = unneeded_files(engine, repository);
        let mut space = Space::default();
        let mut oldest = Some(u64::MAX);
        for kind in FileKind::ALL {
            for held in repository.store.survey(kind)? {
                oldest = oldest.zip(held.proven).map(|(oldest, proven)| oldest.min(proven));
                space.stored_bytes += held.file.size;
                space.waiting_bytes +=
                    if unneeded.contains(&held.file.id) { held.file.size } else { 0 };
            }
        }

        Ok(CopySurvey {
            space,
            verified: oldest.filter(|oldest| *oldest < u64::MAX).map(format_day),
            last_written: last_written(catalog, node)?,
            version,
            taken: Instant::now(),
        })
    }
}

/// Returns a number that changes with each snapshot, prune and deletion, but not with each pack of
/// a running backup.
fn version(catalog: &dyn Catalog, node: &str, repository: &Repository) -> Result<u64, Error> {
    let store = &repository.store;
    let mut hasher = DefaultHasher::new();

    (catalog.node_version(node), store.going().obsolete_indexes().len()).hash(&mut hasher);
    (store.indexes()?, store.snapshots()?, store.tombstoned()).hash(&mut hasher);
    Ok(hasher.finish())
}

/// Returns the files that are deleted when their grace period ends. An unreadable index is the
/// reconciler's to report.
fn unneeded_files(engine: &dyn Engine, repository: &Repository) -> BTreeSet<FileId> {
    let store = &repository.store;
    let obsolete = store.going().obsolete_indexes();
    if obsolete.is_empty() || store.residency().current() == Residency::Elsewhere {
        return BTreeSet::new();
    }

    match repository.key() {
        Ok(_) => &obsolete_packs(repository, engine).unwrap_or_default() | &*obsolete,
        Err(_) => store.tombstoned(),
    }
}

fn last_written(
    catalog: &dyn Catalog,
    node: &str,
) -> Result<BTreeMap<&'static str, Timestamp>, Error> {
    let mut times = BTreeMap::new();
    for (_, manifest) in newest_first(catalog, node)? {
        if manifest.is_written()
            && manifest.is_whole()
            && !manifest.is_outsider()
            && !manifest.is_forgotten()
            && let Ok(at) = manifest.last_written().parse()
        {
            times.entry(if manifest.is_stream() { STREAM } else { RESTIC }).or_insert(at);
        }
    }
    Ok(times)
}

/// Formats seconds since the epoch as a UTC date, such as `2026-12-24`.
pub fn format_day(at: u64) -> String {
    timestamp(Timestamp::from_second(at as i64).unwrap_or_default())[..10].to_owned()
}
