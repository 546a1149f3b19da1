//! The gate's verdict on the last snapshot of a history.

use super::*;
use crate::backup::file_id::FileId;
use crate::backup::model::delivery::examples::Example;
use crate::backup::model::stored_text::{ACCEPTED, ResticOrigin};
use crate::backup::strategy::RESTIC;
use crate::backup::tests::FixedCatalog;
use crate::tree::TREE_NODE;
use Sign::*;

/// A part of a verdict. Each verdict starts with one of the first six.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sign {
    Good,
    /// Complete, but it displaces nothing until it is accepted.
    Doubt,
    /// Usable beside the entries that it has missed.
    Partial,
    /// Usable beside a loss that can be accepted.
    Gap,
    /// Suspect until it is accepted.
    Loss,
    /// Suspect for good.
    Flaw,
    Increment,
    Shrunk,
    Halved,
    Hollow,
    Held,
    Emptied,
    SmallHost,
    EmptyHost,
}

/// How a reason or a warning shows each sign.
const PHRASES: [(Sign, &str); 7] = [
    (Shrunk, "has shrunk"),
    (Halved, "less than half"),
    (Hollow, "holds no data"),
    (Held, HELD),
    (Emptied, "nothing is left"),
    (SmallHost, "is much smaller"),
    (EmptyHost, "empty on this new host"),
];

/// A new snapshot whose first word is its hour. By default it is a stream of 400 KiB.
///
/// [`Upload::apply`] has the other words. After `dir` follow those of an [`Example`] of a part.
struct Upload {
    manifest: Manifest,
    found: Findings,
    is_held: bool,
    is_accepted: bool,
}

impl Upload {
    fn parse(text: &str) -> Upload {
        let mut halves = text.split(" dir ");
        let mut words = halves.next().unwrap().split(' ');
        let hour = words.next().unwrap();

        let mut upload = Upload {
            manifest: Example::parse(hour).manifest,
            found: Findings::default(),
            is_held: false,
            is_accepted: false,
        };
        upload.manifest.started = upload.manifest.finished.clone();
        upload.manifest.snapshot = FileId::of(text.as_bytes());
        upload.manifest.sha256 = upload.manifest.snapshot;
        upload.manifest.bytes = 400 << 10;
        upload.manifest.directory = false;

        if let Some(files) = halves.next() {
            let example = Example::parse(&format!("{hour} {files}"));
            upload.manifest.directory = true;
            upload.manifest.bytes = example.manifest.bytes;
            upload.found.delivered = (!example.is_old).then_some(example.files);
        }

        words.for_each(|word| upload.apply(word));
        upload
    }

    fn apply(&mut self, word: &str) {
        let value = word.rsplit(':').next().unwrap();
        let time = || Timestamp::from_second(value.parse().unwrap()).unwrap();
        let missed = |why: &str| Missed { path: value.to_owned(), why: why.to_owned() };

        match word.split(':').next().unwrap() {
            "task" => self.manifest.strategy = Some(value.to_owned()),
            "outsider" => self.manifest.mark_outsider(),
            "tree" => self.manifest.host = TREE_NODE.to_owned(),
            "backdated" => self.manifest.rebuilt = true,
            "same" => self.manifest.sha256 = FileId::of(b"same"),
            "started" => self.manifest.started = timestamp(time()),
            "claims" => self.found.claimed = Some(time()),
            "failed" => self.found.flaw = Some("the command has failed".into()),
            "cut" => self.found.content = Content::Defective("the archive is cut off".into()),
            "hollow" => self.found.content = Content::Empty(Marker::EMPTY.set("the stream")),
            "increment" => self.found.needs_previous = true,
            "quotes" => self.found.warnings.push(Marker::SOURCE_LOSS.set("a name")),
            "no-keep" => self.found.shrinking = Shrinking::Reported,
            "unchecked" => self.found.shrinking = Shrinking::Allowed,
            "relative" => self.found.has_relative_paths = true,
            "unmounted" => self.found.losses.push(missed("nothing is left")),
            "held" => self.is_held = true,
            "accepted" => self.is_accepted = true,
            "whole" => {
                self.manifest.directory = true;
                self.manifest.whole_directory = Some(Default::default());
            }
            "entries" => self.run().entries = value.parse().unwrap(),
            "empty" => self.run().empty.push(value.to_owned()),
            "missed" => {
                self.run().missed.push(missed("it cannot be read"));
                self.run().missing += 1;
            }
            "host" => {
                self.run().strategy = RESTIC.to_owned();
                self.run().reason = ResticOrigin::encode("", value);
            }
            path if path.starts_with('/') => self.run().paths.push(path.to_owned()),
            size => self.manifest.bytes = size.trim_end_matches('k').parse::<u64>().unwrap() << 10,
        }
    }

    fn run(&mut self) -> &mut Run {
        self.manifest.run.get_or_insert_with(|| Run {
            strategy: "daily".into(),
            paths: Vec::new(),
            reason: String::new(),
            parent: None,
            entries: 10,
            read: 0,
            missing: 0,
            missed: Vec::new(),
            empty: Vec::new(),
        })
    }

    /// Passes it through the gate, and adds it to the catalog.
    fn commit(self, catalog: &mut FixedCatalog) -> Admitted {
        let Upload { mut manifest, found, is_held, is_accepted } = self;
        catalog.is_held = is_held;

        admit(catalog, &mut manifest, found).unwrap();
        if is_accepted {
            manifest.state = State::Complete;
            manifest.reason = None;
            manifest.warning = Some(ACCEPTED.to_owned());
        }

        catalog.manifests.push(manifest.to_json());
        Admitted { manifest }
    }
}

struct Admitted {
    manifest: Manifest,
}

impl Admitted {
    /// Commits each snapshot of `history` in turn, and returns the last.
    fn last_of(history: &str) -> Admitted {
        let mut catalog = FixedCatalog::default();

        let mut last = None;
        for text in history.split("; ") {
            last = Some(Upload::parse(text).commit(&mut catalog));
        }
        last.unwrap()
    }

    fn verdict(&self) -> Vec<Sign> {
        let manifest = &self.manifest;
        let reason = manifest.reason.as_deref().unwrap_or_default();
        let warning = manifest.warning.as_deref().unwrap_or_default();
        let is_acceptable = Marker::SOURCE_LOSS.is_set(reason);

        let mut signs = vec![match manifest.state {
            State::Complete if manifest.unaccepted_shrinkage().is_some() => Doubt,
            State::Complete => Good,
            _ if manifest.is_partial() && is_acceptable => Gap,
            _ if manifest.is_partial() => Partial,
            _ if is_acceptable => Loss,
            _ => Flaw,
        }];
        signs.extend(manifest.is_incremental_stream().then_some(Increment));

        for (sign, phrase) in PHRASES {
            signs.extend((reason.contains(phrase) || warning.contains(phrase)).then_some(sign));
        }
        signs
    }
}

fn check(table: &[(&str, &str, &[Sign])]) {
    for (situation, history, expected) in table {
        assert_eq!(Admitted::last_of(history).verdict(), *expected, "{situation}");
    }
}

#[test]
fn a_snapshot_is_compared_with_the_last_good_one_of_its_source() {
    check(&[
        ("the first backup", "1 1k", &[Good]),
        ("half is left", "1 400k; 2 200k", &[Good]),
        ("less than half is left", "1 400k; 2 199k", &[Good, Halved]),
        ("less than a tenth is left", "1 400k; 2 39k", &[Loss, Shrunk]),
        ("most files are gone", "1 /a entries:100; 2 /a entries:2 100k", &[Loss, Shrunk]),
        ("it stays small", "1 400k; 2 1k; 3 1k", &[Loss, Shrunk]),
        ("the loss was accepted", "1 400k; 2 accepted 1k; 3 1k", &[Good]),
        ("only a failed backup was larger", "1 failed 400k; 2 1k", &[Good]),
        ("another task is larger", "1 task:dump 400k; 2 1k", &[Good]),
        ("an outsider's stream shrinks", "1 outsider 400k; 2 outsider 1k", &[Good]),
        ("a queue in the tree drains", "1 tree 400k; 2 tree 1k", &[Good]),
        ("an old snapshot, and the source has grown since", "5 400k; 3 backdated 1k", &[Good]),
        ("an old snapshot that had shrunk", "1 400k; 3 backdated 1k", &[Loss, Shrunk]),
        ("the clock was set back", "5 400k; 3 1k", &[Loss, Shrunk]),
    ]);
}

#[test]
fn a_flaw_cannot_be_accepted() {
    check(&[
        ("the command fails", "1 failed", &[Flaw]),
        ("the archive is cut off", "1 cut", &[Flaw]),
        ("it fails early", "1 400k; 2 failed 1k", &[Flaw]),
        ("it fails halfway", "1 400k; 2 failed 100k", &[Flaw]),
        ("a file cannot be read", "1 /a missed:/a/file", &[Partial]),
        ("the only path cannot be read", "1 /a missed:/a", &[Flaw]),
        ("and the node is held too", "1 held /a missed:/a", &[Flaw]),
        ("a warning quotes the advice to accept", "1 quotes", &[Good]),
    ]);
}

#[test]
fn a_stream_without_a_keep_rule_may_shrink() {
    check(&[
        ("it shrinks", "1 400k; 2 no-keep 20k", &[Doubt, Shrunk]),
        ("that size was accepted", "1 accepted 20k; 2 400k; 3 no-keep 20k", &[Good]),
        ("that size was only seen", "1 20k; 2 400k; 3 no-keep 20k", &[Doubt, Shrunk]),
        ("another size was accepted", "1 accepted 61k; 2; 3 no-keep 20k", &[Doubt, Shrunk]),
        ("it was another task's", "1 task:a accepted 20k; 2; 3 no-keep 20k", &[Doubt, Shrunk]),
        ("a keep rule applies", "1 accepted 20k; 2 400k; 3 20k", &[Loss, Shrunk]),
    ]);
}

#[test]
fn an_increment_may_be_small_and_is_no_baseline() {
    check(&[
        ("it is small", "1 400k; 2 increment 1k", &[Good, Increment]),
        ("the full archive is suspect", "1 failed 400k; 2 increment 1k", &[Good, Increment]),
        ("the next full one is as small", "1 400k; 2 increment 1k; 3 1k", &[Loss, Shrunk]),
    ]);
}

#[test]
fn a_source_that_may_be_blank_is_suspect() {
    check(&[
        ("a small dump becomes empty", "1 1k; 2 hollow 1k", &[Loss, Hollow]),
        ("the first dump is empty", "1 hollow 1k", &[Good, Hollow]),
        ("it was empty before", "1 hollow 1k; 2 hollow 1k", &[Good, Hollow]),
        ("it had no bytes before", "1 0k; 2 hollow 1k", &[Good, Hollow]),
        ("an earlier release let the same pass", "1 same 1k; 2 same hollow 1k", &[Good, Hollow]),
        ("the node is held after a recovery", "1 held", &[Loss, Held]),
        ("an outsider writes to a held node", "1 held outsider", &[Good]),
        ("an old snapshot comes to a held node", "1 held backdated", &[Good]),
    ]);
}

#[test]
fn a_path_that_has_lost_its_data_is_a_gap() {
    check(&[
        ("one of two paths is emptied", "1 /a /b; 2 /a /b empty:/b", &[Gap, Emptied]),
        ("the only path is emptied", "1 /a; 2 /a empty:/a", &[Loss, Emptied]),
        ("it was always empty", "1 /a empty:/a; 2 /a empty:/a", &[Good]),
        ("an empty path is added", "1 /a; 2 /a /b empty:/b", &[Good]),
        ("a path is added as another is emptied", "1 /a; 2 /a /b empty:/a", &[Gap, Emptied]),
        ("a disk is not mounted", "1 /a unmounted:/a/disk", &[Gap, Emptied]),
        ("its path cannot be read at all", "1 /a /b missed:/b unmounted:/b/disk", &[Partial]),
        ("the node is held too", "1 /a held unmounted:/a/disk", &[Loss, Emptied]),
        ("the paths are stored elsewhere", "1 /a relative unmounted:/a/disk", &[Loss, Emptied]),
        ("a missing path explains the size", "1 /a /b; 2 /a /b missed:/b 1k", &[Partial]),
        ("a missing file does not", "1 /a; 2 /a missed:/a/file 1k", &[Loss, Shrunk]),
    ]);
}

#[test]
fn a_restic_client_is_compared_with_its_own_host() {
    check(&[
        ("it shrinks", "1 host:x /a; 2 host:x /a 1k", &[Loss, Shrunk]),
        ("another host is larger", "1 host:y /a 1k; 2 host:x /a; 3 host:y /a 1k", &[Good]),
        ("a new host of the same size", "1 host:x /a; 2 host:y /a", &[Good]),
        ("a new host is much smaller", "1 host:x /a; 2 host:y /a 1k", &[Good, SmallHost]),
        ("it has other paths", "1 host:x /a; 2 host:y /b 1k", &[Good]),
        ("it brings an older snapshot", "5 host:x /a; 3 backdated host:y /a 1k", &[Good]),
        ("it has an empty directory", "1 host:x /a; 2 host:y /a empty:/a", &[Good, EmptyHost]),
        ("it has no data at all", "1 host:x /a; 2 host:y /a hollow 0k", &[Loss, Hollow]),
        ("only a task had files there", "1 /a; 2 host:y /a empty:/a", &[Good]),
        ("a task follows a client", "1 host:x /a; 2 /a empty:/a", &[Good]),
    ]);
}

#[test]
fn a_backup_directory_has_the_size_check_of_a_stream() {
    check(&[
        ("it shrinks", "2 whole 400k; 26 whole 1k", &[Loss, Shrunk]),
        ("a quarter is left", "2 whole 400k; 26 whole 100k", &[Good, Halved]),
        ("the check is off", "2 whole 400k; 26 whole unchecked 1k", &[Good]),
        ("that of a stream is off", "2 400k; 26 unchecked 1k", &[Good]),
        ("it follows a large part", "2 dir db=400; 26 whole 1k", &[Loss, Shrunk]),
        ("that part was mostly headers", "2 dir f*400=0; 26 whole 1k", &[Good]),
        ("a part is not judged", "2 dir db=400; 3 dir conf=1", &[Good]),
    ]);
}

/// The Unix time that a snapshot has got.
#[derive(Debug, PartialEq)]
enum Dated {
    Started(i64),
    /// It counts as an old snapshot that was finished then.
    Old(i64),
}

#[test]
fn a_claimed_time_can_only_make_a_snapshot_older() {
    use Dated::{Old, Started};

    for (situation, history, expected) in [
        ("five minutes before the upload", "1 claims:3300", Started(3300)),
        ("earlier than that", "1 claims:3299", Old(3299)),
        ("the client's clock is ahead", "1 claims:9000", Started(3600)),
        ("before 1970", "1 claims:-5", Old(0)),
        ("a later one has overtaken it", "1 host:x; 1 host:x claims:3540", Old(3540)),
        ("that is another host's", "1 host:y; 1 host:x claims:3540", Started(3540)),
        ("it overlaps an earlier one", "1 claims:3500; 1 claims:3540", Started(3540)),
        ("an earlier release stored a wrong start", "0 started:9000; 1 claims:3540", Started(3540)),
    ] {
        let manifest = Admitted::last_of(history).manifest;
        let second = |time: &str| time.parse::<Timestamp>().unwrap().as_second();

        let dated = match manifest.rebuilt {
            true => Old(second(&manifest.finished)),
            false => Started(second(&manifest.started)),
        };
        assert_eq!(dated, expected, "{situation}");
    }
}
