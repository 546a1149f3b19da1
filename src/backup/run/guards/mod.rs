//! Detects a source that has lost its data, so that an empty backup is not reported as good.

pub(crate) mod dropped_directories;
pub(crate) mod expected_mounts;
pub(crate) mod expected_sizes;
