//! Tests replicas in an in-memory cluster, under random faults, slow links and shutdowns.
//!
//! The scripts in `tests/scripts/replica` use the same cluster and commands.

mod chaos;
mod commands;
mod disk;
mod format;
mod old_connections;
mod read_rounds;
mod shutdown;
mod sick_disks;
mod silent_leader;
mod slow_links;
mod world;
