//! The parts that extend Raft: proposal batching, cluster time, read index rounds, early commit and
//! fast failover.
//!
//! # Bounds
//!
//! - A follower forwards all waiting proposals in one frame, and the leader proposes them in one
//!   message. It gathers for at most 4 ms, and not beyond 64 KiB.
//! - Batching lock requests gives about a fifth more acquisitions per second under contention.
//! - The leader offers an early commit only while commits trail its own write noticeably. It
//!   excludes batches over 64 KiB, and changes of members and sessions.
//! - A change of the commit index alone costs no sync: it goes with the next write, or once per
//!   heartbeat.
//! - Cluster time uses the readings of the last five seconds. A timestamp that is over two seconds
//!   ahead counts as wrong, and nothing waits for it.
//!
//! # Failover
//!
//! A refused connection alone does not prove an exit, because a firewall can block the port of a
//! replica that still sends. A host that vanishes or pauses closes nothing. A follower that has
//! heard nothing from the leader for `election_timeout` reports that like an exit, so the election
//! needs no random wait. A pause of the follower itself does not count as silence. If no majority
//! agrees within a heartbeat, Raft's randomized timeout and pre-vote take over.
//!
//! At that election the old leader becomes lagging, if it has been silent for `visibility_timeout`.
//! The first writes of the new term therefore do not wait for its mount.
//!
//! # A graceful stop
//!
//! 1. A leader transfers leadership. It keeps running for up to one election timeout until another
//!    replica leads, because its vote may be needed.
//! 2. The mount ends and reports that, because other hosts wait for its invalidations.
//! 3. The session is closed, so its locks pass on at once.
//!
//! Writes on other hosts wait for messages and disk writes, but for no timeout.
//! `tests/pure/replica/shutdown.rs` counts those steps.
//!
//! # Removal
//!
//! The leader lets a removed replica stop, and answers the removal request, after committing an
//! entry that it proposed after applying the removal. Replicas write the commit index together with
//! an append. A quorum of the remaining members then knows of the removal, whatever crashes.
//!
//! A leader that is to be removed finishes its other requests first. It then transfers leadership
//! to a recently active member that stays. A new leader waits three heartbeats with that, to learn
//! which other members are leaving.
//!
//! # Message checks
//!
//! - Invalid Raft messages are dropped, with a rate-limited warning
//!   (`replica/inbound/validate.rs`). raft-rs panics on them.
//! - A heartbeat that shows lost durable entries stops the replica with an error. Its disk lost
//!   data.
//! - A term may exceed the one at startup by 2^20, plus one per heartbeat since. An index may
//!   exceed the log by 2^40. Terms never decrease, so one bad message could exhaust them.
//! - A member proposes, opens sessions and declares a version only in its own name
//!   (`replica/inbound/authorize.rs`). It must not act for another host.
//! - Only the leader acknowledges sessions and originates other sessionless proposals. Only members
//!   send control messages. These affect the whole cluster.
//! - ReadIndex rounds and membership requests carry a random process id. A reply to an earlier
//!   process must not match.
//!
//! Pre-vote keeps honest terms within that bound, because an election takes four heartbeats. A
//! replica that knows no term yet accepts any up to 2^60, and the others then ignore it. A proposal
//! whose session's opening is in the log but not yet applied waits for that entry.

pub(crate) mod append_fix;
mod cluster_time;
pub(crate) mod commit_notice;
mod deferred;
pub(crate) mod detour;
pub(crate) mod early_commit;
pub(crate) mod fast_failover;
mod gather;
pub(crate) mod late_votes;
mod lock_batching;
pub(crate) mod patience;
pub(crate) mod probing;
pub(crate) mod propose;
pub(crate) mod read_index;
