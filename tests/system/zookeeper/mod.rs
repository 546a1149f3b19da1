//! Tests of the ZooKeeper listener, with the tests' own client, kazoo and Curator.
//!
//! The client in `tests/support/zookeeper/` shares no code with the server. It rejects a reply that
//! is out of order or has a byte too many. Each Kerberos test runs an MIT KDC of its own on
//! loopback.
//!
//! The differential test sends the same random requests to Debian's ZooKeeper 3.8 and to keepfs,
//! one server each, and compares every reply and event. It renumbers zxids and session ids, and
//! checks only that times are recent. It avoids the deletion of containers and TTL znodes, which
//! depends on time, and the cases in which ZooKeeper 3.9 differs: `exists` without READ, `create2`
//! in a `multi`, `checkWatches`, and watches of several modes on one path.

mod acl_ids;
mod backup;
mod bad_input;
mod cut_over;
mod differential;
mod expiry;
mod export;
mod follow;
mod hosting;
mod import;
mod kerberos;
mod logins;
mod migration_guide;
mod mount;
mod ordering;
mod protection;
mod quotas;
mod read_only;
mod recipes;
mod restarts;
mod sessions;
mod watches;
mod znodes;
