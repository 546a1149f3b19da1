//! L8 and J3 once more, with mounts on hosts that are no replica: `support/cluster.rs`
//! mounts so in the program of this name.

#[path = "fencing.rs"]
mod fencing;
