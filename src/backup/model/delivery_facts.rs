//! What a manifest records of a delivery. Only its files are still read. The other fields stay, so
//! that a change of the manifest keeps them for a replica of 0.1.9.

use crate::backup_api::delivered_files::DeliveredFiles;
use serde::{Deserialize, Serialize};

/// The field `delivery` of a manifest.
///
/// Its files are stored as their `count` and `bytes`, a hash of all `names` and one of them
/// `undated`, and up to 256 `listed` ones as `NAME BYTES [appended]`. A hash is 64 bits of SHA-256.
/// `more_appended` has the hashes of further appended files, and `command` that of a command line
/// under `keepfs backup store`. The mount sends all this as a pax comment in the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveryFacts {
    #[serde(flatten)]
    pub files: DeliveredFiles,
    /// The size of the distinct files in it and in the good deliveries of the 12 hours before it.
    pub night_bytes: u64,
    /// Its size with that of the good parts of its night. Release 0.1.8 does not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_bytes: Option<u64>,
    /// Whether it has failed only because the rest of its night had not arrived yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_early: bool,
    /// Each good delivery before this Unix time has been followed by a night or a replacement with
    /// a tenth of its size. The manifests that show this may be pruned.
    #[serde(default)]
    pub matched_before: i64,
}

impl DeliveryFacts {
    /// Returns the facts of a delivery that follows no other.
    pub fn alone(files: DeliveredFiles) -> DeliveryFacts {
        DeliveryFacts {
            night_bytes: files.bytes,
            restored_bytes: None,
            files,
            is_early: false,
            matched_before: 0,
        }
    }
}
