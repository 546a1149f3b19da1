//! Local file I/O for backups: atomic and direct writes, holes, throttling and mount points.

pub(crate) mod atomic_write;
pub(crate) mod direct_io;
pub(crate) mod holes;
pub(crate) mod mount_points;
pub(crate) mod priority;
pub(crate) mod throttle;
