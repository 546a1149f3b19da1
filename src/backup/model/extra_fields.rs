//! The fields of a stored manifest that [`Manifest`], a released type, cannot hold.
//!
//! Every change of a manifest carries them over unread, so a later release can add a field at the
//! top level. Releases up to 0.1.7 drop such a field: its absence must lead to keeping more.

use super::manifest::{Manifest, to_json};
use serde::Serialize;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The field that each signing appends anew.
const SIGNATURE: &str = "signature";
/// The snapshots whose holds keep a held one, unless that is only the snapshot itself.
const HELD_FOR: &str = "held_for";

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

    /// Returns the snapshots whose holds keep the one with this `manifest`. An earlier release ends
    /// a hold without removing the field.
    pub fn held_for(&self, manifest: &Manifest) -> BTreeSet<String> {
        if manifest.held.is_none() {
            return BTreeSet::new();
        }

        let stored = self.0.get(HELD_FOR).and_then(|it| serde_json::from_value(it.clone()).ok());
        stored.unwrap_or_else(|| BTreeSet::from([manifest.name()]))
    }

    pub fn set_held_for(&mut self, manifest: &Manifest, names: BTreeSet<String>) {
        if names.iter().all(|it| *it == manifest.name()) {
            self.0.remove(HELD_FOR);
        } else {
            self.0.insert(HELD_FOR.to_owned(), Value::from_iter(names));
        }
    }

    fn without(mut self, manifest: &Manifest) -> ExtraFields {
        let known = serde_json::to_value(manifest).expect("a manifest is plain data");
        self.0.retain(|name, _| known.get(name).is_none());
        self
    }
}
