//! Small general helpers that know nothing of the tree or the cluster.

pub(crate) mod atomic_file;
pub(crate) mod clock;
pub mod cow_map;
pub(crate) mod disk_reserve;
pub(crate) mod escape;
pub(crate) mod executable;
pub mod fsync;
pub(crate) mod input;
pub mod mailbox;
pub(crate) mod memory;
pub(crate) mod moment;
pub(crate) mod oneshot;
pub mod panics;
pub mod prometheus;
pub mod random;
pub(crate) mod secret_file;
pub(crate) mod short_path;
pub(crate) mod size;
pub(crate) mod splitmix;
pub mod statvfs;
pub(crate) mod terminal;
pub(crate) mod test_points;
pub(crate) mod threads;
pub(crate) mod units;
pub(crate) mod wake_batch;
pub(crate) mod waker;
