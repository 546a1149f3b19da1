//! Looks for the cluster key in a stream, such as an archive of `/etc`.

use crate::peers::identity::Secret;
use memchr::memmem;
use zeroize::Zeroizing;

/// How many of the key's digits identify it. `memmem` is fastest up to this length.
const DIGITS: usize = 32;

pub struct KeySearch {
    key: Zeroizing<String>,
    /// The end of the data so far, in which the key may have begun.
    tail: Vec<u8>,
}

impl KeySearch {
    pub fn new(key: &Secret) -> KeySearch {
        KeySearch { key: key.to_text(), tail: Vec::new() }
    }

    /// Takes the next part of the stream, and returns whether the key appears with it.
    pub fn finds(&mut self, data: &[u8]) -> bool {
        let finder = memmem::Finder::new(&self.key[..DIGITS]);
        let (start, rest) = data.split_at(data.len().min(DIGITS));

        self.tail.extend(start);
        let is_found = finder.find(&self.tail).or_else(|| finder.find(data)).is_some();

        self.tail.extend(&rest[rest.len().saturating_sub(DIGITS)..]);
        self.tail.drain(..self.tail.len().saturating_sub(DIGITS));
        is_found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_found_in_writes_of_any_size() {
        let [key, other] = [(); 2].map(|()| Secret::generate().unwrap());
        let stream = format!("{:-^300}", *key.to_text());

        for size in 1..=stream.len() {
            let finds =
                |mut it: KeySearch| stream.as_bytes().chunks(size).any(|part| it.finds(part));
            assert!(finds(KeySearch::new(&key)) && !finds(KeySearch::new(&other)), "{size}");
        }
    }
}
