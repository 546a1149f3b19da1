//! Moves repository files between hosts and to a bucket, and chooses the replicas that hold them.
//!
//! # Between replicas
//!
//! Backup traffic is the kind `backup` of the bulk channel. KIND is `pack`, `index` or `snapshot`.
//!
//! - `repositories` (fetch): the repository IDs, one a line
//! - `REPOSITORY/KIND/ID` (push, fetch): a file; a push is answered when it is durable and read
//!   back
//! - `REPOSITORY/files` (fetch): the replica's files, a line `KIND ID` each
//! - `REPOSITORY/keys` (fetch): its key files
//! - `REPOSITORY/manifests` (fetch): the contents of that directory, JSON
//! - `REPOSITORY/needs/SNAPSHOT` (fetch): that snapshot's reference list
//! - `REPOSITORY/room` (fetch): the bytes that a prune may write there
//! - `REPOSITORY/repacked/ID` (push): a prune's pack, accepted on a disk that is full for backups
//! - `REPOSITORY/receipt` (push): lines `KIND ID`; requests a receipt for these files
//! - `REPOSITORY/stays` (push): the same, from a replica that wants to drop its copy
//!
//! Only a replica that holds the repository and intends to keep it answers `stays`. A receipt is
//! one of these:
//!
//! | JSON | Meaning |
//! |---|---|
//! | `{"has":{"at":...,"verified":...}}` | The replica has all the files. |
//! | `{"lacks":[[KIND,ID],...]}` | It lacks these files. |
//! | `{"reading":N}` | It still has to read back N files. |
//!
//! # restic clients
//!
//! A node's restic client uses restic's REST protocol, version 2, at `/NODE/`. It logs in as NODE.
//! The password is the HMAC-SHA256, in hex, of `REPOSITORY KEY NODE`: the repository's ID, the name
//! of the password's key file and the node's name. The HMAC key is derived from the backup key
//! (info `login of a node 1`).

pub mod peers;
pub(crate) mod placement;
pub mod receipt;
pub mod s3;
