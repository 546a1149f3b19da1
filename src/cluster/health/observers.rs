//! The observers that the cluster expects.
//!
//! Each has a [`Record`], an ordinary file in `/backup/.observers`. An observer is missing while it
//! has a record and a valid token, but no session.

use super::fingerprint::Fingerprint;
use crate::cluster::Cluster;
use crate::session::observer_name;
use crate::tree::{Ino, OBSERVER_PREFIX, Tree};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The name of the records' directory in `/backup`.
pub(crate) const DIRECTORY: &str = ".observers";
/// The most records that are kept and read.
pub(crate) const RECORDS_MAX: usize = 8192;
pub(crate) const RECORD_BYTES_MAX: usize = 8192;

/// One observer's mount. Other releases read it, so only optional fields may be added.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub host: String,
    pub path: String,
    /// The number of its certificate.
    pub key: u64,
    /// The id of the token that it enrolled with.
    pub token: u64,
    pub mounted: bool,
    /// The ids of the cluster keys under which its certificate is valid. A replica of a release
    /// before 0.1.8 records none.
    #[serde(default)]
    pub signers: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MissingObserver {
    pub host: String,
    pub path: String,
    /// The path of its record in the tree.
    pub record: String,
}

/// An expected observer.
pub(crate) struct Expected {
    pub record: Record,
    pub has_session: bool,
}

impl Record {
    /// Returns the name of the file. A host that enrolls again for the same mount point keeps it.
    pub fn file_name(&self) -> String {
        format!("{}@{:08x}", self.host, crc32fast::hash(self.path.as_bytes()))
    }

    pub fn to_missing(&self) -> MissingObserver {
        let record = format!("/backup/{DIRECTORY}/{}", self.file_name());
        MissingObserver { host: self.host.clone(), path: self.path.clone(), record }
    }

    /// Returns the valid record that the tree has under this one's file name.
    pub fn stored(&self, tree: &Tree) -> Option<Record> {
        Record::read(tree, directory(tree)?, self.file_name().as_bytes())
    }

    /// Returns `None` for a file that is no record, or whose token is not valid in this cluster.
    fn read(tree: &Tree, directory: Ino, name: &[u8]) -> Option<Record> {
        let text = tree.read(tree.lookup(directory, name).ok()?, 0, RECORD_BYTES_MAX).ok()?;
        let record: Record = serde_json::from_slice(&text).ok()?;
        let is_valid = record.file_name().as_bytes() == name && tree.admits_mounts(record.token);
        is_valid.then_some(record)
    }
}

/// Returns the directory of the records, which exists once an observer has mounted the tree.
pub(crate) fn directory(tree: &Tree) -> Option<Ino> {
    tree.lookup(Ino::BACKUP, DIRECTORY.as_bytes()).ok()
}

/// An observer's client is named after its certificate and, behind a dot, its process.
fn certificate_of(client: &[u8]) -> &[u8] {
    client.split(|byte| *byte == b'.').next().unwrap_or_default()
}

/// Returns whether the observer with this certificate has a session, and so is not missing.
pub(crate) fn has_session(tree: &Tree, key: u64) -> bool {
    session_count(tree, key) > 0
}

/// Returns the number of sessions under this certificate.
pub(crate) fn session_count(tree: &Tree, key: u64) -> usize {
    let name = observer_name(key, None);
    tree.sessions().iter().filter(|it| certificate_of(&it.client) == &name[..]).count()
}

/// Returns the hosts with a session that no record describes. Its certificate has none, as with
/// `--cluster`, or has a further session, as with a clone.
pub(crate) fn unrecorded_hosts(tree: &Tree, expected: &[Expected]) -> BTreeSet<String> {
    let names = Vec::from_iter(expected.iter().map(|it| observer_name(it.record.key, None)));
    let mut unmatched = BTreeSet::from_iter(names.iter().map(|name| &name[..]));
    let mut hosts = BTreeSet::new();

    for session in tree.sessions().iter().filter(|it| it.client.starts_with(OBSERVER_PREFIX)) {
        if !unmatched.remove(certificate_of(&session.client)) {
            hosts.insert(String::from_utf8_lossy(&session.host).into_owned());
        }
    }
    hosts
}

/// Returns a value that changes whenever the result of [`expected`] may.
pub(crate) fn fingerprint(tree: &Tree) -> Fingerprint {
    // Ids of sessions only grow, so these two change with the set.
    let sessions = (tree.session_count(), tree.newest_session().map(|session| session.0));
    let tokens = Vec::from_iter(tree.tokens().filter(|it| it.admits > 0).map(|token| token.id));
    Fingerprint::of(tree, directory(tree), RECORDS_MAX, (sessions, tokens))
}

/// Returns the expected observers. Locks the tree for one record at a time.
pub(crate) fn expected(cluster: &dyn Cluster) -> Vec<Expected> {
    let Some(directory) = directory(&cluster.tree()) else { return Vec::new() };
    let names = Vec::from_iter(cluster.tree().names(directory).take(RECORDS_MAX).map(Vec::from));

    let sessions = cluster.tree().sessions();
    let certificates = BTreeSet::from_iter(sessions.iter().map(|it| certificate_of(&it.client)));

    let examine = |name: &Vec<u8>| {
        let record = Record::read(&cluster.tree(), directory, name)?;
        let has_session = certificates.contains(&observer_name(record.key, None)[..]);
        Some(Expected { record, has_session })
    };
    names.iter().filter_map(examine).collect()
}
