//! Tests format compatibility against golden data directories, one per feature level. Each must
//! decode to the recorded meaning and re-encode to the same bytes.
//!
//! `KEEPFS_MAKE_GOLDEN=1 cargo test --test pure golden` generates the directory for a new level. It
//! refuses to overwrite a released level, because that format is on users' disks.

mod log;

use bincode::error::{AllowedEnumVariants, DecodeError};
use keepfs::disk::{DataDirectory, Disk, Identity, LogWrite, RaftLog, SnapshotReader};
use keepfs::replica::SnapshotMark;
use keepfs::tree::{
    Command, FIRST_LEVEL, LEVEL, Level, Member, Proposal, ReplicaId, Stamp, Tree, entry,
};
use log::GoldenLog;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, HardState};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

fn golden_dir(level: Level) -> PathBuf {
    PathBuf::from(format!("{}/tests/golden/level{level}", env!("CARGO_MANIFEST_DIR")))
}

/// The zero padding of a log file is trimmed to a multiple of this many bytes.
const BLOCK: usize = 4096;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}

/// Generates the golden data directory of `level` and its text dump.
fn generate(level: Level) {
    let released =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/released/golden.sha256"));
    let is_released = released.contains(&format!("  level{level}/"));
    assert!(!is_released, "level {level} is released: a change of format needs a new level");
    let story = GoldenLog::build();
    let scratch = tempfile::tempdir().unwrap();
    let directory = DataDirectory::open(scratch.path()).unwrap();
    let conf = ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() };
    let (index, term) = (story.tree.zxid(), 2);
    let members = story.tree.members().to_vec();
    directory
        .write_identity(&Identity {
            id: ReplicaId(1),
            name: "a".into(),
            incarnation: members[0].incarnation,
            cluster: story.tree.cluster(),
            heard: [(ReplicaId(2), 0xbeef)].into(),
            members,
        })
        .unwrap();
    directory.note_start().unwrap();
    let mark = SnapshotMark { index, term, conf };
    directory.snapshots().unwrap().write(&mark, |to| story.tree.write_snapshot(to)).unwrap();
    let log = RaftLog::open(&directory.log()).unwrap();
    let hard_state = HardState { term, vote: 1, commit: index, ..HardState::default() };
    let (entries, hard_state) = (story.entries, Some(hard_state));
    log.write(&[LogWrite { entries, hard_state, ..LogWrite::default() }]).unwrap();
    drop((log, directory));

    let data_dir = golden_dir(level).join("data");
    let _ = fs::remove_dir_all(&data_dir);
    for part in ["log", "snapshots"] {
        copy(&scratch.path().join(part), &data_dir.join(part));
    }
    for file in ["identity", "starts"] {
        fs::copy(scratch.path().join(file), data_dir.join(file)).unwrap();
    }
    for file in fs::read_dir(data_dir.join("log")).unwrap() {
        let file = file.unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        match used {
            0 => fs::remove_file(&file).unwrap(),
            used => {
                bytes.resize(used.next_multiple_of(BLOCK), 0);
                fs::write(&file, bytes).unwrap();
            }
        }
    }
    fs::write(golden_dir(level).join("data.txt"), Golden::read(level).text).unwrap();
}

/// The decoded contents of a golden data directory.
struct Golden {
    text: String,
    tree: Tree,
    commands: Vec<Command>,
}

impl Golden {
    /// Decodes the directory of `level`, and asserts that it re-encodes to the same bytes.
    fn read(level: Level) -> Golden {
        let data_dir = golden_dir(level).join("data");
        let scratch = tempfile::tempdir().unwrap();
        copy(&data_dir, scratch.path());
        let directory = DataDirectory::open(scratch.path()).unwrap();
        let mut golden = Golden { text: String::new(), tree: Tree::new(), commands: Vec::new() };
        golden.tree.limit_work(log::WORK_BUDGET);
        let identity = directory.identity().unwrap().expect("an identity");
        writeln!(golden.text, "{identity:?}").unwrap();
        directory.write_identity(&identity).unwrap();
        let (original, rewritten) =
            [&data_dir, scratch.path()].map(|at| fs::read(at.join("identity")).unwrap()).into();
        assert_eq!(original, rewritten, "the identity file must re-encode to the same bytes");

        let log = RaftLog::open(&directory.log()).unwrap();
        let state = log.state();
        writeln!(golden.text, "{state:?}").unwrap();
        let (first, last) = state.span.expect("entries");
        for entry in log.entries(first, last + 1, u64::MAX).unwrap() {
            golden.apply(&entry);
        }
        writeln!(golden.text, "digest {:016x}", golden.tree.digest()).unwrap();

        let files = directory.snapshots().unwrap().list().unwrap();
        let mut reader = SnapshotReader::open(&files[0].path).unwrap();
        writeln!(golden.text, "{:?}", reader.mark()).unwrap();
        let mut restored = Tree::read_snapshot(&mut reader, LEVEL).unwrap();
        reader.finish().unwrap();
        restored.limit_work(log::WORK_BUDGET);
        assert!(
            bytes_of(&restored) == bytes_of(&golden.tree),
            "the snapshot must equal the replayed log"
        );
        let mark = SnapshotReader::open(&files[0].path).unwrap().mark().clone();
        let snapshots = directory.snapshots().unwrap();
        let rewritten = snapshots.write(&mark, |to| restored.write_snapshot(to)).unwrap();
        let (name, bytes) = (files[0].path.file_name().unwrap(), fs::read(rewritten.path).unwrap());
        let is_same = bytes == fs::read(data_dir.join("snapshots").join(name)).unwrap();
        assert!(is_same, "the snapshot must re-encode to the same bytes");
        golden
    }

    fn apply(&mut self, entry: &Entry) {
        let label = format!("{} of term {}", entry.index, entry.term);
        let bytes = match entry.get_entry_type() {
            EntryType::EntryNormal => &entry.data,
            _ => {
                let mut change = ConfChangeV2::default();
                change.merge_from_bytes(&entry.data).unwrap();
                writeln!(self.text, "{label}: {change:?}").unwrap();
                &entry.context
            }
        };
        if bytes.is_empty() {
            self.tree.skip(entry.index);
            return writeln!(self.text, "{label}: nothing").unwrap();
        }
        let (stamp, proposal): (Stamp, Proposal) = entry::decode(bytes, LEVEL).unwrap();
        assert_eq!(entry::encode(stamp, &proposal), &bytes[..], "{label}: {proposal:?}");
        let outcome = self.tree.apply(entry.index, stamp, &proposal);
        writeln!(self.text, "{label} at {stamp}: {proposal:?}\n    {outcome:?}").unwrap();
        self.commands.push(proposal.command);
    }
}

fn bytes_of(tree: &Tree) -> Vec<u8> {
    let mut bytes = Vec::new();
    tree.write_snapshot(&mut bytes).unwrap();
    bytes
}

/// Returns the number of variants of enum `T`, taken from the decoder's error for an invalid tag.
fn variant_count<T: bincode::Decode<()>>() -> u64 {
    let invalid_tag = bincode::encode_to_vec(u32::MAX, bincode::config::standard()).unwrap();
    match bincode::decode_from_slice::<T, _>(&invalid_tag, bincode::config::standard()) {
        Err(DecodeError::UnexpectedVariant {
            allowed: AllowedEnumVariants::Range { max, .. },
            ..
        }) => u64::from(*max) + 1,
        Err(DecodeError::UnexpectedVariant {
            allowed: AllowedEnumVariants::Allowed(tags), ..
        }) => tags.len() as u64,
        _ => panic!("the type is not an enum"),
    }
}

fn variant_index(command: &Command) -> u64 {
    u64::from(bincode::encode_to_vec(command, bincode::config::standard()).unwrap()[0])
}

/// U4: data written at every feature level is still read, with the same meaning.
#[test]
fn golden_directories_decode_and_re_encode_unchanged() {
    if std::env::var_os("KEEPFS_MAKE_GOLDEN").is_some() {
        generate(LEVEL);
    }
    let mut commands = BTreeSet::new();
    for level in FIRST_LEVEL..=LEVEL {
        // raft-engine caches each thread's last block by its position, whichever log it is from.
        let golden = std::thread::spawn(move || Golden::read(level)).join().unwrap();
        let text = fs::read_to_string(golden_dir(level).join("data.txt")).unwrap();
        for (number, (actual, expected)) in golden.text.lines().zip(text.lines()).enumerate() {
            assert_eq!(actual, expected, "level {level}, line {}", number + 1);
        }
        assert_eq!(golden.text.lines().count(), text.lines().count(), "level {level}");
        assert_eq!(golden.tree.check(), Ok(()));
        assert_covers_all_state(&golden.tree);
        commands.extend(golden.commands.iter().map(variant_index));
    }
    assert_eq!(
        commands,
        (0..variant_count::<Command>()).collect(),
        "a command is in no golden log"
    );
}

/// Asserts that the tree holds every kind of state, so that each kind's encoding is covered.
fn assert_covers_all_state(tree: &Tree) {
    let usage = tree.usage();
    assert!(usage.inodes > 20 && usage.orphans > 0, "{usage:?}");
    let locks = tree.locks();
    assert!(locks.iter().any(|lock| lock.ticket.is_some() && lock.token.is_none()), "{locks:?}");
    assert!(locks.iter().any(|lock| lock.ticket.is_none() && lock.token.is_none()), "{locks:?}");
    let members: Vec<&Member> = tree.members().iter().collect();
    assert!(members.iter().any(|m| m.learner) && tree.program(members[0].id).is_some());
    assert!(
        tree.sessions().len() > 1 && tree.has_work(),
        "an ended session must have cleanup pending"
    );
    assert!(tree.tokens().count() > 1);
}
