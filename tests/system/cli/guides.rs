//! Runs the first `sh` block of each page in `docs/guides`, all on one playground.

use crate::support::zookeeper::{QUICK_START, ZOOKEEPER_JAR, has_zookeeper};
use crate::system::hosts::run_in_namespace;
use std::collections::BTreeSet;
use std::fs;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides");
/// Prepares what the pages assume, and checks what they promise. `guide NAME` stands for a block.
const SCRIPT: &str = include_str!("guides.sh");
/// The pages that `cli::playground` and `package` run in full.
const TESTED_ELSEWHERE: [&str; 2] = ["containers", "playground"];
/// The pages' names for what is elsewhere in the test.
const PLACES: [(&str, &str); 7] = [
    (" /keep", " $KEEPFS_MOUNT"),
    (" /etc", " $PWD/etc"),
    ("/srv", "$PWD/srv"),
    ("/mnt", "$PWD"),
    ("web1", "a"),
    ("2026-12-24", "$(date +%F)"),
    ("keepfs-token-...", "$(< etc/keepfs.token)"),
];

fn first_block(guide: &str) -> String {
    let page = fs::read_to_string(format!("{DIRECTORY}/{guide}.md")).unwrap();
    let block = page.split("```").find_map(|block| block.strip_prefix("sh\n")).expect(guide);

    PLACES.iter().fold(block.to_owned(), |block, (shown, real)| block.replace(shown, real))
}

#[test]
fn the_first_commands_of_each_guide_work() {
    let pages = fs::read_dir(DIRECTORY).unwrap().map(|entry| entry.unwrap().file_name());
    let pages = pages.filter_map(|name| Some(name.to_str()?.strip_suffix(".md")?.to_owned()));
    let mut untested = BTreeSet::from_iter(pages);

    let mut script = format!("java='java {} -cp {ZOOKEEPER_JAR}'\n", QUICK_START.join(" "));
    for line in SCRIPT.lines() {
        let guide = line.strip_prefix("guide ").and_then(|name| untested.take(name));
        script += &guide.map_or(format!("{line}\n"), |guide| first_block(&guide));
    }
    assert_eq!(Vec::from_iter(untested), TESTED_ELSEWHERE, "add the new guide to guides.sh");

    if has_zookeeper() {
        run_in_namespace(&script);
    }
}
