//! The tree in memory that has the catalog, and the faults that tests inject into it.

use keepfs::backup::catalog::{Catalog, NewSnapshot, TreeCatalog};
use keepfs::backup::model::manifest::Manifest;
use keepfs::cluster::{Cluster, Failure};
use keepfs::tree::{Command, Create, Ino, NewNode, Write, WritePosition};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

const NODE: &str = "web1";

/// Its methods concern the node `web1`.
pub struct SharedTree {
    pub catalog: Arc<TreeCatalog>,
    cluster: Arc<dyn Cluster>,
    faults: Arc<Mutex<Faults>>,
    settings: Mutex<BTreeMap<&'static str, String>>,
}

#[derive(Default)]
struct Faults {
    next_failure: Option<Failure>,
    clock_offset: Duration,
}

impl SharedTree {
    pub fn new() -> SharedTree {
        let faults = Arc::<Mutex<Faults>>::default();
        let injected = Arc::clone(&faults);
        let clock = move |command: &Command| {
            let mut faults = injected.lock().unwrap();
            let is_record = matches!(
                command,
                Command::RecordSnapshot { .. } | Command::KeepSealed { old: Some(_), .. }
            );
            let now = UNIX_EPOCH.elapsed().unwrap() + faults.clock_offset;
            faults.next_failure.take_if(|_| is_record).map_or(Ok(now.as_nanos() as u64), Err)
        };

        let (catalog, cluster) = TreeCatalog::in_memory(clock).unwrap();
        let tree =
            SharedTree { catalog: Arc::new(catalog), cluster, faults, settings: Mutex::default() };
        tree.register(NODE);
        tree
    }

    pub fn register(&self, node: &str) {
        self.create(Ino::BACKUP_NODE, node, NewNode::Directory);
    }

    /// Changes one setting of the strategy.
    pub fn configure(&self, key: &'static str, value: &str) {
        let mut settings = self.settings.lock().unwrap();
        settings.insert(key, format!("{key} = {value}\n"));
        self.put("strategy", &format!("stream\n{}", String::from_iter(settings.values().cloned())));
    }

    /// With `true`, only `a` may have the key.
    pub fn set_host_key(&self, is_hosts: bool) {
        self.put("host", "a");
        self.configure("key", if is_hosts { "host" } else { "cluster" });
    }

    /// Fails the next manifest, prune record or change of the credentials.
    pub fn fail_next_record(&self, failure: Failure) {
        self.faults.lock().unwrap().next_failure = Some(failure);
    }

    pub fn set_clock_offset(&self, offset: Duration) {
        self.faults.lock().unwrap().clock_offset = offset;
        // The tree learns the time from its entries.
        self.put("note", "");
    }

    pub fn record(&self, manifest: &Manifest) {
        let snapshot = NewSnapshot {
            name: manifest.name(),
            size: Some(manifest.bytes),
            manifest: manifest.to_json(),
        };
        self.catalog.record(NODE, snapshot).unwrap();
    }

    /// Removes the manifest at this position without a grace period, as a faulty replica could.
    pub fn drop_manifest(&self, position: usize) {
        let mut names = self.catalog.snapshots(NODE).unwrap();
        let name = names.remove(position);

        let newest = names.pop().unwrap_or_default();
        let json = self.catalog.manifest(NODE, &newest);
        let size = json.map_or(0, |json| Manifest::from_json(&json).unwrap().bytes);
        self.overwrite_manifest(
            &name,
            &self.catalog.manifest(NODE, &name).unwrap(),
            Some((&newest, size)),
        );

        // A sweeper may amend the manifest, or point `backup` at it again, in between.
        if !self.catalog.forget(NODE, &name, &|_| true).is_ok_and(|is_removed| is_removed) {
            self.drop_manifest(position);
        }
    }

    pub fn corrupt_newest_manifest(&self) {
        let name = self.catalog.snapshots(NODE).unwrap().pop().unwrap();
        while self.catalog.manifest(NODE, &name).is_ok() {
            self.overwrite_manifest(&name, b"spoilt", None);
        }
    }

    /// Has no effect if a replica amends the manifest at the same time.
    fn overwrite_manifest(&self, name: &str, content: &[u8], shows: Option<(&str, u64)>) {
        let ino = self.find(&[NODE, "snapshots", name]).unwrap();
        let seen = self.cluster.tree().attributes(ino).unwrap().mzxid;
        let _ = self.submit(Command::AmendSnapshot {
            host: self.find(&[NODE]).unwrap(),
            name: name.as_bytes().into(),
            seen,
            manifest: content.into(),
            shows: shows.map(|(name, size)| (name.as_bytes().into(), size)),
        });
    }

    fn put(&self, name: &str, text: &str) {
        if self.find(&[NODE, name]).is_none() {
            self.create(self.find(&[NODE]).unwrap(), name, NewNode::File);
        }

        let ino = self.find(&[NODE, name]).unwrap();
        let write = Write {
            ino,
            place: WritePosition::Replace(0),
            data: text.as_bytes().into(),
            clear_set_id: false,
        };
        self.submit(Command::Write(write)).unwrap();
    }

    fn create(&self, parent: Ino, name: &str, node: NewNode) {
        let name = name.as_bytes().into();
        let create =
            Create { parent, name, node, mode: 0o755, uid: 0, gid: 0, ticket: None, wait: false };
        self.submit(Command::Create(create)).unwrap();
    }

    fn find(&self, path: &[&str]) -> Option<Ino> {
        let tree = self.cluster.tree();
        path.iter().try_fold(Ino::BACKUP_NODE, |at, name| tree.lookup(at, name.as_bytes()).ok())
    }

    fn submit(&self, command: Command) -> Result<(), Failure> {
        self.cluster.submit_and_wait(self.cluster.wait_for_session()?, command).map(drop)
    }
}
