//! Tests of replication, membership, keys and observers on real processes.

mod addresses;
mod idle;
mod keys;
mod listings;
mod membership;
mod memory;
mod observers;
mod read_costs;
mod replicas;
mod resumed_sessions;
mod rollback;
mod scale;
mod scoped_tokens;
mod write_costs;
