//! One sync of a repository's local copy to the bucket.
//!
//! 1. Packs are uploaded before indexes, and indexes before snapshots. Every snapshot in the bucket
//!    is therefore readable, even after an interrupted sync.
//! 2. An object is verified by reading it back. The result holds for the `scrub` interval, provided
//!    that the object's tag is unchanged, and is saved in `REPOSITORY/bucket`. An archived object
//!    cannot be read, and is accepted if its size is right. Missing objects are uploaded first, so
//!    that an unreadable object does not delay them.
//! 3. The plan says which objects are uploaded and deleted. Deletions come last, and in the
//!    opposite order.
//! 4. Only what is authentic is uploaded or compared: a local file that has the hash in its name,
//!    or one of the catalog's [`Records`].
//!
//! `REPOSITORY/bucket` is JSON. For each object name it has the size, the ETag and the time at
//! which the object was read back or found archived. For an archived object, `archived ` precedes
//! the size.

use super::Mirror;
use super::listed_manifests::ListedManifests;
use super::plan::{Plan, PlanState, Survey};
use super::records::Records;
use crate::backup::catalog::sidecar::short_id;
use crate::backup::catalog::{Catalog, sidecar};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::io::throttle::Throttled;
use crate::backup::metrics::Metrics;
use crate::backup::model::credentials::KeyFileKind;
use crate::backup::repair::copy_survey::format_day;
use crate::backup::repository::Repository;
use crate::backup::store::Store;
use crate::backup::store::ledger::now;
use crate::backup::transfer::peers::CopyStatus;
use crate::backup::transfer::s3::{Bucket, Fetched, Tag, file_named, object, size_in};
use crate::error::Error;
use crate::util::test_points::Point;
use crate::util::threads::Shutdown;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Name of the file in the repository's directory that records the verified objects.
const VERIFIED_FILE: &str = "bucket";
/// Prefix of the recorded tag of an archived object, which was not read back.
const ARCHIVED: &str = "archived ";
/// Time limit for scrubbing old objects in one sync. New snapshots wait meanwhile.
const SCRUB_TIME_LIMIT: Duration = Duration::from_secs(600);
/// How long a sync goes on while other nodes wait for a worker.
const TURN: Duration = Duration::from_secs(10);

/// The state of one sync of one repository.
pub struct BucketSync<'a> {
    catalog: &'a dyn Catalog,
    node: &'a str,
    metrics: &'a Metrics,
    shutdown: &'a Shutdown,
    scrub_period: Duration,
    bucket: &'a Bucket,
    repository: &'a Repository,
    /// The bucket's objects at the start of the sync.
    listing: BTreeMap<String, Tag>,
    /// The verified objects, with their tag and the time of verification in seconds since 1970.
    verified: BTreeMap<String, (Tag, u64)>,
    plan: Plan,
    records: Records,
    /// The paths of the files that the bucket must have, in upload order.
    names: Vec<String>,
    /// The number of objects that were verified, are still needed, and are not listed.
    pub lost: usize,
}

/// The result of a sync.
pub struct Synced {
    /// The newest snapshot, if the bucket has all that it and the earlier ones need.
    pub snapshot: Option<String>,
    /// The date of the oldest verification, or `None` if some object is archived or there are none.
    pub verified: Option<String>,
    /// The full names of the objects that the bucket has and must keep.
    pub objects: Vec<String>,
    /// See [`Plan::unknown`].
    pub unknown: Option<FileId>,
}

/// Returns the paths of the local config, key and sidecar files.
pub fn metadata_files(store: &Store) -> Result<Vec<String>, Error> {
    let keys = store.keys()?.into_iter().map(|id| format!("keys/{id}"));
    Ok(["config".to_owned()].into_iter().chain(keys).chain(sidecar::names(store)?).collect())
}

/// Returns the paths of the files that the bucket must have, in upload order. A manifest follows
/// its snapshot.
fn upload_order(plan: &Plan, records: &Records, listed: &ListedManifests<'_>) -> Vec<String> {
    let data = plan.kept.iter().map(|(kind, id)| kind.path(*id));

    records.keys().chain(data).chain(records.manifests(&plan.kept, listed)).collect()
}

fn revoked_keys(repository: &Repository) -> Vec<String> {
    let revoked = repository.credentials.others.iter().filter(|key| key.of == KeyFileKind::Ended);
    revoked.map(|key| format!("keys/{}", key.id)).collect()
}

impl<'a> BucketSync<'a> {
    /// Lists the bucket, checks that this cluster is the repository's writer, makes the plan, and
    /// loads the verification records that are still valid.
    pub fn begin(
        mirror: &'a Mirror,
        node: &'a str,
        repository: &'a Arc<Repository>,
        local: &CopyStatus,
        plans: &mut PlanState,
    ) -> Result<BucketSync<'a>, Error> {
        let Mirror { bucket, metrics, shutdown, scrub_period, .. } = mirror;
        let listing = bucket.list_current(repository.id())?;
        mirror.claim(repository.id(), &Vec::from_iter(listing.keys().map(String::as_str)))?;

        let catalog = &*mirror.catalog;
        let records = Records::read(catalog, node, repository)?;
        let survey = Survey::take(mirror, node, repository, &listing)?;
        let plan = survey.plan(local.snapshot.as_deref(), plans);
        let listed = ListedManifests::of(bucket, repository.id(), listing.keys());
        let names = upload_order(&plan, &records, &listed);

        // If the file is missing or invalid, every object is verified again.
        let json = fs::read(repository.store.root().join(VERIFIED_FILE)).unwrap_or_default();
        let mut verified: BTreeMap<String, (Tag, u64)> =
            serde_json::from_slice(&json).unwrap_or_default();
        let is_lost = |name: &&String| {
            let is_pruned = file_named(name).is_some_and(|it| plan.tombstoned.contains(&it));
            verified.contains_key(*name) && !listing.contains_key(*name) && !is_pruned
        };
        let lost = names.iter().filter(is_lost).count();

        verified.retain(|name, (tag, at)| {
            let is_unchanged = |listed: &Tag| listed == tag.trim_start_matches(ARCHIVED);
            listing.get(name).is_some_and(is_unchanged) && *at <= now()
        });
        Ok(BucketSync {
            catalog,
            node,
            metrics,
            shutdown,
            scrub_period: *scrub_period,
            bucket,
            repository,
            listing,
            verified,
            plan,
            records,
            names,
            lost,
        })
    }

    /// Returns `None` if it must begin again: it has stopped after its turn because `others_wait`,
    /// or a prune has overtaken it.
    pub fn run(mut self, others_wait: &dyn Fn() -> bool) -> Result<Option<Synced>, Error> {
        let node = self.node;
        let store = &self.repository.store;
        let names = std::mem::take(&mut self.names);
        let obsolete = self.obsolete(&names);
        let (link, id) = (format!("node/{node}"), format!("{}\n", self.repository.id()));
        let linked = self.bucket.get_current(&link);
        if !matches!(linked, Ok(Fetched::Content(existing, _)) if existing == id) {
            self.bucket.put(&link, id.into_bytes())?;
        }

        self.make_room(&names, &obsolete)?;
        let copied = self.copy_all(&names, others_wait);
        let json = serde_json::to_vec(&self.verified).expect("it is plain data");
        store
            .aside()
            .put(&store.root().join(VERIFIED_FILE), None, &mut |file| file.write_all(&json))?;
        if !copied? {
            return Ok(None);
        }

        let mut missing = store.missing(&[FileKind::Pack, FileKind::Index]).into_iter();
        if let Some((kind, id)) =
            missing.find(|(kind, id)| !self.listing.contains_key(&kind.path(*id)))
        {
            let message = format!("{} {id} is missing both locally and in the bucket", kind.name());
            return Err(Error::Backup(message));
        }
        // Append-only credentials are valid, so a failed deletion is only a warning.
        if let Err(error) = self.delete(&obsolete) {
            log::warn!("backup of {node}: {error}");
        }
        let verified: Vec<_> = names.iter().filter_map(|name| self.verified.get(name)).collect();
        let is_all_read = !verified.iter().any(|(tag, _)| tag.starts_with(ARCHIVED));
        let oldest = verified.iter().map(|(_, at)| *at).min().filter(|_| is_all_read);

        let stored = names.iter().filter(|name| self.verified.contains_key(*name));
        let objects = stored.map(|name| object(self.repository.id(), name)).chain([link]).collect();
        let Plan { newest, unknown, .. } = self.plan;
        Ok(Some(Synced { snapshot: newest, verified: oldest.map(format_day), objects, unknown }))
    }

    /// Uploads the missing objects, then verifies unverified ones, then scrubs those verified
    /// longest ago. Returns whether all are there and verified.
    fn copy_all(
        &mut self,
        names: &[String],
        others_wait: &dyn Fn() -> bool,
    ) -> Result<bool, Error> {
        let mut new = Vec::from_iter(names.iter().filter(|it| !self.verified.contains_key(*it)));
        new.sort_by_cached_key(|name| self.has_expected_size(name));

        let mut stale =
            Vec::from_iter(names.iter().filter_map(|it| Some((self.verified.get(it)?.1, it))));
        stale.retain(|(at, _)| at + self.scrub_period.as_secs() < now());
        stale.sort_unstable();

        let began = Instant::now();
        let must_yield = || began.elapsed() > TURN && others_wait();
        for name in new {
            if must_yield() {
                return Ok(false);
            }

            // If the file was deleted meanwhile, those that follow may need its replacement.
            self.sync_file(name)?;
            if !self.verified.contains_key(name) {
                return Ok(false);
            }
        }

        let mut due =
            stale.into_iter().take_while(|_| began.elapsed() < SCRUB_TIME_LIMIT && !must_yield());
        due.try_for_each(|(_, name)| self.sync_file(name)).map(|()| true)
    }

    /// Returns whether the bucket listed this file with the size that it must have.
    fn has_expected_size(&self, name: &str) -> bool {
        self.listing.get(name).is_some_and(|tag| Some(size_in(tag)) == self.size_of(name))
    }

    fn size_of(&self, name: &str) -> Option<u64> {
        match self.records.content(name) {
            Some(record) => Some(record.len() as u64),
            None => Some(self.repository.store.root().join(name).metadata().ok()?.len()),
        }
    }

    /// Ensures that the bucket has an intact copy of a file, uploading it if necessary.
    fn sync_file(&mut self, name: &str) -> Result<(), Error> {
        if self.shutdown.is_stopping() {
            return Err(Error::Backup("keepfs is stopping".into()));
        }

        Point::BucketStep.reach();
        let Some((content, hash)) = self.read(name)? else { return Ok(()) };
        let url = self.bucket.url();
        if self.listing.contains_key(name) {
            if self.has_expected_size(name) && self.verify(name, hash)? {
                return Ok(());
            }
            self.metrics.add_damaged();
            log::error!("backup: {name} is damaged in {url}, uploading it again");
        }
        self.bucket.put(&object(self.repository.id(), name), content)?;
        match self.verify(name, hash)? {
            true => Ok(()),
            false => Err(Error::Backup(format!(
                "{name} read back from {url} differs from what was uploaded"
            ))),
        }
    }

    /// Returns the authentic content of a file and its hash, or `None` if it was deleted meanwhile.
    fn read(&self, name: &str) -> Result<Option<(Vec<u8>, FileId)>, Error> {
        if let Some(record) = self.records.content(name) {
            let is_registered = self.catalog.is_registered(self.node);
            return Ok(is_registered.then(|| (record.to_vec(), FileId::of(record))));
        }

        let file = file_named(name).expect("all but the records are named by their hashes");
        let store = &self.repository.store;
        let (path, mut content) = (store.root().join(name), Vec::new());
        let read = File::open(&path)
            .and_then(|data| Throttled { data, throttle: store.pace() }.read_to_end(&mut content));
        if !path.exists() && store.ledger().is_removed(&file) {
            return Ok(None);
        }
        read.map_err(Error::file("read", &path))?;
        let hash = FileId::of(&content);
        if hash != file.1 {
            self.repository.heal([file]);
            return Err(Error::Backup(format!(
                "the local copy of {name} is damaged; it will be uploaded after it is repaired"
            )));
        }
        Ok(Some((content, hash)))
    }

    /// Reads an object back and returns whether it has the hash `hash`. Records a success.
    fn verify(&mut self, name: &str, hash: FileId) -> Result<bool, Error> {
        self.verified.remove(name);
        let (is_intact, tag) = match self.bucket.get_current(&object(self.repository.id(), name))? {
            Fetched::Content(content, tag) => (FileId::of(&content) == hash, tag),
            Fetched::Archived => {
                let listed = self.listing.get(name).map_or("", String::as_str);
                (true, format!("{ARCHIVED}{listed}"))
            }
        };
        self.verified.extend(is_intact.then(|| (name.to_owned(), (tag, now()))));
        Ok(is_intact)
    }

    /// Deletes before the upload if that alone lets the upload fit. Otherwise the obsolete objects
    /// stay until then, because they may be the only complete copy in the bucket.
    fn make_room(&self, local: &[String], obsolete: &[String]) -> Result<(), Error> {
        let Some(room) = self.bucket.room() else { return Ok(()) };
        let new = local.iter().filter(|name| !self.listing.contains_key(*name));
        let needed: u64 = new.filter_map(|name| self.size_of(name)).sum();

        let freed: u64 = obsolete.iter().map(|name| size_in(&self.listing[name])).sum();
        if needed <= room || needed > room + freed {
            return Ok(());
        }

        log::warn!(
            "backup: {} is full, so pruned data is deleted before the upload; it may have no \
             whole backup until that ends",
            self.bucket.url()
        );
        self.delete(obsolete)
    }

    /// Stops at an object whose local file has come back, because it may need those that follow.
    fn delete(&self, obsolete: &[String]) -> Result<(), Error> {
        let root = self.repository.store.root();
        for name in obsolete.iter().take_while(|name| !root.join(name).exists()) {
            Point::BucketStep.reach();
            self.bucket.remove(&object(self.repository.id(), name))?;
        }
        Ok(())
    }

    /// Returns the objects that the plan deletes, and revoked keys and outdated manifests.
    /// Snapshots come first, packs last. `kept` are the paths that the bucket must have.
    fn obsolete(&self, kept: &[String]) -> Vec<String> {
        let is_deleted =
            |name: &str| file_named(name).is_some_and(|file| self.plan.deleted.contains(&file));
        let versions: BTreeMap<_, _> =
            kept.iter().filter_map(|name| sidecar::parse(name)).collect();
        let is_outdated = |(manifest, changed): (&str, u64)| match versions.get(manifest) {
            Some(newest) => changed < *newest,
            None => {
                let start = format!("snapshots/{}", short_id(manifest));
                let next = self.listing.range(start.clone()..).next();
                next.is_none_or(|(name, _)| !name.starts_with(&start) || is_deleted(name))
            }
        };
        let revoked = revoked_keys(self.repository);

        let root = self.repository.store.root();
        let is_obsolete = |name: &&String| {
            let is_stale = revoked.contains(name) || sidecar::parse(name).is_some_and(is_outdated);
            is_deleted(name) || is_stale && !root.join(name).exists()
        };
        self.listing.keys().rev().filter(is_obsolete).cloned().collect()
    }
}
