//! Tests of the engine, on a repository whose only peer has no files.

mod changing;
mod remote;

use super::*;
use crate::backup::file_id::RepositoryFile;
use crate::backup::model::entry::{StoredEntry, hash_of_lengths};
use crate::backup::read::fetch::sync_indexes;
use crate::backup::repository::Repositories;
use crate::backup::tar::tests::{extension, header_block, records, with_checksum};
use crate::backup::transfer::peers::{Peer, PeerRequest, Peers};
use crate::peers::rpc::bulk::BulkHandler;
use crate::tree::ReplicaId;
use parking_lot::Mutex;
use std::time::Duration;

/// A mock peer without files. It runs the optional callback during the next fetch.
#[derive(Default)]
struct EmptyPeer(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Peers for EmptyPeer {
    fn me(&self) -> Peer {
        Peer { id: ReplicaId(1), name: "a".into() }
    }

    fn others(&self) -> Vec<Peer> {
        vec![Peer { id: ReplicaId(2), name: "b".into() }]
    }

    fn majority(&self) -> usize {
        1
    }

    fn push(
        &self,
        _to: ReplicaId,
        _name: &PeerRequest,
        _length: u64,
        _data: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotConnected.into())
    }

    fn fetch(
        &self,
        _from: ReplicaId,
        _name: &PeerRequest,
    ) -> io::Result<(u64, Box<dyn Read + Send>)> {
        let event = self.0.lock().take();
        event.into_iter().for_each(|event| event());
        Err(io::ErrorKind::NotFound.into())
    }

    fn serve(&self, _handler: Arc<dyn BulkHandler>) {}
}

struct NoopListener;

impl WriteObserver for NoopListener {
    fn stored(&self, _file: RepositoryFile) {}
    fn lost(&self, _error: Error) {}
}

fn start() -> (tempfile::TempDir, Arc<EmptyPeer>, Arc<Repository>) {
    let (directory, peers) = (tempfile::tempdir().unwrap(), Arc::new(EmptyPeer::default()));
    let opened =
        Repositories::open(directory.path(), Duration::MAX, peers.clone(), Arc::default()).unwrap();
    let repository = opened.with("web1", RusticEngine.create().unwrap()).unwrap();
    (directory, peers, repository)
}

/// Stores a stream and its snapshot file.
fn write(repository: &Arc<Repository>, stream: &[u8], expands: bool) -> Archived {
    let form = crate::backup::strategy::StorageOptions { expands, ..Default::default() };
    let label = Label { host: "web1".into(), started: jiff::Timestamp::now(), form };
    let stream = Box::new(io::Cursor::new(stream.to_vec()));
    let archived =
        RusticEngine.archive(repository, stream, &label, Arc::new(NoopListener)).unwrap();
    let (kind, id) = (FileKind::Snapshot, archived.id);
    repository.store.write(kind, id, &[&archived.snapshot]).unwrap();
    archived
}

#[test]
fn snapshot_references_its_indexes_after_ledger_reset() {
    let (_directory, _, repository) = start();
    let archived = write(&repository, b"content", false);
    let packs = archived.needs.iter().filter(|(kind, _)| *kind == FileKind::Pack);
    let packs: BTreeSet<FileId> = packs.map(|(_, id)| *id).collect();
    repository.store.ledger().forget_names();
    let indexes = repository.store.all_indexes().unwrap();
    assert_eq!(
        referenced_files(&repository, indexes.clone(), &packs, &[]).unwrap(),
        archived.needs
    );
    // A pack that no index lists is unreadable.
    assert!(referenced_files(&repository, indexes, &[FileId::of(b"other")].into(), &[]).is_err());
}

/// So many snapshots make the writer keep its table of blobs.
#[test]
fn a_writer_uses_the_indexes_that_have_come_and_none_that_have_gone() {
    let (_directory, _, repository) = start();
    let store = &repository.store;
    let packs = |number: u8| {
        let needs = write(&repository, &[number], false).needs;
        BTreeSet::from_iter(needs.into_iter().filter(|(kind, _)| *kind == FileKind::Pack))
    };
    let first = Vec::from_iter((0..40).map(packs));
    for number in [39, 0] {
        assert!(!packs(number).is_disjoint(&first[number as usize]), "{number} is stored again");
    }
    let table = || write::blob_table::BlobTable::of(&repository).unwrap();
    assert!(Arc::ptr_eq(&table(), &table()));

    let before = store.indexes().unwrap();
    let pruned = packs(40);
    assert!(!packs(40).is_disjoint(&pruned));
    store.going().set_obsolete_indexes(&store.indexes().unwrap() - &before);
    assert!(packs(40).is_disjoint(&pruned));

    // What an earlier backup has found intact is checked again.
    first[0].iter().for_each(|pack| store.ledger().doubt(*pack));
    assert!(packs(0).is_disjoint(&first[0]));
}

#[test]
fn a_snapshot_needs_no_lost_index_that_is_still_cached() {
    let (_directory, _, repository) = start();
    let store = &repository.store;
    write(&repository, b"content", false);
    let index = (FileKind::Index, store.indexes().unwrap().pop_first().unwrap());
    assert!(write(&repository, b"content", false).needs.contains(&index));

    std::fs::remove_file(store.root().join(index.0.path(index.1))).unwrap();
    store.ledger().lose([index].into_iter());
    repository.issue_receipt(&write(&repository, b"content", false).needs).unwrap();
}

#[test]
fn a_writer_lists_the_indexes_only_until_the_ledger_knows_them_all() {
    let (_directory, _, repository) = start();
    let store = &repository.store;
    let index = FileId::of(b"index");
    store.write(FileKind::Index, index, &[b"index"]).unwrap();
    store.ledger().forget((FileKind::Index, index));

    for _ in 0..2 {
        assert_eq!(store.indexes_for_writer().unwrap(), [index].into());
    }

    assert!(store.prove(FileKind::Index, index).unwrap());
    store.indexes_for_writer().unwrap();
    std::fs::write(store.root().join(FileKind::Index.path(FileId::of(b"other"))), "other").unwrap();
    assert_eq!(store.indexes_for_writer().unwrap(), [index].into());
    assert_eq!(store.all_indexes().unwrap().len(), 2);
}

#[test]
fn reader_keeps_an_index_that_may_be_the_only_copy() {
    let (_directory, peers, repository) = start();
    let archived = write(&repository, b"content", false);
    let store = repository.store.clone();
    let indexes = || -> Vec<FileId> {
        store.list(FileKind::Index).unwrap().iter().map(|index| index.id).collect()
    };
    let before = indexes();
    sync_indexes(&repository).unwrap();
    assert_eq!(indexes(), before, "the most recently written index is kept");

    store.forget_pending(archived.id).unwrap();
    sync_indexes(&repository).unwrap();
    assert_eq!(indexes(), before, "a live index is kept although no peer has it");

    // The first index becomes obsolete, and another arrives while the peer is queried.
    let (new, same_store) = (FileId::of(b"new"), store.clone());
    store.going().set_obsolete_indexes(before.into_iter().chain([new]).collect());
    let event = move || same_store.write(FileKind::Index, new, &[b"new"]).unwrap();
    *peers.0.lock() = Some(Box::new(event));
    sync_indexes(&repository).unwrap();
    assert_eq!(indexes(), [new]);
}

/// B25: expansion stops at its limits, but the whole stream is stored.
#[test]
fn tar_expansion_is_limited_but_the_stream_is_complete() {
    let (_directory, _, repository) = start();
    let named = |path: &str| {
        [extension(b'L', path.as_bytes()), header_block(b'0', 600), vec![7; 1024]].concat()
    };
    let mut hole = header_block(b'S', 0);
    hole[483] = 0x80;
    hole[487..495].copy_from_slice(&(1_u64 << 44).to_be_bytes());
    let attribute = records(b'g', "SCHILY.xattr.user.x", &"x".repeat(900_000));
    for (case, archive, expanded, skipped) in [
        ("maximum depth", named(&("d/".repeat(255) + "f")), 1, 0),
        ("deep enough to overflow the stack", named(&("d/".repeat(200_000) + "f")), 0, 1),
        ("a hole of 16 TiB", with_checksum(hole), 0, 1),
        ("90 MB of attributes", [attribute, header_block(b'0', 0).repeat(99)].concat(), 54, 45),
    ] {
        let archive =
            [header_block(b'0', 0), archive, header_block(b'0', 0), vec![0; 1024]].concat();
        let Archived { id, unpacked, .. } = write(&repository, &archive, true);
        let unpacked = unpacked.unwrap();
        assert_eq!((unpacked.entries, unpacked.flaw), (2 + expanded, None), "{case}");
        let warning = format!("{skipped} more files are in the stream only");
        assert_eq!(unpacked.warning, (skipped > 0).then_some(warning), "{case}");
        let stream = RusticEngine.open(&repository, id).unwrap();
        assert_eq!(stream.size(), archive.len() as u64, "{case}");
        assert!(stream.read_at(0, archive.len()).unwrap() == archive, "{case}");
    }
}

/// B25.
#[test]
fn members_that_tar_would_not_place_are_left_out_with_a_warning() {
    let (_directory, _, repository) = start();
    let member =
        |kind, path: &str| [extension(b'L', path.as_bytes()), header_block(kind, 0)].concat();
    let first = [member(b'0', "dir/file"), member(b'2', "link")].concat();
    for (odd, warning) in [
        (member(b'V', "a label"), None),
        (member(b'0', "../outside"), Some("../outside")),
        (member(b'0', "link/below"), Some("link/below")),
        (member(b'0', "dir"), Some("dir")),
        ([extension(b'K', b"absent"), member(b'1', "hard")].concat(), Some("hard")),
    ] {
        let archive = [&first[..], &odd, &[0; 1024]].concat();
        let unpacked = write(&repository, &archive, true).unpacked.unwrap();
        let warning = warning.map(|it| format!("1 members are in the stream only, such as {it:?}"));
        assert_eq!((unpacked.entries, unpacked.warning), (2, warning));
    }
    let compressed = zstd::encode_all(&first[..], 1).unwrap();
    let warning = write(&repository, &compressed, true).unpacked.unwrap().warning.unwrap();
    assert!(warning.ends_with("write it through `zstd -d`"), "{warning}");
}

/// B9: the forged lengths have the same sum as the real ones.
#[test]
fn forged_blob_lengths_do_not_shift_data() {
    let (_directory, _, repository) = start();
    let mut state = 0_u64;
    let byte = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 58) as u8
    };
    // Enough for at least three blobs.
    let content: Vec<u8> = (0..17 << 20).map(byte).collect();
    let id = write(&repository, &content, false).id;
    let browse = || RusticEngine.browse(&repository, id).unwrap();
    let StoredEntry { pieces, lengths: hash, .. } =
        browse().list(&browse().root()).unwrap().remove(0);
    let lengths: Vec<_> = pieces.iter().map(|piece| browse().length(*piece)).collect();
    assert_eq!(hash, Some(hash_of_lengths(lengths.clone())));
    let real = repository.store.indexes().unwrap().pop_first().unwrap();
    let again = write(&repository, &content, false).id;
    let again = browse().list(&browse().root_of(again).unwrap()).unwrap().remove(0);
    assert_eq!(again.lengths, hash, "deduplicated blobs give the same hash of lengths");
    let mut packs = index::read(&repository, real).unwrap().packs;
    for entry in packs.iter_mut().flat_map(|pack| &mut pack.blobs) {
        let delta = match pieces.iter().position(|piece| *piece == file_id(&entry.id)) {
            Some(0) => -1,
            Some(2) => 1,
            _ => continue,
        };
        let length = entry.location.data_length().checked_add_signed(delta);
        entry.location.uncompressed_length = length.and_then(std::num::NonZeroU32::new);
    }
    // Make forged indexes sort both before and after the real one.
    let mut forged = BTreeSet::new();
    while forged.len() < 8 || forged.first() > Some(&real) || forged.last() < Some(&real) {
        let forged_id =
            read::prune::write_indexes(&repository, packs.clone(), &NoopListener).unwrap()[0].id;
        forged.insert(forged_id);
    }
    let stream = RusticEngine.open(&repository, id).unwrap();
    let second = lengths[0] as usize + 10;
    assert_eq!(stream.read_at(second as u64, 10).unwrap(), content[second..][..10]);
    assert!(stream.read_at(0, content.len()).unwrap() == content);
    let browsed = browse();
    for (piece, length) in pieces.iter().zip(lengths) {
        assert_eq!(browsed.length(*piece), length);
        assert_eq!(browsed.piece(*piece).unwrap().len() as u64, length);
    }
    // Leave only the forged indexes, which agree with each other.
    repository.store.remove(FileKind::Index, real).unwrap();
    assert!(RusticEngine.open(&repository, id).unwrap().read_at(second as u64, 10).is_err());
}
