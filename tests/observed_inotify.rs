//! The promises W once more, with mounts on hosts that are no replica: `support/cluster.rs`
//! mounts so in the program of this name.

#[path = "inotify/main.rs"]
mod inotify;
