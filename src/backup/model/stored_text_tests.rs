//! Decodes files that a daemon of feature level 3 has written.

use super::stored_text::*;
use crate::backup::model::manifest::{Manifest, Note};
use serde_json::json;

macro_rules! old_file {
    ($name:literal) => {
        include_str!(concat!("../../../tests/releases/backup-state/", $name))
    };
}

#[test]
fn an_old_status_gives_its_activity_and_tasks() {
    let ok = OldStatus::decode(old_file!("status-ok"));
    let next_due = Some("2026-12-29 23:05 UTC".to_owned());
    assert!(ok.activity.is_none());
    assert_eq!(ok.tasks["full /run/src"], OldTask { next_due, failure: None });

    let failed = OldStatus::decode(old_file!("status-failed"));
    let failure = failed.tasks["full /run/src"].failure.as_ref().unwrap();
    assert!(failure.why.starts_with("the source has shrunk"));
    assert_eq!(failure.at, "2026-12-28T23:05:19Z");

    let alarmed = OldStatus::decode(old_file!("status-running"));
    assert_eq!(alarmed.activity.as_deref(), Some("storing what `sleep 30` prints"));
}

#[test]
fn old_rejections_are_decoded_and_written_back_unchanged() {
    let rejections = Rejection::decode_all(old_file!("errors"));
    let places = Vec::from_iter(rejections.iter().map(|it| (&*it.path, it.line, it.is_append)));
    let expected = [("/backup/node/web/strategy", 2, true), ("/backup/strategy/nightly", 1, false)];
    assert_eq!(places, expected);

    let text: String = rejections.iter().map(|rejection| rejection.encode() + "\n").collect();
    assert_eq!(text, old_file!("errors"));
}

#[test]
fn a_forgotten_snapshot_is_marked_as_in_an_old_manifest() {
    let old = Manifest::from_json(old_file!("manifest.json").as_bytes()).unwrap();
    let mut new = Manifest { going: None, ..old.clone() };
    assert!(old.is_forgotten() && !new.is_forgotten());

    new.mark_forgotten(&Note { at: "2026-12-28T23:05:19Z".into(), by: "a".into() });
    assert_eq!(new, old);
}

#[test]
fn a_report_is_converted_to_json() {
    let text = "state = failed\nproblem = a\nproblem = b\n\n[full /srv]\nlast good = never\n\
                copies = a b\n\nfailed: no\n";
    let expected = json!({
        "state": "failed", "problem": ["a", "b"], "result": "failed: no",
        "tasks": [{"task": "full /srv", "last_good": "never", "copies": ["a", "b"]}],
    });
    assert_eq!(report_fields(text), expected);
    assert_eq!((report_failure(text), report_failure("ok\n")), (Some("no"), None));
}
