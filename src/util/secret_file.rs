//! The permissions that a file with a key, a token or passwords may have.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// Any access for others, and write access for the group. The group may read, because that is how
/// container platforms pass a secret to a process that is not root.
const FORBIDDEN_BITS: u32 = 0o027;

/// Returns whether the file's mode is too wide for a secret.
pub(crate) fn is_exposed(metadata: &Metadata) -> bool {
    metadata.mode() & FORBIDDEN_BITS != 0
}
