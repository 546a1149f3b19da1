//! The plan for a bucket after a history of steps.
//!
//! Files have names such as `p2`, `i2` and `s2` for a pack, an index and a snapshot, and `2` stands
//! for all three. An index lists the pack of its number, and a snapshot needs that pack. Each
//! history starts with backup 1 in the catalog, on this replica and in the bucket.
//!
//! A step is a word and the files to which it applies. Most words name a state. The others are:
//!
//! - `catalog`, `here` and `bucket` put a file there, and `backup` stands for the first two;
//! - `manifest` and `marked` put a manifest in the bucket, without or with a mark for deletion;
//! - `obsolete`, `replacement` and `tombstone` each add a later prune record;
//! - `references` stores a snapshot's reference list;
//! - `waited` ends all grace periods, and `plan` makes an earlier plan.

use super::*;
use crate::backup::engine::{Archived, Engine, Label, StreamReader, WriteObserver};
use crate::backup::file_id::RepositoryFile;
use crate::backup::model::credentials::Credentials;
use crate::backup::model::delivery::examples::Example;
use crate::backup::model::manifest::{Missed, Note, Run, timestamp};
use crate::backup::model::stored_text::Marker;
use crate::backup::recovery::offline::NoPeers;
use crate::backup::repository::Repositories;
use crate::backup::store::Store;
use crate::backup::tests::{FixedCatalog, credentials, repositories};
use crate::backup::transfer::peers::Peers;
use crate::backup::transfer::placement::Placer;
use crate::backup::transfer::s3::{Bucket, object};
use crate::util::threads::Shutdown;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

const NODE: &str = "web";

/// Returns the file with this name. Its id is the name, repeated.
fn file(name: &str) -> FileKey {
    let kind = match &name[..1] {
        "p" => FileKind::Pack,
        "i" => FileKind::Index,
        _ => FileKind::Snapshot,
    };
    (kind, FileId(std::array::from_fn(|at| name.as_bytes()[at % 2])))
}

fn name(id: FileId) -> String {
    String::from_utf8_lossy(&id.0[..2]).into_owned()
}

fn names(ids: impl Iterator<Item = FileId>) -> String {
    Vec::from_iter(ids.map(name)).join(" ")
}

/// Returns the file that has this first letter and the number of `id`.
fn sibling(letter: char, id: FileId) -> FileKey {
    file(&format!("{letter}{}", &name(id)[1..]))
}

fn files(word: &str) -> Vec<FileKey> {
    match word.len() {
        1 => Vec::from(['p', 'i', 's'].map(|letter| file(&format!("{letter}{word}")))),
        _ => vec![file(word)],
    }
}

fn write(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn note(second: usize) -> Note {
    Note { at: timestamp(Timestamp::from_second(second as i64).unwrap()), by: "other".into() }
}

/// Returns a complete manifest that was finished at the hour of its number.
fn manifest_of(snapshot: FileId) -> Manifest {
    Manifest { snapshot, ..Example::parse(&name(snapshot)[1..]).manifest }
}

fn miss_a_file(manifest: &mut Manifest) {
    manifest.state = State::Suspect;
    manifest.reason = Some(Marker::PARTIAL.set("a file is missing"));
    manifest.run = Some(Run {
        strategy: "daily".into(),
        paths: vec!["/a".into()],
        reason: String::new(),
        parent: None,
        entries: 2,
        read: 0,
        missing: 1,
        missed: vec![Missed { path: "/a/file".into(), why: "it cannot be read".into() }],
        empty: Vec::new(),
    });
}

/// An engine that knows the content of a file from its name.
struct NamedFiles {
    unreadable: BTreeSet<FileId>,
    /// The snapshots whose trees it has read.
    judged: Mutex<BTreeSet<FileId>>,
}

impl Engine for NamedFiles {
    fn packs(&self, repository: &Repository, index: FileId) -> Result<Arc<[FileId]>, Error> {
        repository.key()?;
        match self.unreadable.contains(&index) {
            true => Err(Error::Backup("the index is damaged".into())),
            false => Ok(Arc::from([sibling('p', index).1])),
        }
    }

    fn lacks(
        &self,
        _: &Arc<Repository>,
        snapshots: &[FileId],
        files: &BTreeSet<FileKey>,
    ) -> Result<Vec<u64>, Error> {
        self.judged.lock().extend(snapshots);

        let is_whole = |id| ['p', 'i', 's'].iter().all(|it| files.contains(&sibling(*it, id)));
        Ok(snapshots.iter().map(|id| u64::from(!is_whole(*id))).collect())
    }

    fn create(&self) -> Result<Credentials, Error> {
        unreachable!("a plan writes nothing")
    }

    fn archive(
        &self,
        _: &Arc<Repository>,
        _: Box<dyn Read + Send>,
        _: &Label,
        _: Arc<dyn WriteObserver>,
    ) -> Result<Archived, Error> {
        unreachable!("a plan writes nothing")
    }

    fn open(&self, _: &Arc<Repository>, _: FileId) -> Result<Box<dyn StreamReader>, Error> {
        unreachable!("a plan reads no content")
    }
}

/// The catalog, the local copy and the bucket.
struct Site {
    directory: TempDir,
    repositories: Arc<Repositories>,
    repository: Arc<Repository>,
    /// Oldest first.
    manifests: Vec<Manifest>,
    /// Newest first.
    prunes: Vec<PruneRecord>,
    listing: BTreeMap<String, Tag>,
    lacking: BTreeSet<String>,
    unreadable: BTreeSet<FileId>,
    /// The files that disappear between the survey and the plan.
    vanishing: Vec<FileKey>,
    /// The newest snapshot of the local copy.
    reported: Option<String>,
    grace: Duration,
    state: PlanState,
}

struct Outcome {
    plan: Plan,
    listed: BTreeSet<FileKey>,
    judged: BTreeSet<FileId>,
}

impl Site {
    fn after(history: &str) -> Site {
        let directory = tempfile::tempdir().unwrap();
        let repositories = Arc::new(repositories(&directory.path().join("backup")));
        let repository = repositories.with(NODE, credentials()).unwrap();

        let mut site = Site {
            directory,
            repositories,
            repository,
            manifests: Vec::new(),
            prunes: Vec::new(),
            listing: BTreeMap::new(),
            lacking: BTreeSet::new(),
            unreadable: BTreeSet::new(),
            vanishing: Vec::new(),
            reported: None,
            grace: Duration::MAX,
            state: PlanState::default(),
        };
        for step in ["backup 1", "bucket 1"].into_iter().chain(history.split("; ")) {
            site.take_step(step);
        }
        site
    }

    fn store(&self) -> &Store {
        &self.repository.store
    }

    /// Applies a step's first word to the files that follow it.
    fn take_step(&mut self, step: &str) {
        let mut words = step.split(' ');
        let verb = words.next().unwrap();
        let files = Vec::from_iter(words.flat_map(files));

        match verb {
            "keyless" => {
                let shared = Credentials { version: 2, master_key: Vec::new(), ..credentials() };
                self.repository = self.repositories.with(NODE, shared).unwrap();
            }
            "waited" => self.grace = Duration::ZERO,
            "plan" => drop(self.plan()),
            "obsolete" | "replacement" | "tombstone" => self.record_prune(verb, files),
            _ => files.into_iter().for_each(|file| self.change_file(verb, file)),
        }
    }

    fn record_prune(&mut self, verb: &str, files: Vec<FileKey>) {
        let mut prune = PruneRecord::new(self.repository.id(), note(self.prunes.len()));
        for (kind, id) in files {
            match verb {
                "obsolete" => prune.replaced.push(id),
                "replacement" => prune.indexes.push(RepositoryFile { kind, id, size: 0 }),
                _ => prune.removed.push((kind, id)),
            }
        }
        self.prunes.insert(0, prune);
    }

    fn change_file(&mut self, verb: &str, file: FileKey) {
        let (kind, id) = file;
        let store = self.repository.store.clone();
        let path = store.root().join(kind.path(id));

        match verb {
            "backup" => {
                self.change_file("here", file);
                if kind == FileKind::Snapshot {
                    self.change_snapshot("catalog", id);
                }
            }
            "here" => {
                write(&path, b"");
                store.ledger().expect(file);
            }
            "missing" => {
                store.remove(kind, id).unwrap();
                store.ledger().expect(file);
            }
            "spared" => {
                write(&store.root().join("spared").join(id.to_string()), b"");
                store.ledger().expect(file);
            }
            "pending" => write(&store.root().join("pending").join(id.to_string()), b""),
            "unrecorded" => write(&path, b""),
            "deleted" => store.remove(kind, id).unwrap(),
            "lost" => store.ledger().lose([file].into_iter()),
            "vanishes" => self.vanishing.push(file),
            "unreadable" => self.unreadable.extend([id]),
            "bucket" => self.listing.extend([(kind.path(id), Tag::new())]),
            _ => self.change_snapshot(verb, id),
        }
    }

    fn change_snapshot(&mut self, verb: &str, id: FileId) {
        let manifest = manifest_of(id);
        match verb {
            "catalog" => {
                self.reported = Some(manifest.name());
                self.manifests.push(manifest);
            }
            "reports" => self.reported = Some(manifest.name()),
            "lacking" => self.lacking.extend([manifest.name()]),
            "manifest" => self.upload(&manifest),
            "marked" => self.upload(&Manifest { going: Some(note(0)), ..manifest }),
            "references" => self.write_references(id),
            "bad" => self.recorded(id).state = State::Bad,
            "suspect" => self.recorded(id).state = State::Suspect,
            "partial" => miss_a_file(self.recorded(id)),
            "going" => self.recorded(id).going = Some(note(0)),
            "rebuilt" => self.recorded(id).rebuilt = true,
            "receipt" => self.recorded(id).holders[0].replica = NoPeers.me().name,
            _ => panic!("{verb} is no step"),
        }
    }

    fn recorded(&mut self, snapshot: FileId) -> &mut Manifest {
        self.manifests.iter_mut().find(|it| it.snapshot == snapshot).unwrap()
    }

    fn upload(&mut self, manifest: &Manifest) {
        let name = format!("manifests/{}@1", manifest.name());
        let bucket = self.directory.path().join("bucket");

        write(&bucket.join(object(self.repository.id(), &name)), &manifest.to_json());
        self.listing.insert(name, Tag::new());
    }

    fn write_references(&self, id: FileId) {
        let needs = vec![sibling('p', id), sibling('i', id)];
        let archived = Archived { snapshot: Vec::new(), id, bytes: 0, unpacked: None, needs };
        references::write_for_snapshot(&self.repository, &archived).unwrap().unwrap();
    }

    fn mirror(&self, engine: Arc<NamedFiles>) -> Mirror {
        let catalog = Arc::new(FixedCatalog {
            manifests: self.manifests.iter().map(Manifest::to_json).collect(),
            prunes: self.prunes.clone(),
            is_held: false,
        });
        let bucket = self.directory.path().join("bucket");

        Mirror {
            placer: Arc::new(Placer::new(catalog.clone(), Arc::new(NoPeers))),
            catalog,
            engine,
            peers: Arc::new(NoPeers),
            repositories: self.repositories.clone(),
            overview: Arc::default(),
            metrics: Arc::default(),
            shutdown: Shutdown::current(),
            interval: Duration::MAX,
            wake_up: Default::default(),
            grace: self.grace,
            scrub_period: Duration::MAX,
            bucket: Arc::new(Bucket::new(bucket.to_str().unwrap(), None).unwrap()),
            cluster: None,
            last: Mutex::default(),
            queued: Mutex::default(),
        }
    }

    fn plan(&mut self) -> Outcome {
        let unreadable = self.unreadable.clone();
        let engine = Arc::new(NamedFiles { unreadable, judged: Mutex::default() });
        let mirror = self.mirror(engine.clone());

        let mut survey = Survey::take(&mirror, NODE, &self.repository, &self.listing).unwrap();
        survey.lacking = Arc::new(self.lacking.clone());
        let listed = survey.listed.clone();
        let local = survey.local.clone();
        for (kind, id) in &self.vanishing {
            self.store().remove(*kind, *id).unwrap();
        }

        let plan = survey.plan(self.reported.as_deref(), &mut self.state);
        assert!(plan.kept.is_subset(&local), "only a local file can be uploaded");

        let judged = engine.judged.lock().clone();
        Outcome { plan, listed, judged }
    }
}

impl Outcome {
    fn uploaded(&self) -> String {
        names(self.plan.kept.difference(&self.listed).map(|(_, id)| *id))
    }

    fn deleted(&self) -> String {
        names(self.plan.deleted.iter().map(|(_, id)| *id))
    }

    fn newest(&self) -> String {
        let snapshots = (1..=9).map(|number| file(&format!("s{number}")).1);
        names(snapshots.filter(|id| self.plan.newest == Some(manifest_of(*id).name())))
    }

    fn unknown(&self) -> String {
        names(self.plan.unknown.into_iter())
    }

    fn judged(&self) -> String {
        names(self.judged.iter().copied())
    }
}

fn check(verdict: fn(&Outcome) -> String, table: &[(&str, &str, &str)]) {
    for (situation, history, expected) in table {
        assert_eq!(verdict(&Site::after(history).plan()), *expected, "{situation}");
    }
}

/// Like [`check`], on a replica that lacks the key.
fn check_keyless(verdict: fn(&Outcome) -> String, table: &[(&str, &str, &str)]) {
    for (situation, history, expected) in table {
        let mut site = Site::after(&format!("keyless; references s1; {history}"));
        assert_eq!(verdict(&site.plan()), *expected, "{situation}");
    }
}

#[test]
fn a_snapshot_is_uploaded_if_it_is_recorded_and_whole_or_bad() {
    let table = [
        ("a new backup", "backup 2", "p2 i2 s2"),
        ("the catalog lacks it", "here 2", "p2 i2"),
        ("its file is missing here", "backup 2; missing s2", "p2 i2"),
        ("it is not whole here", "backup 2; lacking s2", "p2 i2"),
        ("it is bad", "backup 2; lacking s2; bad s2", "p2 i2 s2"),
        ("it is bad and marked for deletion", "backup 2; bad s2; going s2", "p2 i2"),
        ("it is bad and its file is missing", "backup 2; bad s2; missing s2", "p2 i2"),
    ];
    check(Outcome::uploaded, &table);
}

#[test]
fn an_index_is_uploaded_only_with_its_packs() {
    let table = [
        ("its pack is still to be fetched", "backup 2; missing p2", ""),
        ("only the bucket has its pack", "backup 2; missing p2; bucket p2", "i2 s2"),
        ("and another index waits", "backup 2; missing p2; bucket p2; here i3", "i2 s2"),
        ("nobody has its pack", "here i2; lost p2", "i2"),
        ("no index lists a pack", "here p2", ""),
        ("a prune has replaced it", "backup 2; obsolete i2", ""),
        ("the bucket has it already", "backup 2; obsolete i2; bucket i2", "p2 s2"),
        ("it is damaged", "backup 2; unreadable i2", ""),
        ("it is deleted during the sync", "backup 2; vanishes i2", ""),
        ("its pack goes missing after a plan", "backup 2; here i3; plan; missing p2", ""),
    ];
    check(Outcome::uploaded, &table);
}

#[test]
fn snapshots_are_read_only_when_the_doubtful_indexes_change() {
    let table = [
        ("no index is left out", "backup 2", ""),
        ("an index waits for its pack", "backup 2; here i3", "s1 s2"),
        ("it still waits", "here i3; plan", ""),
        ("a backup arrives meanwhile", "here i3; plan; backup 2", "s2"),
        ("a second index waits", "here i3; plan; here i4", "s1"),
        ("a prune replaces an index of the bucket", "here i3; plan; obsolete i1", "s1"),
    ];
    check(Outcome::judged, &table);
}

#[test]
fn without_the_key_nothing_is_uploaded_while_the_copy_is_incomplete() {
    let table = [
        ("a new backup", "backup 2", "p2 i2 s2"),
        ("a pack of no snapshot is missing", "backup 2; missing p9", "p2 i2 s2"),
        ("a snapshot waits for a pack", "backup 2 3; lacking s2; missing p2", ""),
        ("nothing more is to come for it", "backup 2; lacking s2", "p2 i2"),
        ("a snapshot's file has not arrived", "catalog s2; backup 3", ""),
        ("it is marked for deletion", "catalog s2; going s2; backup 3", "p3 i3 s3"),
        ("this replica has confirmed it", "catalog s2; receipt s2; backup 3", "p3 i3 s3"),
        ("but has lost it since", "catalog s2; receipt s2; lacking s2; backup 3", ""),
    ];
    check_keyless(Outcome::uploaded, &table);
}

#[test]
fn without_the_key_pruned_data_is_not_uploaded() {
    let table = [
        ("a pack has a tombstone", "here p9; tombstone p9", ""),
        ("a snapshot needs it again", "backup 2; references s2; tombstone p2", "p2 i2 s2"),
        ("its needs are unknown", "backup 2; tombstone p2", "i2"),
        ("such a pack is there anyway", "backup 2; here p9; bucket p9; tombstone p9", "p2 i2 s2"),
        ("its index is pruned", "backup 2; references s2; obsolete i2; tombstone i2 p2", "p2 s2"),
        ("a new index is to come", "backup 2; references s2; obsolete i2; replacement i3", "p2 i2"),
        ("the snapshot does not need it", "backup 2; references s2; replacement i3", "p2 i2 s2"),
        ("it has come", "backup 2; obsolete i2; replacement i3; here i3", "p2 i2 i3 s2"),
        ("it was replaced in turn", "backup 2; obsolete i2 i3; replacement i3", "p2 i2 s2"),
    ];
    check_keyless(Outcome::uploaded, &table);
}

#[test]
fn the_bucket_is_current_if_it_has_all_kept_snapshots_up_to_the_newest() {
    let table = [
        ("all are whole", "backup 2 3", "s3"),
        ("an earlier one is not whole here", "backup 2 3; lacking s2", ""),
        ("an earlier one is bad", "backup 2 3; bad s2", "s3"),
        ("the newest is bad", "backup 2; bad s2", ""),
        ("a later one is still arriving", "backup 2 3; lacking s3; reports s2", "s2"),
    ];
    check(Outcome::newest, &table);
}

#[test]
fn nothing_is_deleted_unless_this_replica_supplies_a_good_snapshot_and_all_kept_ones() {
    let table = [
        ("it does", "bucket s9; marked s9; waited", "s9"),
        ("one is not whole here", "backup 2; lacking s2; bucket s9; marked s9; waited", ""),
        ("the only one is suspect", "suspect s1; bucket s9; marked s9; waited", ""),
        ("the only one has missed a file", "partial s1; bucket s9; marked s9; waited", "s9"),
        ("it is going, and not whole", "going s1; lacking s1; bucket s9; marked s9; waited", ""),
    ];
    check(Outcome::deleted, &table);
}

#[test]
fn surplus_data_is_deleted_after_a_grace_period() {
    let table = [
        ("a pack that this replica never had", "bucket p9", ""),
        ("its grace period is over", "bucket p9; waited", "p9"),
        ("this replica has deleted its own", "bucket p9; deleted p9", "p9"),
        ("this replica is to fetch it", "bucket p9; missing p9; waited", ""),
        ("the ledger has lost its line", "bucket p9; unrecorded p9; waited", ""),
        ("a pruned index", "bucket i9; deleted i9; obsolete i9", "i9"),
        ("a failed backup's index", "bucket i9; deleted i9", ""),
        ("a tombstone is for replicas without the key", "bucket i9; deleted i9; tombstone i9", ""),
        ("a bad snapshot there may need it", "backup 2; bad s2; bucket s2 p9; waited", ""),
        ("the bad snapshot is not there", "backup 2; bad s2; bucket p9; waited", "p9"),
    ];
    check(Outcome::deleted, &table);
}

#[test]
fn a_snapshot_is_deleted_only_with_proof_of_its_prune() {
    let table = [
        ("this replica has deleted its own", "bucket s9; manifest s9; deleted s9", "s9"),
        ("but the bucket has no manifest", "bucket s9; deleted s9; waited", ""),
        ("the catalog was set back", "bucket s9; manifest s9; waited", ""),
        ("its manifest is marked", "bucket s9; marked s9; waited", "s9"),
        ("its grace period still runs", "bucket s9; marked s9", ""),
        ("the catalog still has it", "catalog s2; going s2; bucket s2; marked s2; waited", ""),
        ("its file is pending here", "pending s9; bucket s9; marked s9; waited", ""),
    ];
    check(Outcome::deleted, &table);
}

#[test]
fn a_snapshot_without_such_proof_is_reported() {
    let table = [
        ("restic has written to the bucket", "bucket 9", "s9"),
        ("the catalog was set back", "bucket 9; manifest s9", "s9"),
        ("another replica has pruned it", "bucket 9; marked s9", ""),
        ("it is still to be fetched", "catalog s2; bucket 2", ""),
    ];
    check(Outcome::unknown, &table);
}

#[test]
fn no_data_is_deleted_while_a_snapshot_or_an_index_may_need_it() {
    let table = [
        ("a whole backup is pruned", "bucket 9; deleted 9; obsolete i9; manifest s9", "p9 i9 s9"),
        ("beside an unknown snapshot", "bucket s8 9; deleted 9; obsolete i9; manifest s9", "s9"),
        ("this replica has that one too", "here s8; bucket s8 p9; deleted p9", "p9"),
        ("a bad snapshot is only there", "catalog s2; bad s2; bucket s2 p9; deleted p9", ""),
        ("it is here too", "backup 2; bad s2; bucket s2 p9; deleted p9", "p9"),
        ("a marked one is only there", "catalog s2; going s2; bucket s2 p9; deleted p9", ""),
        ("an index there lists the pack", "here i9; bucket i9 p9; deleted p9", ""),
        ("an index to be uploaded lists it", "here i9; bucket p9; deleted p9", ""),
        ("an index is only there", "bucket i8 p9; deleted p9", ""),
        ("an index is damaged here", "here i8; unreadable i8; bucket i8 p9; deleted p9", ""),
    ];
    check(Outcome::deleted, &table);
}

#[test]
fn without_the_key_deletions_follow_the_tombstones() {
    let table = [
        ("a pack has none", "bucket p9; waited", ""),
        ("it has one", "bucket p9; tombstone p9; waited", "p9"),
        ("the catalog was rebuilt since", "bucket p9; tombstone p9; rebuilt s1; waited", ""),
        ("this replica has deleted its own", "bucket p9; deleted p9", "p9"),
        ("an index is only there", "bucket i8 p9; deleted p9", ""),
        ("an index is deleted for its tombstone", "bucket i9; tombstone i9; deleted i9", "i9"),
        ("an index is hidden from restic here", "bucket i9; spared i9", "i9"),
    ];
    check_keyless(Outcome::deleted, &table);
}

#[test]
fn without_the_key_a_pack_waits_for_the_pruned_indexes_that_may_list_it() {
    for (situation, prunes, expected) in [
        ("they were deleted together", "obsolete i8; tombstone i8 p9", ""),
        ("the pack went later", "obsolete i8; tombstone i8; tombstone p9", ""),
        ("the pack went first", "obsolete i8; tombstone p9; tombstone i8", "p9"),
        ("its tombstone is repeated", "obsolete i8; tombstone p9; tombstone i8 p9", "p9"),
        ("no prune has replaced the index", "tombstone i8 p9", "p9"),
    ] {
        let history = format!("here i8; bucket i8 p9; deleted p9; {prunes}");
        check_keyless(Outcome::deleted, &[(situation, &history, expected)]);
    }
}
