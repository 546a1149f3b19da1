//! Backup streams whose bytes follow from their id, so that a reader can verify any snapshot.

use super::client::Client;
use crate::faults::history::{Backup, Content, Host};
use crate::support::dice::Rng;
use std::fs::File;
use std::io::Write;
use std::thread::sleep;
use std::time::Duration;

const WRITE_BYTES: usize = 64 << 10;

pub fn node_path(host: Host) -> String {
    format!("backup/node/{}", host.name())
}

/// Returns the id, followed by 1 KB, 100 KB or 300 KB that do not compress.
fn generate(stream: u64) -> Vec<u8> {
    let mut dice = Rng(stream);
    let words = *dice.pick(&[125, 12_500, 37_500]);
    let mut bytes = Content::encode(stream);
    (0..words).for_each(|_| bytes.extend_from_slice(&dice.below(u64::MAX).to_le_bytes()));
    bytes
}

/// Returns the id of the stream that has exactly these bytes.
pub fn identify(bytes: &[u8]) -> Option<u64> {
    let stream = Content::decode(bytes.get(..Content::BYTES)?).number()?;
    (generate(stream) == bytes).then_some(stream)
}

pub fn back_up(client: &Client) {
    let stream = client.unique();
    client.call(Backup { stream }, |_| {
        let mut file = File::create(client.path(&node_path(client.host())).join("backup"))?;
        for chunk in generate(stream).chunks(WRITE_BYTES) {
            file.write_all(chunk)?;
            // Faults should also hit streams that are half written.
            sleep(Duration::from_millis(100));
        }
        // The result of `close` is the acknowledgement (B1), and dropping the file would hide it.
        Ok(nix::unistd::close(file)?)
    });
}

#[test]
fn a_changed_or_shortened_stream_is_not_identified() {
    let mut bytes = generate(42);
    assert_eq!(identify(&bytes), Some(42));
    assert_eq!(identify(&bytes[..bytes.len() - 1]), None);
    bytes[500] ^= 1;
    assert_eq!(identify(&bytes), None);
}
