//! What a report says of a snapshot or a node in a list that follows it, where 0.1.9 expects that.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Annotation {
    /// The host name that a restic client has stated.
    pub restic_host: Option<String>,
    /// Whether it is a complete stream that has shrunk, and no operator has accepted that.
    /// `None` without a manifest.
    pub unaccepted: Option<bool>,
    /// Only a node has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
}

/// The space that a node takes on one replica.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Space {
    pub stored_bytes: u64,
    /// The part that waits for the grace period.
    pub waiting_bytes: u64,
}

/// An annotation in a report, in whose encoding it takes no bytes.
#[derive(Clone, Default, Serialize)]
pub(crate) struct SentSeparately(pub Annotation);

impl Encode for SentSeparately {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<Context> Decode<Context> for SentSeparately {
    fn decode<D: Decoder<Context = Context>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(SentSeparately::default())
    }
}

bincode::impl_borrow_decode!(SentSeparately);

/// The state in a report that has annotations.
pub(crate) trait Annotated {
    /// Returns them in the order in which they are sent.
    fn annotations(&mut self) -> impl Iterator<Item = &mut Annotation>;
}
