//! Whoever has a node's password writes snapshots that no honest program would.

use keepfs::backup::entry::{Entry, EntryKind};
use keepfs::backup::restore::{Frame, How, restore};
use std::fs;

/// B14
#[test]
fn no_name_leads_a_restore_out_of_its_directory() {
    let outside = tempfile::tempdir().unwrap();
    let begin = |name: &str, kind| Frame::Entry(Entry { name: name.into(), kind, ..Entry::root() });
    let file = |name| vec![begin(name, EntryKind::File), Frame::Data(b"x".to_vec()), Frame::End];
    let absolute = format!("{}/x", outside.path().display());
    let how = How { verifies: false, digest: None, progress: &|_| () };
    let to = outside.path().join("to");
    let restored = |frames: Vec<Frame>| {
        let mut sent = Vec::new();
        frames.iter().for_each(|frame| frame.send(&mut sent).unwrap());
        fs::create_dir(&to).unwrap();
        let missing = restore(&mut &sent[..], &to, &how).unwrap().missing.len();
        let has_next = to.join("next").exists();
        fs::remove_dir_all(&to).unwrap();
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0, "{frames:?}");
        (missing, has_next)
    };
    for name in [&absolute, "../x", "a/b", "..", ".", ""] {
        // Also in a directory that is passed over.
        let passed = [vec![begin("", EntryKind::Directory)], file(name), vec![Frame::End]].concat();
        for forged in [file(name), passed] {
            let all = [vec![Frame::Entry(Entry::root())], forged, file("next"), vec![Frame::End]];
            assert_eq!(restored(all.concat()), (1, true), "{name:?}");
        }
        restored(file(name));
    }
}
