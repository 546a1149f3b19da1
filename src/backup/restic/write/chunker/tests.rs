//! Pins the chunker's boundaries.

use super::*;
use crate::backup::file_id::FileId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MIN_SIZE: usize = 16 << 10;
const AVERAGE_SIZE: usize = 32 << 10;
const MAX_SIZE: usize = 128 << 10;

/// Returns the pseudo-random value at position `number` of the sequence for `seed`.
fn mix(seed: u64, number: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), seed)
}

/// Generates test data. The seed selects noise, two-valued noise, a short period or mostly zeros.
fn content(seed: u64) -> Vec<u8> {
    let edge_lengths =
        [0, 1, MIN_SIZE, MIN_SIZE + WINDOW, MAX_SIZE, MIN_SIZE + WINDOW + LANES * LANE_BYTES];
    let length = match seed % 3 {
        0 => edge_lengths[seed as usize / 3 % edge_lengths.len()] + (mix(seed, 1) % 5) as usize,
        _ => mix(seed, 1) as usize % (8 * MAX_SIZE),
    };
    let random = |at: usize| mix(seed, at as u64);
    let period = 1 + random(0) as usize % 300;
    let byte = |at: usize| match seed / 7 % 4 {
        0 => random(at) as u8,
        1 => random(at) as u8 & 1,
        2 => random(at % period) as u8,
        _ if random(at) % 5000 == 0 => at as u8,
        _ => 0,
    };
    (0..length.saturating_sub(2)).map(byte).collect()
}

/// Feeds `content` to the chunker in reads of random size, and returns the chunk ids.
fn chunk_ids(chunker: &RabinChunker, content: &[u8], seed: u64) -> Vec<FileId> {
    let (mut blobs, mut rest, mut reads) = (Vec::new(), content, 0);
    while !rest.is_empty() {
        let (mut scanned, mut available) = (0, 0);
        let end = loop {
            if let Some(end) = chunker.find_boundary(&rest[..available], scanned) {
                break end;
            }
            if available == rest.len() {
                break available;
            }
            scanned = available;
            reads += 1;
            let read_size =
                mix(seed, reads) as usize % [300, 20_000, 2 * MAX_SIZE][seed as usize % 3];
            available = rest.len().min(available + 1 + read_size);
        };
        blobs.push(FileId::of(&rest[..end]));
        rest = &rest[end..];
    }
    blobs
}

/// Stored data deduplicates only while its boundaries stay. The expected values are those that
/// `rustic_core` 0.13 gives for the same files.
#[test]
fn boundaries_are_those_of_stored_data() {
    // The polynomial, the number of chunks, and the hash of their ids in hexadecimal.
    let cases = [
        (0x003D_A335_8B4D_C173, 675, 0x976F_A3FB_AC11_14D2),
        (0x0024_8273_4CAC_CA49, 664, 0xA15C_FC3E_9307_48B7),
        (0x0037_9E1F_8576_E839, 670, 0x7865_2BC0_9515_FB07),
    ];
    let files: Vec<Vec<u8>> = (0..60).map(content).collect();

    for (polynomial, count, digest) in cases {
        let chunker = RabinChunker::new(polynomial, [MIN_SIZE, AVERAGE_SIZE, MAX_SIZE]).unwrap();
        let chunks = files.iter().zip(0..).flat_map(|(file, seed)| chunk_ids(&chunker, file, seed));
        let ids: Vec<String> = chunks.map(|id| id.to_string()).collect();

        assert_eq!(ids.len(), count, "{polynomial:x}");
        assert_eq!(xxh3_64_with_seed(ids.concat().as_bytes(), 0), digest, "{polynomial:x}");
    }
}

#[test]
fn a_repository_without_sizes_has_those_of_restic() {
    let config = r#"{"version": 2, "id": "ID", "chunker_polynomial": "3da3358b4dc173"}"#;
    let config = serde_json::from_str(&config.replace("ID", &"0".repeat(64))).unwrap();
    let read = RabinChunker::from_config(&config).unwrap();
    let expected = RabinChunker::new(0x003D_A335_8B4D_C173, [512 << 10, 1 << 20, 8 << 20]).unwrap();
    let noise = Vec::from_iter((0..1 << 20).flat_map(|at| mix(0, at).to_le_bytes()));

    assert_eq!((read.min_size(), read.max_size()), (512 << 10, 8 << 20));
    assert_eq!(chunk_ids(&read, &noise, 2), chunk_ids(&expected, &noise, 2));
}

#[test]
fn invalid_parameters_are_rejected() {
    let polynomial = 0x003D_A335_8B4D_C173;
    assert!(RabinChunker::new(polynomial, [512 << 10, 1 << 20, 8 << 20]).is_some());
    for sizes in [[32, 64, 128], [64, 100, 200], [128, 64, 256], [64, 256, 128]] {
        assert!(RabinChunker::new(polynomial, sizes).is_none(), "{sizes:?}");
    }
    assert!(RabinChunker::new(polynomial << 1, [MIN_SIZE, AVERAGE_SIZE, MAX_SIZE]).is_none());
}
