//! The backup subsystem's interface to the other replicas: it pushes and fetches resources by name.
//!
//! | Name | Operation | Content |
//! |---|---|---|
//! | `REPOSITORY/KIND/ID` | push, fetch | a pack, index or snapshot file |
//! | `REPOSITORY/files` | fetch | the peer's inventory |
//! | `REPOSITORY/keys` | fetch | the ids of its key files |
//! | `REPOSITORY/manifests` | fetch | its sidecar |
//! | `REPOSITORY/manifests` | push | the name of a manifest to add to that |
//! | `REPOSITORY/needs/SNAPSHOT` | fetch | a snapshot's reference list |
//! | `REPOSITORY/receipt` | push | a file list; the reply is a receipt |
//! | `REPOSITORY/stays` | push | the same, but only a holder that keeps its copy replies |
//! | `REPOSITORY/pruned` | push | a list of snapshots; the reply has those that were pruned |
//! | `REPOSITORY/room` | fetch | the bytes that a prune may write there |
//! | `REPOSITORY/repacked/ID` | push | a pack written by a prune |
//! | `repositories` | fetch | the ids of all its repositories |

use crate::backup::catalog::text_files;
use crate::backup::file_id::{FileId, FileKind};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::peers::rpc::bulk::{Bulk, BulkHandler};
use crate::tree::{Ino, Member, ReplicaId, Tree};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

/// The bulk transfer channel that backups use.
const BULK_KIND: &str = "backup";

/// The client name of the session in which a replica runs its backups.
pub const CLIENT: &[u8] = crate::tree::RUNS_CLIENT;
/// The prefix of `/backup/.copies.REPLICA`, which has a [`CopyStatus`] for each node, as JSON.
pub const COPIES: &str = ".copies.";
/// The prefix of `/backup/.location.REPLICA`, which has the replica's failure domain.
pub const LOCATION: &str = ".location.";

/// Returns whether a replica's backup service has a session.
pub fn is_backup_running(tree: &Tree, replica: &str) -> bool {
    tree.sessions()
        .iter()
        .any(|session| *session.host == *replica.as_bytes() && *session.client == *CLIENT)
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: ReplicaId,
    pub name: String,
}

/// A replica as a candidate for holding copies.
#[derive(Clone, Debug)]
pub struct Location {
    pub peer: Peer,
    /// The failure domain, largest unit first, such as `paris/rack3`. Empty if not configured.
    pub location: String,
    /// Whether the replica's backup service is running.
    pub is_here: bool,
    /// Whether the service has been absent for the grace period.
    pub is_lost: bool,
    /// The status that the replica publishes for each node.
    pub has: BTreeMap<String, CopyStatus>,
}

/// The status that a replica publishes about its copy of one node's repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// The newest whole snapshot, if the replica has all that it and the other kept ones need.
    pub snapshot: Option<String>,
    /// Whether `snapshot` is `None` because the replica lacks part of a snapshot.
    #[serde(default, skip_serializing_if = "is_false")]
    pub behind: bool,
    /// The number of expected files that are missing.
    pub missing: usize,
    /// The day of the oldest verification among the files; `None` if any file is unverified.
    pub verified: Option<String>,
    /// Whether the repository is placed on other replicas.
    #[serde(default, skip_serializing_if = "is_false")]
    pub elsewhere: bool,
    /// Whether the disk has no space for the missing files.
    #[serde(default, skip_serializing_if = "is_false")]
    pub full: bool,
    /// The total size of the files, updated after each snapshot and each deletion.
    #[serde(default)]
    pub bytes: u64,
    /// The part of `bytes` that waits for the grace period.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting_bytes: u64,
    /// A snapshot of this copy that is neither in the catalog nor known to be pruned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<FileId>,
    /// The state of the bucket's copy, if this replica is the one that uploads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketStatus>,
}

/// The state of a node's backups in a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketStatus {
    /// The bucket's URL.
    pub url: String,
    /// The newest snapshot that is completely uploaded and verified.
    pub snapshot: Option<String>,
    /// See [`CopyStatus::verified`].
    pub verified: Option<String>,
    /// The error of the last attempt, if it failed.
    pub problem: Option<String>,
}

fn is_false(value: &bool) -> bool {
    !value
}

fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl Location {
    /// Returns a running replica with no failure domain and no copies.
    pub fn of(peer: Peer) -> Location {
        let (location, has) = (String::new(), BTreeMap::new());
        Location { peer, location, is_here: true, is_lost: false, has }
    }

    /// Returns a copy that has the status of only one node.
    pub(crate) fn for_node(&self, node: &str) -> Location {
        let has = self.has.get(node).map(|copy| (node.to_owned(), copy.clone()));
        Location {
            peer: self.peer.clone(),
            location: self.location.clone(),
            has: has.into_iter().collect(),
            ..*self
        }
    }

    /// Returns whether the replica reports that it has no space for a node's repository.
    pub fn is_full(&self, node: &str) -> bool {
        self.has.get(node).is_some_and(|copy| copy.full)
    }
}

/// The cluster's replicas and the transport to them.
pub trait Peers: Send + Sync {
    /// Returns this replica.
    fn me(&self) -> Peer;
    /// Returns all other replicas, reachable or not.
    fn others(&self) -> Vec<Peer>;
    /// Returns all replicas, including this one.
    fn places(&self) -> Vec<Location> {
        [self.me()].into_iter().chain(self.others()).map(Location::of).collect()
    }
    /// Returns the number of copies that survives the loss of any minority of the voters.
    fn majority(&self) -> usize;
    /// Pushes `length` bytes and returns the peer's reply. A file is verified and durable on the
    /// peer when this returns.
    fn push(
        &self,
        to: ReplicaId,
        name: &PeerRequest,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>>;
    /// Fetches `name` from a peer. Returns its length and content.
    fn fetch(&self, from: ReplicaId, name: &PeerRequest)
    -> io::Result<(u64, Box<dyn Read + Send>)>;
    /// Registers the handler for pushes and fetches from peers.
    fn serve(&self, handler: Arc<dyn BulkHandler>);
    /// Returns how many bytes of a prune's packs the peer takes, or `None` if it does not say.
    fn repack_room(&self, _of: ReplicaId, _repository: FileId) -> Option<u64> {
        None
    }
}

/// The [`Peers`] of a real cluster.
pub struct Replicas {
    pub me: Peer,
    pub cluster: Arc<dyn Cluster>,
    /// A separate client, named [`CLIENT`], for running backups.
    pub runs: Arc<dyn Cluster>,
    pub bulk: Bulk,
}

impl Peers for Replicas {
    fn me(&self) -> Peer {
        self.me.clone()
    }

    fn others(&self) -> Vec<Peer> {
        let tree = self.cluster.tree();
        let others = tree.members().iter().filter(|member| member.id != self.me.id);
        others.map(|member| Peer { id: member.id, name: member.name.clone() }).collect()
    }

    fn places(&self) -> Vec<Location> {
        let tree = self.cluster.tree();
        let place = |member: &Member| {
            let name = member.name.clone();
            let read_published = |prefix: &str| {
                let file = tree.lookup(Ino::BACKUP, format!("{prefix}{name}").as_bytes());
                file.and_then(|file| text_files::content(&tree, file)).unwrap_or_default()
            };
            let location = String::from_utf8(read_published(LOCATION)).unwrap_or_default();
            Location {
                location: location.trim().to_owned(),
                is_here: is_backup_running(&tree, &name),
                is_lost: false,
                has: serde_json::from_slice(&read_published(COPIES)).unwrap_or_default(),
                peer: Peer { id: member.id, name: name.clone() },
            }
        };
        tree.members().iter().map(place).collect()
    }

    fn majority(&self) -> usize {
        self.cluster.tree().members().iter().filter(|member| !member.learner).count() / 2 + 1
    }

    fn push(
        &self,
        to: ReplicaId,
        name: &PeerRequest,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        self.bulk.push(to, BULK_KIND, &name.to_string(), length, data)
    }

    fn fetch(
        &self,
        from: ReplicaId,
        name: &PeerRequest,
    ) -> io::Result<(u64, Box<dyn Read + Send>)> {
        self.bulk.fetch(from, BULK_KIND, &name.to_string(), 0, u64::MAX)
    }

    fn serve(&self, handler: Arc<dyn BulkHandler>) {
        self.bulk.serve(BULK_KIND, handler);
    }

    fn repack_room(&self, of: ReplicaId, repository: FileId) -> Option<u64> {
        if !self.places().iter().any(|place| place.peer.id == of && place.is_here) {
            return None;
        }

        let (_, answer) = self.fetch(of, &PeerRequest::RepackRoom { repository }).ok()?;
        io::read_to_string(answer.take(20)).ok()?.parse().ok()
    }
}

/// A resource that can be fetched from or pushed to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// A pack, index or snapshot file.
    File { repository: FileId, kind: FileKind, id: FileId },
    /// The ids of all repositories on the peer.
    Repositories,
    /// The repository's sidecar.
    Beside { repository: FileId },
    /// The list of the peer's files.
    Inventory { repository: FileId },
    /// A request for a receipt.
    Receipt { repository: FileId },
    /// Like `Receipt`, but granted only by a holder that keeps its copy, so that the caller can
    /// evict its own.
    Stays { repository: FileId },
    /// Asks which of some snapshots the peer knows to be pruned.
    Pruned { repository: FileId },
    /// A snapshot's reference list.
    Needs { repository: FileId, snapshot: FileId },
    /// The ids of the peer's key files.
    Keys { repository: FileId },
    /// The bytes that a prune may write on the peer, in decimal digits.
    RepackRoom { repository: FileId },
    /// A pack that a prune has written. It may use a part of the disk's reserve.
    Repacked { repository: FileId, pack: FileId },
}

impl PeerRequest {
    /// Returns the repository concerned, or `None` for [`PeerRequest::Repositories`].
    pub fn repository(&self) -> Option<FileId> {
        match *self {
            PeerRequest::Repositories => None,
            PeerRequest::File { repository, .. }
            | PeerRequest::Beside { repository }
            | PeerRequest::Inventory { repository }
            | PeerRequest::Receipt { repository }
            | PeerRequest::Keys { repository }
            | PeerRequest::Pruned { repository }
            | PeerRequest::Needs { repository, .. }
            | PeerRequest::RepackRoom { repository }
            | PeerRequest::Repacked { repository, .. }
            | PeerRequest::Stays { repository } => Some(repository),
        }
    }

    pub fn parse(text: &str) -> Result<PeerRequest, Error> {
        let words: Vec<_> = text.split('/').collect();
        match words[..] {
            ["repositories"] => Ok(PeerRequest::Repositories),
            [repository, "manifests"] => {
                Ok(PeerRequest::Beside { repository: repository.parse()? })
            }
            [repository, "files"] => Ok(PeerRequest::Inventory { repository: repository.parse()? }),
            [repository, "receipt"] => Ok(PeerRequest::Receipt { repository: repository.parse()? }),
            [repository, "stays"] => Ok(PeerRequest::Stays { repository: repository.parse()? }),
            [repository, "pruned"] => Ok(PeerRequest::Pruned { repository: repository.parse()? }),
            [repository, "keys"] => Ok(PeerRequest::Keys { repository: repository.parse()? }),
            [repository, "needs", snapshot] => Ok(PeerRequest::Needs {
                repository: repository.parse()?,
                snapshot: snapshot.parse()?,
            }),
            [repository, "room"] => Ok(PeerRequest::RepackRoom { repository: repository.parse()? }),
            [repository, "repacked", pack] => {
                Ok(PeerRequest::Repacked { repository: repository.parse()?, pack: pack.parse()? })
            }
            [repository, kind, id] => Ok(PeerRequest::File {
                repository: repository.parse()?,
                kind: kind.parse()?,
                id: id.parse()?,
            }),
            _ => Err(Error::Backup(format!("{text:?} is not a valid backup request"))),
        }
    }
}

impl fmt::Display for PeerRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerRequest::File { repository, kind, id } => {
                write!(f, "{repository}/{}/{id}", kind.name())
            }
            PeerRequest::Repositories => f.write_str("repositories"),
            PeerRequest::Beside { repository } => write!(f, "{repository}/manifests"),
            PeerRequest::Inventory { repository } => write!(f, "{repository}/files"),
            PeerRequest::Receipt { repository } => write!(f, "{repository}/receipt"),
            PeerRequest::Stays { repository } => write!(f, "{repository}/stays"),
            PeerRequest::Pruned { repository } => write!(f, "{repository}/pruned"),
            PeerRequest::Keys { repository } => write!(f, "{repository}/keys"),
            PeerRequest::RepackRoom { repository } => write!(f, "{repository}/room"),
            PeerRequest::Repacked { repository, pack } => write!(f, "{repository}/repacked/{pack}"),
            PeerRequest::Needs { repository, snapshot } => {
                write!(f, "{repository}/needs/{snapshot}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_the_repositories() {
        let repository = FileId::of(b"r");
        let file = PeerRequest::File { repository, kind: FileKind::Index, id: FileId::of(b"i") };
        let (inventory, receipt) =
            (PeerRequest::Inventory { repository }, PeerRequest::Receipt { repository });
        let (keys, needs) = (
            PeerRequest::Keys { repository },
            PeerRequest::Needs { repository, snapshot: FileId::of(b"s") },
        );
        let others = [
            PeerRequest::Stays { repository },
            PeerRequest::Pruned { repository },
            PeerRequest::Beside { repository },
            PeerRequest::Repositories,
            PeerRequest::RepackRoom { repository },
            PeerRequest::Repacked { repository, pack: FileId::of(b"p") },
        ];
        for name in [file, inventory, receipt, keys, needs].into_iter().chain(others) {
            assert_eq!(PeerRequest::parse(&name.to_string()).unwrap(), name);
        }
        for wrong in ["", "../files", "x/pack/y", &format!("{repository}/config/{repository}")] {
            assert!(PeerRequest::parse(wrong).is_err(), "{wrong} was accepted");
        }
    }
}
