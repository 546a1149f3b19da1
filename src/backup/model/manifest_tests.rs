//! What a manifest keeps when it is read and written again.

use super::manifest::{Manifest, Note};
use serde_json::{Value, json};

const SIGNED: &str = include_str!("../../../tests/releases/backup-state/manifest.json");

/// The last fields of a delivery's manifest, as release 0.1.9 writes them.
const LAST_FIELDS: &str = r#",
  "attributed": true,
  "certificate": 18446744073709551615,
  "shares_name": true,
  "delivery": {
    "count": 1,
    "bytes": 2,
    "names": "00000000000000aa",
    "undated": "00000000000000bb",
    "listed": [
      "00000000000000cc 2"
    ],
    "night_bytes": 2,
    "restored_bytes": 2,
    "matched_before": 0
  }"#;

/// Returns the stored manifest with `fields` in place of its signature.
fn unsigned_with(fields: &str) -> String {
    let (text, _) = SIGNED.split_once(",\n  \"signature\"").unwrap();
    format!("{text}{fields}\n}}\n")
}

fn rewritten(json: &str) -> String {
    String::from_utf8(Manifest::from_json(json.as_bytes()).unwrap().to_json()).unwrap()
}

#[test]
fn a_manifest_is_written_back_unchanged_but_for_its_signature() {
    assert_eq!(rewritten(SIGNED), unsigned_with(""));

    for fields in [LAST_FIELDS, ",\n  \"novel\": {\n    \"a\": null\n  }"] {
        let stored = unsigned_with(fields);
        assert_eq!(rewritten(&stored), stored);
    }
}

#[test]
fn a_held_snapshot_is_held_for_itself_unless_it_names_others() {
    let mut manifest = Manifest::from_json(SIGNED.as_bytes()).unwrap();
    let own = manifest.name();
    let note = Note { at: manifest.finished.clone(), by: "a".into() };

    for (is_held, names, stored, expected) in [
        (true, vec![&*own], Value::Null, vec![&*own]),
        (true, vec![&*own, "other"], json!([own, "other"]), vec![&*own, "other"]),
        (false, vec!["other"], json!(["other"]), vec![]),
        (false, vec![], Value::Null, vec![]),
    ] {
        manifest.held = is_held.then(|| note.clone());
        manifest.set_held_for(names.iter().map(|it| it.to_string()).collect());

        assert_eq!(json!(manifest)["held_for"], stored, "{names:?}");
        assert_eq!(Vec::from_iter(manifest.held_for()), expected, "{names:?}");
    }
}
