//! The text form of names and paths, which can hold any bytes.
//!
//! A backslash is written `\\`. Invalid UTF-8, and characters that break or reorder a line, are
//! written `\xNN` for each byte. The form is safe to display, and converts back without loss.

use crate::util::escape;
use serde::{Deserialize, Serialize, Serializer};
use std::fmt::{self, Write};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Name(pub Vec<u8>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(r"a backslash in a name must start \\ or \xNN")]
pub(super) struct InvalidEscape;

impl From<&[u8]> for Name {
    fn from(bytes: &[u8]) -> Name {
        Name(bytes.into())
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = |f: &mut fmt::Formatter<'_>, bytes: &[u8]| {
            bytes.iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))
        };
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '\\' => f.write_str(r"\\")?,
                    c if escape::is_unsafe(c) => hex(f, c.encode_utf8(&mut [0; 4]).as_bytes())?,
                    c => f.write_char(c)?,
                }
            }
            hex(f, chunk.invalid())?;
        }
        Ok(())
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl TryFrom<String> for Name {
    type Error = InvalidEscape;

    fn try_from(text: String) -> Result<Name, InvalidEscape> {
        let (mut rest, mut bytes) = (text.as_bytes(), Vec::with_capacity(text.len()));
        loop {
            let (byte, tail) = match rest {
                [] => return Ok(Name(bytes)),
                [b'\\', b'\\', tail @ ..] => (b'\\', tail),
                [b'\\', b'x', high, low, tail @ ..] => {
                    (hex::decode([*high, *low]).or(Err(InvalidEscape))?[0], tail)
                }
                [b'\\', ..] => return Err(InvalidEscape),
                [byte, tail @ ..] => (*byte, tail),
            };
            bytes.push(byte);
            rest = tail;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_the_text_form() {
        let name = Name(["/é \\x41\n\u{202e}".as_bytes(), b"\xff"].concat());
        assert_eq!(name.to_string(), r"/é \\x41\x0a\xe2\x80\xae\xff");
        for name in [name, Name((0..=255).collect())] {
            assert_eq!(name.to_string().try_into(), Ok(name));
        }
        for invalid in [r"a\", r"\n", r"\x4", r"\xzz"] {
            assert_eq!(Name::try_from(invalid.to_owned()), Err(InvalidEscape), "{invalid}");
        }
    }
}
