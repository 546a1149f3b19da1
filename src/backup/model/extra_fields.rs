//! The fields of a stored manifest that [`Manifest`], a released type, cannot hold.
//!
//! Every change of a manifest carries them over unread, so a later release can add a field at the
//! top level. Releases up to 0.1.7 drop such a field: its absence must lead to keeping more.

use super::manifest::{Manifest, to_json};
use serde::Serialize;
use serde_json::{Map, Value};

/// The field that each signing appends anew.
const SIGNATURE: &str = "signature";

#[derive(Clone, Default, PartialEq)]
pub(crate) struct ExtraFields(Map<String, Value>);

impl ExtraFields {
    /// Returns the fields of `json` that are lost in `parsed`, which was read from it.
    pub fn of(json: &[u8], parsed: &Manifest) -> ExtraFields {
        let mut all = ExtraFields(serde_json::from_slice(json).unwrap_or_default());
        all.0.remove(SIGNATURE);
        all.without(parsed)
    }

    /// Serializes `manifest` with these fields, in the form that is signed.
    pub fn to_json(&self, manifest: &Manifest) -> Vec<u8> {
        #[derive(Serialize)]
        struct Stored<'a> {
            #[serde(flatten)]
            manifest: &'a Manifest,
            #[serde(flatten)]
            extra: Map<String, Value>,
        }

        // A known field that was stored with its default is among these, and may be set by now.
        to_json(&Stored { manifest, extra: self.clone().without(manifest).0 })
    }

    fn without(mut self, manifest: &Manifest) -> ExtraFields {
        let known = serde_json::to_value(manifest).expect("a manifest is plain data");
        self.0.retain(|name, _| known.get(name).is_none());
        self
    }
}
