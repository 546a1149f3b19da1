//! The enums in log entries, Raft snapshots and frames gain no variant at a released feature level.
//!
//! The golden files notice a new field, but not a variant that none of their samples uses. Most of
//! these enums are private, so the test reads the sources.

use crate::api::{golden, lists};
use keepfs::tree::LEVEL;
use std::fs;
use std::path::Path;

/// Returns the variants of each enum with this name in a formatted source file.
fn declarations(source: &str, name: &str) -> Vec<Vec<String>> {
    let variant = |line: &str| {
        let word = line.strip_prefix("    ")?.split(|it: char| !it.is_alphanumeric()).next()?;
        word.starts_with(char::is_uppercase).then(|| word.to_owned())
    };

    let keyword = format!("enum {name}");
    let bodies = source.split(&keyword).skip(1).filter(|rest| rest.starts_with([' ', '<']));
    bodies
        .map(|body| body.lines().take_while(|line| *line != "}").filter_map(variant).collect())
        .collect()
}

#[test]
fn a_released_level_gains_no_variant() {
    let is_released = golden::is_released(LEVEL);
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");

    let mut breaks = Vec::new();
    for line in lists::read("variants.txt") {
        let (path, released) = line.split_once(": ").expect("MODULE ENUM: VARIANT, ...");
        let path = match path {
            // It lists the commands with a number. The line of `Op` has all commands.
            "tree Command" => continue,
            "tree Op" => "tree Command",
            other => other,
        };
        let (module, name) = path.split_once(' ').expect("MODULE ENUM");
        let released: Vec<String> = released.split(", ").map(str::to_owned).collect();

        let files = golden::files_below(sources.join(module)).into_iter();
        let files = files.filter(|file| file.extension().is_some_and(|it| it == "rs"));
        let found = files.flat_map(|file| declarations(&fs::read_to_string(file).unwrap(), name));
        match found.filter(|variants| variants.starts_with(&released)).max_by_key(Vec::len) {
            None => breaks.push(format!("no enum {name} in {module} starts with {released:?}")),
            Some(variants) if is_released && variants != released => breaks.push(format!(
                "{name}::{} needs feature level {}: level {LEVEL} is released",
                variants[released.len()],
                LEVEL + 1
            )),
            Some(_) => {}
        }
    }
    lists::assert_no_breaks(&breaks);
}
