//! Deliveries for tables of tests, written as words.

use super::Delivery;
use crate::backup::model::delivery_facts::DeliveryFacts;
use crate::backup::model::manifest::{Kind, Manifest, State, timestamp};
use crate::backup_api::delivered_files::{CommandHash, DeliveredFile, DeliveredFiles, NameHash};
use jiff::Timestamp;
use std::collections::BTreeSet;

/// A delivery whose first word is its hour, counted from any midnight. The others are:
///
/// - `NAME`, `NAME=KIB` and `>>NAME`: a file of 100 KiB, one of that size, and an appended one;
/// - `NAME*COUNT`: as many files;
/// - `suspect`, `accepted`, and `old` for a release that lists no files;
/// - `run:COMMAND` for a run of `keepfs backup store`.
pub(crate) struct Example {
    pub manifest: Manifest,
    pub files: DeliveredFiles,
    pub is_old: bool,
    names: BTreeSet<NameHash>,
}

impl Example {
    pub fn parse(text: &str) -> Example {
        let mut words = text.split(' ');
        let hour: i64 = words.next().unwrap().parse().unwrap();
        let mut manifest = manifest_at(Timestamp::from_second(hour * 3600).unwrap());
        let mut is_old = false;
        let mut command = None;
        let mut files = Vec::new();

        for word in words {
            match word.strip_prefix("run:") {
                Some(name) => command = Some(CommandHash::for_test(name)),
                None if word == "suspect" => manifest.state = State::Suspect,
                None if word == "accepted" => manifest.warning = Some("accepted at a".into()),
                None if word == "old" => is_old = true,
                None => add_files(word, &mut files),
            }
        }

        let names = files.iter().map(|it| it.name).collect();
        let files = DeliveredFiles { command, ..DeliveredFiles::new(files) };
        manifest.bytes = files.bytes + 1024 * files.count as u64;
        Example { manifest, files, is_old, names }
    }

    /// Returns it as the only delivery of its night.
    pub fn delivery(&self) -> Delivery {
        let alone = DeliveryFacts::alone(self.files.clone());
        let facts = (!self.is_old).then_some(alone);
        let finished = self.manifest.finished_at().unwrap();
        Delivery { manifest: Manifest { delivery: facts, ..self.manifest.clone() }, finished }
    }
}

/// Returns the names of `delivery`, which is one of `all`.
pub(crate) fn listing(all: &[Example], delivery: &Delivery) -> Option<BTreeSet<NameHash>> {
    let example = all.iter().find(|it| it.manifest.finished == delivery.manifest.finished)?;
    Some(example.names.clone())
}

fn add_files(word: &str, files: &mut Vec<DeliveredFile>) {
    let is_appended = word.starts_with(">>");
    let word = word.trim_start_matches('>');
    let (word, kib) = word.split_once('=').unwrap_or((word, "100"));
    let bytes = kib.parse::<u64>().unwrap() << 10;

    let names = match word.split_once('*') {
        Some((name, count)) => {
            (0..count.parse().unwrap()).map(|number: u32| format!("{name}{number}")).collect()
        }
        None => vec![word.to_owned()],
    };
    files.extend(names.iter().map(|it| DeliveredFile::new(it.as_bytes(), bytes, is_appended)));
}

fn manifest_at(finished: Timestamp) -> Manifest {
    let json = include_bytes!("../../../../tests/releases/backup-state/manifest.json");
    Manifest {
        kind: Kind::Full,
        state: State::Complete,
        reason: None,
        warning: None,
        run: None,
        strategy: None,
        going: None,
        directory: true,
        finished: timestamp(finished),
        finished_nanos: 0,
        ..Manifest::from_json(json).unwrap()
    }
}
