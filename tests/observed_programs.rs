//! The programs that people use, those for locks among them, on hosts that are no replica:
//! `support/mounted.rs` mounts so in the program of this name.

#[path = "programs/main.rs"]
mod programs;
