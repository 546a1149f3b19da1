//! The golden files of released feature levels are unchanged.

use crate::api::lists;
use keepfs::tree::Level;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub fn is_released(level: Level) -> bool {
    lists::read("golden.sha256").iter().any(|line| line.contains(&format!("  level{level}/")))
}

pub fn files_below(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries.flat_map(|entry| files_below(entry.unwrap().path())).collect(),
        Err(_) => path.exists().then_some(path).into_iter().collect(),
    }
}

fn checksum(file: &Path) -> String {
    Sha256::digest(fs::read(file).unwrap()).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn golden_files_of_released_levels_are_unchanged() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let lines = lists::read("golden.sha256");
    let lines = lines.iter().map(|line| line.split_once("  ").expect("CHECKSUM  PATH"));
    let levels: BTreeSet<_> = lines.clone().flat_map(|(_, path)| path.split('/').next()).collect();
    let mut released: BTreeMap<_, _> = lines.map(|(sum, path)| (root.join(path), sum)).collect();
    let mut breaks = Vec::new();
    for file in levels.into_iter().flat_map(|level| files_below(root.join(level))) {
        match released.remove(&file) {
            None => breaks.push(format!("{} was added", file.display())),
            Some(sum) if sum != checksum(&file) => {
                breaks.push(format!("{} changed", file.display()))
            }
            Some(_) => {}
        }
    }
    breaks.extend(released.keys().map(|file| format!("{} is gone", file.display())));
    lists::assert_no_breaks(&breaks);
}
