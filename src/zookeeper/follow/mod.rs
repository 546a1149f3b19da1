//! Follows a running ZooKeeper ensemble, and takes over from it.
//!
//! ```text
//! ZooKeeper's leader --> learner --> stream --> service --> propose --> log --> every host's tree
//!                                      '--> replay --> reload --^   (after a snapshot)
//! ```
//!
//! [`seed`] gives `keepfs import zookeeper --follow` the first state. From then on, the [`service`]
//! on keepfs's leader keeps the tree current, until the [`cut_over`].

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
