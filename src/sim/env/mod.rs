//! The simulated machine: clock, disk, network, mounts and timeouts.

pub(crate) mod bandwidth;
pub(crate) mod clock;
pub(crate) mod connection;
pub(crate) mod disk;
pub(crate) mod mounts;
pub(crate) mod network;
pub(crate) mod timing;
