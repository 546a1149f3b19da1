//! [`CowMap`]: a sorted copy-on-write map with cheap clones.
//!
//! Items are stored in chunks of up to `N`, each behind an `Arc`. A clone shares all chunks, and
//! the first write to a shared chunk copies only that chunk. A snapshot of a million inodes thus
//! costs one reference per chunk.
//!
//! The memory overhead is small: a chunk's capacity grows by a quarter at a time up to `N`, and
//! ascending keys, such as inode numbers, fill chunks completely.

use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};
use std::fmt;
use std::sync::Arc;

/// The key of a [`CowMap`].
pub trait Key: Ord + Copy {
    /// Returns the key's sequence number, if keys are allocated consecutively. In a chunk without
    /// gaps, this gives the item's position without a search.
    fn number(self) -> Option<u64> {
        None
    }
}

impl Key for u64 {}
impl<A: Ord + Copy, B: Ord + Copy> Key for (A, B) {}
impl<A: Ord + Copy, B: Ord + Copy, C: Ord + Copy> Key for (A, B, C) {}

#[cfg(test)]
thread_local! {
    /// The searches in all maps of this thread, plus the items and chunks that it has walked over.
    pub(crate) static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Lets tests measure work without a clock.
#[inline(always)]
fn count_steps(_steps: usize) {
    #[cfg(test)]
    STEPS.set(STEPS.get() + _steps);
}

fn visit<K: Copy, V>((key, value): &(K, V)) -> (K, &V) {
    count_steps(1);
    (*key, value)
}

/// A sorted map of chunks with at most `N` items each.
#[derive(Clone)]
pub struct CowMap<K, V, const N: usize> {
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

#[derive(Clone)]
struct Chunk<K, V> {
    /// A lower bound: at most the first key, and above every key of the previous chunk. It lets a
    /// search choose the chunk without reading `items`.
    low: K,
    /// Never empty.
    items: Arc<Vec<(K, V)>>,
}

impl<K: Key, V: Clone, const N: usize> CowMap<K, V, N> {
    /// Creates an empty map without allocating.
    pub fn new() -> Self {
        CowMap { chunks: Vec::new(), len: 0 }
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: K) -> Option<&V> {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        chunk.find(key).ok().map(|at| &chunk.items[at].1)
    }

    /// Returns whether the map contains `key`.
    pub fn contains(&self, key: K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the value of `key` for writing. Copies its chunk if a clone shares it.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let index = self.chunk_of(key);
        let chunk = self.chunks.get_mut(index)?;
        let at = chunk.find(key).ok()?;
        Some(&mut Arc::make_mut(&mut chunk.items)[at].1)
    }

    /// Inserts a value, and returns the previous value of `key`.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let index = self.chunk_of(key);
        let is_last = index + 1 == self.chunks.len();
        let Some(chunk) = self.chunks.get_mut(index) else {
            self.chunks.push(Chunk::of(vec![(key, value)]));
            self.len = 1;
            return None;
        };
        let at = match chunk.find(key) {
            Ok(at) => {
                let old = &mut Arc::make_mut(&mut chunk.items)[at].1;
                return Some(std::mem::replace(old, value));
            }
            Err(at) => at,
        };
        self.len += 1;
        if chunk.items.len() < N {
            chunk.insert::<N>(at, key, value);
        } else if at == N && is_last {
            // Keys are ascending, so the new chunk will soon be full too.
            let mut items = Vec::with_capacity(N);
            items.push((key, value));
            self.chunks.push(Chunk::of(items));
        } else {
            let mut upper = chunk.split(N / 2);
            if at <= N / 2 {
                chunk.insert::<N>(at, key, value);
            } else {
                upper.insert::<N>(at - N / 2, key, value);
            }
            self.chunks.insert(index + 1, upper);
        }
        None
    }

    /// Removes `key` and returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let index = self.chunk_of(key);
        let chunk = self.chunks.get_mut(index)?;
        let at = chunk.find(key).ok()?;
        let items = Arc::make_mut(&mut chunk.items);
        let (_, value) = items.remove(at);
        self.len -= 1;
        if items.is_empty() {
            self.chunks.remove(index);
        } else if items.len() <= N / 4 {
            self.merge(index);
        }
        Some(value)
    }

    /// Iterates over all items in key order.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.items.iter()).map(visit)
    }

    /// Iterates in key order over the items whose keys are at least `key`.
    pub fn from(&self, key: K) -> impl Iterator<Item = (K, &V)> {
        let chunks = &self.chunks[self.chunk_of(key).min(self.chunks.len())..];
        let skipped =
            chunks.first().map_or(0, |chunk| chunk.items.partition_point(|item| item.0 < key));
        let items = chunks.iter().flat_map(|chunk| chunk.items.iter());
        items.skip(skipped).map(visit)
    }

    /// Returns the item with the smallest key.
    pub fn first(&self) -> Option<(K, &V)> {
        self.iter().next()
    }

    /// Returns the number of keys below `key`, in time linear in the number of chunks between it
    /// and the nearer end.
    pub fn rank(&self, key: K) -> usize {
        let (before, rest) = self.chunks.split_at(self.chunk_of(key));
        let Some(chunk) = rest.first() else { return 0 };
        let count = |chunks: &[Chunk<K, V>]| {
            count_steps(chunks.len());
            chunks.iter().map(|chunk| chunk.items.len()).sum::<usize>()
        };

        let earlier =
            if before.len() <= rest.len() { count(before) } else { self.len - count(rest) };
        earlier + chunk.items.partition_point(|item| item.0 < key)
    }

    /// Returns the number of chunks that are not shared with `other`.
    #[cfg(test)]
    pub fn unshared(&self, other: &Self) -> usize {
        self.unshared_chunks(other).count()
    }

    /// Returns the new value of each key that differs from an `earlier` clone; `None` if it was
    /// removed. Skips the chunks that the two share.
    pub(crate) fn changes_since(&self, earlier: &Self) -> Vec<(K, Option<V>)>
    where
        V: PartialEq,
    {
        let old_items = earlier.unshared_chunks(self).flat_map(|chunk| chunk.items.iter());
        let removed = old_items.filter(|(key, _)| !self.contains(*key));

        let new_items = self.unshared_chunks(earlier).flat_map(|chunk| chunk.items.iter());
        let changed = new_items.filter(|(key, value)| earlier.get(*key) != Some(value));

        let removed = removed.map(|(key, _)| (*key, None));
        removed.chain(changed.map(|(key, value)| (*key, Some(value.clone())))).collect()
    }

    fn unshared_chunks(&self, other: &Self) -> impl Iterator<Item = &Chunk<K, V>> {
        self.chunks.iter().filter(move |chunk| {
            let counterpart = other.chunks.get(other.chunk_of(chunk.items[0].0));
            counterpart.is_none_or(|it| !Arc::ptr_eq(&it.items, &chunk.items))
        })
    }

    /// Returns the index of the chunk that would hold `key`, or 0 if `key` precedes all chunks.
    fn chunk_of(&self, key: K) -> usize {
        count_steps(1);
        let search = || self.chunks.partition_point(|chunk| chunk.low <= key).saturating_sub(1);
        self.chunk_by_number(key).unwrap_or_else(search)
    }

    /// Returns the chunk of `key` without a search. `None` if later keys have too many gaps.
    fn chunk_by_number(&self, key: K) -> Option<usize> {
        let distance = self.chunks.last()?.low.number()?.saturating_sub(key.number()?);
        let index = (self.chunks.len() - 1).saturating_sub(distance.div_ceil(N as u64) as usize);
        let is_before_next = self.chunks.get(index + 1).is_none_or(|next| key < next.low);
        (self.chunks[index].low <= key && is_before_next).then_some(index)
    }

    /// Merges a small chunk with a neighbor, if the result is at most half full.
    fn merge(&mut self, index: usize) {
        let left = if index + 1 < self.chunks.len() { index } else { index.saturating_sub(1) };
        let right = left + 1;
        let fits = self
            .chunks
            .get(right)
            .is_some_and(|chunk| chunk.items.len() + self.chunks[left].items.len() <= N / 2);
        if fits {
            let from = self.chunks.remove(right).items;
            Arc::make_mut(&mut self.chunks[left].items).extend(from.iter().cloned());
        }
        let items = Arc::make_mut(&mut self.chunks[left].items);
        if items.capacity() > 2 * items.len() {
            items.shrink_to_fit();
        }
    }
}

impl<K: Key, V: Clone> Chunk<K, V> {
    /// Creates a chunk from sorted, non-empty `items`.
    fn of(items: Vec<(K, V)>) -> Self {
        Chunk { low: items[0].0, items: Arc::new(items) }
    }

    /// Returns the key's position, or its insertion point as the error. Each step of a binary
    /// search is a CPU cache miss, so the position implied by the key's number is tried first.
    fn find(&self, key: K) -> Result<usize, usize> {
        let steps = key.number().zip(self.low.number()).map(|(key, low)| key.wrapping_sub(low));
        match steps.map(|steps| steps as usize) {
            Some(at) if self.items.get(at).is_some_and(|item| item.0 == key) => Ok(at),
            _ => self.items.binary_search_by(|item| item.0.cmp(&key)),
        }
    }

    /// Inserts an item at position `at`. The chunk must have fewer than `N` items.
    fn insert<const N: usize>(&mut self, at: usize, key: K, value: V) {
        self.low = self.low.min(key);
        let items = Arc::make_mut(&mut self.items);
        if items.len() == items.capacity() {
            items.reserve_exact((items.len() / 4).max(2).min(N - items.len()));
        }
        items.insert(at, (key, value));
    }

    /// Splits off and returns the items from position `at` on.
    fn split(&mut self, at: usize) -> Self {
        let items = Arc::make_mut(&mut self.items);
        let upper = items.split_off(at);
        items.shrink_to_fit();
        Chunk::of(upper)
    }
}

impl<K: Key, V: Clone, const N: usize> Default for CowMap<K, V, N> {
    fn default() -> Self {
        CowMap::new()
    }
}

impl<K: Key, V: Clone, const N: usize> FromIterator<(K, V)> for CowMap<K, V, N> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(items: I) -> Self {
        let mut map = CowMap::new();
        for (key, value) in items {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Key, V: Clone + PartialEq, const N: usize> PartialEq for CowMap<K, V, N> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K, V, const N: usize> fmt::Debug for CowMap<K, V, N>
where
    K: Key + fmt::Debug,
    V: Clone + fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Encodes like a `BTreeMap`: the number of items, then each key and value.
impl<K, V, const N: usize> Encode for CowMap<K, V, N>
where
    K: Key + Encode,
    V: Clone + Encode,
{
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.len as u64).encode(encoder)?;
        self.iter().try_for_each(|(key, value)| {
            key.encode(encoder)?;
            value.encode(encoder)
        })
    }
}

impl<Context, K, V, const N: usize> Decode<Context> for CowMap<K, V, N>
where
    K: Key + Decode<Context>,
    V: Clone + Decode<Context>,
{
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut map = CowMap::new();
        for _ in 0..u64::decode(decoder)? {
            let key = K::decode(decoder)?;
            map.insert(key, V::decode(decoder)?);
        }
        Ok(map)
    }
}

impl<'de, Context, K, V, const N: usize> BorrowDecode<'de, Context> for CowMap<K, V, N>
where
    K: Key + Decode<Context>,
    V: Clone + Decode<Context>,
{
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Decode::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    impl Key for u16 {
        fn number(self) -> Option<u64> {
            Some(self.into())
        }
    }

    impl Key for u32 {}

    type Small = CowMap<u16, u32, 4>;

    fn assert_matches_model(map: &Small, model: &BTreeMap<u16, u32>) {
        assert_eq!(map.len(), model.len());
        assert_eq!(map.is_empty(), model.is_empty());
        assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
        assert_eq!(map.first(), model.first_key_value().map(|(key, value)| (*key, value)));
        for key in 0..70 {
            assert_eq!(map.get(key), model.get(&key));
            assert!(map.from(key).eq(model.range(key..).map(|(key, value)| (*key, value))));
            assert_eq!(map.rank(key), model.range(..key).count());
        }
    }

    /// The map matches a `BTreeMap` model, and clones are unaffected by later writes.
    #[test]
    fn behaves_as_a_map() {
        crate::seeds::each([1], |seed| {
            let config = crate::seeds::proptest_config(seed);
            let operations = prop::collection::vec((0..4u8, 0..64u16), 0..300);
            proptest!(config, |(operations in operations)| check(operations)?);
        });
    }

    fn check(operations: Vec<(u8, u16)>) -> Result<(), TestCaseError> {
        let (mut map, mut model) = (Small::new(), BTreeMap::new());
        let mut clones = Vec::new();
        for (step, (operation, key)) in operations.into_iter().enumerate() {
            let value = step as u32;
            match operation {
                0 | 1 => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                2 => prop_assert_eq!(map.remove(key), model.remove(&key)),
                _ => {
                    if let Some(found) = map.get_mut(key) {
                        *found = value
                    }
                    if let Some(found) = model.get_mut(&key) {
                        *found = value
                    }
                    clones.push((map.clone(), model.clone()));
                }
            }
        }
        clones.push((map, model));
        for (map, model) in &clones {
            assert_matches_model(map, model);
            prop_assert!(map.chunks.iter().all(|chunk| chunk.items.capacity() <= 4));
        }
        Ok(())
    }

    #[test]
    fn a_write_after_a_clone_copies_one_chunk() {
        let mut map: CowMap<u32, u32, 64> = (0..6400).map(|key| (key, 0)).collect();
        let clone = map.clone();
        assert_eq!(map.unshared(&clone), 0);
        map.insert(3200, 1);
        map.get_mut(3201);
        assert_eq!(map.unshared(&clone), 1);
    }

    #[test]
    fn encodes_like_a_btree_map() {
        let config = bincode::config::standard();
        let map: Small = (0..50).map(|key| (key * 3 % 50, u32::from(key))).collect();
        let model: BTreeMap<u16, u32> = map.iter().map(|(key, value)| (key, *value)).collect();
        let bytes = bincode::encode_to_vec(&map, config).unwrap();
        assert_eq!(bytes, bincode::encode_to_vec(&model, config).unwrap());
        let (read, _): (Small, usize) = bincode::decode_from_slice(&bytes, config).unwrap();
        assert_eq!(read, map);
    }

    #[test]
    fn ascending_keys_fill_chunks() {
        let mut map = CowMap::<u32, (), 64>::new();
        for key in 0..640 {
            map.insert(key, ());
        }
        assert_eq!(map.chunks.len(), 10);
        assert!(map.chunks.iter().all(|chunk| chunk.items.len() == 64));
        assert!(map.chunks.iter().all(|chunk| chunk.items.capacity() == 64));
    }
}
