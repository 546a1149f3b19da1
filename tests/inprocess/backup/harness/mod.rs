//! The in-process backup cluster and its fake network.

pub mod cluster;
mod network;
pub mod tree;
