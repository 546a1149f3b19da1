//! Validation and compact storage of directory entry names.

use crate::limits::NAME_BYTES_MAX;
use crate::tree::{Ino, Refusal};
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use std::sync::Arc;

/// Checks that `name` has 1 to 255 bytes, contains neither `/` nor NUL, and is not `.` or `..`.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Refusal> {
    if name.is_empty() || name == b"." || name == b".." {
        return Err(Refusal::Invalid);
    }
    if name.iter().any(|byte| matches!(byte, b'/' | 0)) {
        return Err(Refusal::Invalid);
    }
    if name.len() > NAME_BYTES_MAX { Err(Refusal::NameTooLong) } else { Ok(()) }
}

/// Like [`check_name`], for a new entry in `parent`. Names of backup nodes must also be UTF-8,
/// because they appear in manifests.
pub(crate) fn check_new_name(parent: Ino, name: &[u8]) -> Result<(), Refusal> {
    if parent == Ino::BACKUP_NODE && std::str::from_utf8(name).is_err() {
        return Err(Refusal::Invalid);
    }
    check_name(name)
}

/// The longest name stored inline. It fills the 24 bytes that the enum needs anyway.
const INLINE_BYTES_MAX: usize = 22;

/// An entry name that needs no allocation if it is short.
#[derive(Clone)]
pub(crate) enum EntryName {
    Inline { length: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Shared(Arc<[u8]>),
}

const _: () = assert!(size_of::<EntryName>() == 24);

impl EntryName {
    pub fn new(name: &[u8]) -> EntryName {
        if name.len() > INLINE_BYTES_MAX {
            return EntryName::Shared(name.into());
        }
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..name.len()].copy_from_slice(name);
        EntryName::Inline { length: name.len() as u8, bytes }
    }

    pub fn as_bytes(&self) -> &[u8] {
        match self {
            EntryName::Inline { length, bytes } => &bytes[..usize::from(*length)],
            EntryName::Shared(name) => name,
        }
    }
}

/// Encodes like a slice of bytes.
impl Encode for EntryName {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.as_bytes().encode(encoder)
    }
}

impl<Context> Decode<Context> for EntryName {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(EntryName::new(&Vec::<u8>::decode(decoder)?))
    }
}

bincode::impl_borrow_decode!(EntryName);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_every_length_round_trip() {
        for length in 1..=NAME_BYTES_MAX {
            let name = vec![b'x'; length];
            assert_eq!(EntryName::new(&name).as_bytes(), name);
            assert_eq!(check_name(&name), Ok(()));
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        for name in [&b""[..], b".", b"..", b"a/b", b"a\0"] {
            assert_eq!(check_name(name), Err(Refusal::Invalid), "{name:?}");
        }
        assert_eq!(check_name(&[b'x'; 256]), Err(Refusal::NameTooLong));
        assert_eq!(check_name(b"..."), Ok(()));
        assert_eq!(check_name(&[0xff, b'\n']), Ok(()));
        assert_eq!(check_new_name(Ino::ROOT, b"\xff"), Ok(()));
        assert_eq!(check_new_name(Ino::BACKUP_NODE, b"\xff"), Err(Refusal::Invalid));
        assert_eq!(check_new_name(Ino::BACKUP_NODE, "bücher 1".as_bytes()), Ok(()));
    }
}
