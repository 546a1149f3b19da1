//! [`Answers`]: the cached results of a session's proposals.

use crate::tree::{Refusal, Reply};
use bincode::{Decode, Encode};
use std::collections::VecDeque;

/// The capacity up to which the queue does not shrink.
const KEPT_ANSWERS: usize = 64;

pub(crate) type Answer = Result<Reply, Refusal>;

/// A queue of results, sorted by sequence number. It encodes like a map.
#[derive(Clone, Default, Encode, Decode)]
pub(super) struct Answers(VecDeque<Cached>);

#[derive(Clone, Encode, Decode)]
struct Cached {
    sequence: u64,
    answer: Answer,
}

impl Answers {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, sequence: u64) -> Option<&Answer> {
        self.find(sequence).ok().map(|at| &self.0[at].answer)
    }

    pub fn insert(&mut self, sequence: u64, answer: Answer) {
        match self.find(sequence) {
            Ok(at) => self.0[at].answer = answer,
            Err(at) => self.0.insert(at, Cached { sequence, answer }),
        }
    }

    /// Drops the result with the lowest sequence number, and returns that number.
    pub fn drop_oldest(&mut self) -> Option<u64> {
        self.0.pop_front().map(|oldest| oldest.sequence)
    }

    pub fn drop_below(&mut self, sequence: u64) {
        while self.0.front().is_some_and(|oldest| oldest.sequence < sequence) {
            self.0.pop_front();
        }
        if self.0.len() < self.0.capacity() / 8 {
            self.0.shrink_to(KEPT_ANSWERS.max(2 * self.0.len()));
        }
    }

    /// Returns the position of a result, or its insertion point as the error. Only a retried
    /// proposal needs a search.
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        if self.0.back().is_none_or(|newest| newest.sequence < sequence) {
            return Err(self.0.len());
        }
        self.0.binary_search_by_key(&sequence, |cached| cached.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bincode::config::standard;
    use bincode::encode_to_vec;
    use std::collections::BTreeMap;

    #[test]
    fn results_in_any_order_are_found_and_encode_like_a_map() {
        let mut answers = Answers::default();
        let mut model = BTreeMap::new();
        for step in 0..200 {
            let sequence = step + step * step % 23;
            let answer = Ok(Reply::Written { offset: step, length: 1 });
            answers.insert(sequence, answer.clone());
            answers.drop_below(step);
            model.insert(sequence, answer);
            model = model.split_off(&step);

            assert!((0..230).all(|sequence| answers.get(sequence) == model.get(&sequence)));
            let encoded = encode_to_vec(&answers, standard()).unwrap();
            assert_eq!(encoded, encode_to_vec(&model, standard()).unwrap());
        }
    }
}
