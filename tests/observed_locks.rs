//! The promises L once more, with mounts on hosts that are no replica: `support/cluster.rs`
//! mounts so in the program of this name.

#[path = "locks_mounted.rs"]
mod locks;
