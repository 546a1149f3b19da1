//! Follows a running ZooKeeper ensemble, and takes over from it.
//!
//! ```text
//! ZooKeeper's leader --> learner --> stream --> service --> propose --> log --> every host's tree
//!                                      '--> replay --> reload --^   (after a snapshot)
//! ```
//!
//! [`seed`] gives `keepfs zookeeper import --follow` the first state. From then on, the [`service`]
//! on keepfs's leader keeps the tree current, until the [`cut_over`].
//!
//! # Following an ensemble
//!
//! `keepfs zookeeper import --follow` connects to ZooKeeper's leader as an observer and builds the
//! first tree from its snapshot. From then on, keepfs's leader is that observer. It proposes one
//! log entry for each transaction, so mounts, inotify and the history see each. The znodes keep
//! ZooKeeper's zxids, times and sessions. Other changes below `/zk` fail with EPERM, nothing
//! expires, and the listeners keep their ports closed.
//!
//! The tree stores the ensemble's members and its last zxid, so any leader can continue. Each
//! command names the state that it continues, and has no effect in another. The tree's limits rise
//! as needed.
//!
//! If ZooKeeper no longer has the missing transactions, it sends a snapshot. The leader replays it
//! in memory until it is consistent, and proposes only what differs from the tree. It also asks for
//! one after a znode that keepfs cannot hold, such as one named `.zk-data`, and then replays in
//! memory until that znode is gone. The pause between snapshots doubles, up to 5 minutes.
//!
//! The tree keeps ZooKeeper's digest of itself in step, and compares it with the one in each
//! transaction (ZooKeeper 3.6 and later). The digest covers paths, data and Stats, but not the
//! ACLs' entries or the sessions. A healthy leader sends wrong digests for short stretches, so a
//! mismatch counts after 3 transactions that span 10 seconds. The next connection then loads a
//! snapshot.
//!
//! The leader proposes a report every 2 seconds, more often while it lags, and whenever it stops.
//! So `keepfs status` is the same on every host. After 20 seconds without one, following counts as
//! stopped.
//!
//! # Cutting over
//!
//! The end of the leader's stream proves nothing: a leader that goes down drops what it has queued,
//! and another may have succeeded it. `keepfs zookeeper cut-over` instead accounts for the voters,
//! because every acknowledged write is in the logs of a quorum. A voter is accounted for in one of
//! two ways:
//!
//! - The command has read its logs. It applies what the longest log has beyond the tree, up to 256
//!   MiB. Logs named with `--logs` that end before the tree may be old copies, and do not count.
//!   Other copies count only with `--force`.
//! - It had stopped when the leader last confirmed that the command had all of its commits.
//!
//! The command goes on if all members are stopped, and the remaining voters are fewer than a
//! quorum.
//!
//! With `--wait`, the command is an observer of its own, and asks the leader every 2 ms about a
//! session that does not exist. The answer travels in the same queue as the commits, and so
//! confirms them. A connection to each member's election port shows when that member stops. A
//! leader steps down within one tick of losing its quorum. If it does so before it has answered,
//! logs must make up for it.
//!
//! One log entry then ends following, whatever the size of the tree. Each replica opens its ports
//! when it applies that entry.

pub(crate) mod cut_over;
mod ensemble;
mod error;
pub(crate) mod former;
pub(crate) mod learner;
pub(crate) mod propose;
mod reload;
mod replay;
pub(crate) mod seed;
pub(crate) mod service;
mod stream;
#[cfg(test)]
mod tests;
mod translate;
