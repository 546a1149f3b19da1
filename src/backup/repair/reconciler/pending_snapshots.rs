//! Removes snapshot files whose manifest never reached the log because their writer failed.

use crate::backup::file_id::FileId;
use crate::backup::gc::prune::has_manifest;
use crate::backup::gc::unlisted::once_recorded;
use crate::backup::store::Store;
use crate::error::Error;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// File age after which a pending snapshot is deleted. Far above any writer's timeout.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Minimum time since this process first saw the file, by the monotonic clock. If the wall clock is
/// set forward, a file can look old while its writer is still replicating it.
const SEEN_MIN: Duration = Duration::from_secs(3600);

/// The files in one repository's `pending/`, and when each was first seen.
#[derive(Default)]
pub struct PendingSnapshots(BTreeMap<FileId, Instant>);

impl PendingSnapshots {
    /// Removes the pending snapshots of `store` that are old by both clocks and never committed.
    /// `recorded` returns the names in the catalog, behind a read barrier.
    pub fn expire(
        &mut self,
        store: &Store,
        now: Instant,
        recorded: &dyn Fn() -> Result<Vec<String>, Error>,
    ) -> Result<(), Error> {
        let pending = store.pending()?;
        self.0.retain(|id, _| pending.iter().any(|file| file.id == *id));

        let mut old = Vec::new();
        for file in pending {
            let seen = now - *self.0.entry(file.id).or_insert(now);
            if seen >= SEEN_MIN && store.age(file.kind, file.id)? > AGE_MAX {
                // If it stays, the catalog is asked again only after another wait.
                self.0.insert(file.id, now);
                old.push(file.id);
            }
        }
        if old.is_empty() {
            return Ok(());
        }

        let names = recorded()?;
        let committed = once_recorded(store)?;
        old.retain(|id| !has_manifest(*id, &names) && !committed.contains(id));

        for id in old {
            let name = id.short();
            log::info!("backup: deleting snapshot {name}, whose manifest was never committed");
            store.forget_pending(id)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::file_id::FileKind;
    use std::fs::File;
    use std::time::SystemTime;

    #[test]
    fn a_snapshot_is_removed_only_when_it_is_old_by_both_clocks() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), Duration::MAX, Default::default()).unwrap();
        let [old, new] = [b"old", b"new"].map(|bytes| {
            store.write(FileKind::Snapshot, FileId::of(bytes), &[bytes]).unwrap();
            FileId::of(bytes)
        });
        let file = File::open(store.root().join("pending").join(old.to_string())).unwrap();
        file.set_modified(SystemTime::now() - 2 * AGE_MAX).unwrap();

        let (mut unrecorded, start) = (PendingSnapshots::default(), Instant::now());
        unrecorded.expire(&store, start, &|| Ok(Vec::new())).unwrap();
        assert_eq!(store.pending().unwrap().len(), 2);
        unrecorded.expire(&store, start + SEEN_MIN, &|| Ok(Vec::new())).unwrap();
        assert_eq!(store.pending().unwrap().iter().map(|it| it.id).collect::<Vec<_>>(), [new]);
    }

    /// B20: a holder that is cut off may not know of a manifest for which it gave its receipt.
    #[test]
    fn an_old_snapshot_stays_unless_the_current_catalog_lacks_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), Duration::MAX, Default::default()).unwrap();
        let id = FileId::of(b"old");
        store.write(FileKind::Snapshot, id, &[b"old"]).unwrap();
        let file = File::open(store.root().join("pending").join(id.to_string())).unwrap();
        file.set_modified(SystemTime::now() - 2 * AGE_MAX).unwrap();

        let mut unrecorded = PendingSnapshots::default();
        let start = Instant::now();
        let cut_off = || Err(Error::Backup("no quorum".into()));
        unrecorded.expire(&store, start, &cut_off).unwrap();
        unrecorded.expire(&store, start + SEEN_MIN, &cut_off).unwrap_err();
        assert!(store.has(FileKind::Snapshot, id));

        let recorded = || Ok(vec![format!("2026-01-01T00-00-00Z-{}", id.short())]);
        unrecorded.expire(&store, start + 2 * SEEN_MIN, &recorded).unwrap();
        assert!(store.has(FileKind::Snapshot, id));

        // A manifest beside it shows that some cluster has committed it.
        let manifest = store.root().join(format!("manifests/{}@7", recorded().unwrap()[0]));
        std::fs::create_dir(manifest.parent().unwrap()).unwrap();
        File::create(&manifest).unwrap();
        unrecorded.expire(&store, start + 3 * SEEN_MIN, &|| Ok(Vec::new())).unwrap();
        assert!(store.has(FileKind::Snapshot, id));

        std::fs::remove_file(manifest).unwrap();
        unrecorded.expire(&store, start + 4 * SEEN_MIN, &|| Ok(Vec::new())).unwrap();
        assert!(!store.has(FileKind::Snapshot, id));
    }
}
