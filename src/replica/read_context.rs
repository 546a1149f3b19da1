//! The format of the context of a read index request.

use crate::tree::ReplicaId;

/// The start of a request's context, which the leader echoes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct RoundId {
    pub replica: ReplicaId,
    pub process: u64,
    pub number: u64,
}

/// The optional last byte of a request's context.
#[derive(Clone, Copy)]
pub(crate) enum LeaseMark {
    Take = 1,
    /// The process holds no read lease, and will take none.
    Return = 2,
}

impl RoundId {
    pub fn encode(self, mark: Option<LeaseMark>) -> Vec<u8> {
        let words = [self.replica.0, self.process, self.number];
        words.into_iter().flat_map(u64::to_le_bytes).chain(mark.map(|mark| mark as u8)).collect()
    }

    pub fn decode(context: &[u8]) -> Option<RoundId> {
        let words: [[u8; 8]; 3] = context.as_chunks().0.try_into().ok()?;
        let [replica, process, number] = words.map(u64::from_le_bytes);
        Some(RoundId { replica: ReplicaId(replica), process, number })
    }
}

impl LeaseMark {
    pub fn of(context: &[u8]) -> Option<LeaseMark> {
        let (_, rest) = context.as_chunks::<8>();
        [LeaseMark::Take, LeaseMark::Return].into_iter().find(|mark| rest == [*mark as u8])
    }
}
