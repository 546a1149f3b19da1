//! A client of the protocol between ZooKeeper's leader and its observers, versions 3.4 to 3.9.
//!
//! The leader accepts an observer that is in no configuration. Only the leader listens on its
//! quorum port, so [`connect`] finds it without taking part in elections.
//!
//! ```text
//! OBSERVERINFO ->
//!              <- LEADERINFO        the epoch
//! ACKEPOCH     ->                   the last zxid held
//!              <- SNAP or DIFF      then the missing transactions, as PROPOSAL and COMMIT
//!              <- NEWLEADER
//! ACK          ->
//!              <- UPTODATE          then INFORM for each transaction, and PING
//! ```
//!
//! The client never votes, acknowledges no proposal and claims no epoch, so it cannot change what
//! the ensemble decides.

mod connection;
mod handshake;
mod packet;
mod snapshot;
#[cfg(test)]
pub(crate) mod tests;
mod unfollowable;

pub(crate) use connection::{Closer, Committed, Connection, Event, Opening};
pub(crate) use handshake::{Start, connect, dial, leads, observer_id};
pub(crate) use packet::StreamError;
pub(crate) use unfollowable::{USE_THE_IMPORT, Unfollowable, check_settings};
