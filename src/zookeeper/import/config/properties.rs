//! Parses Java's properties format, in which `zoo.cfg` is written.

use crate::error::Error;
use crate::limits::SETTINGS_BYTES_MAX;
use crate::util::{escape, input};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::path::Path;
use std::str::{Chars, FromStr};

#[derive(Clone, Debug)]
pub(super) struct Property {
    pub key: String,
    pub value: String,
    /// The file and line, for messages.
    pub origin: String,
}

impl Property {
    /// Parses the value. `expected` describes a valid one.
    pub fn parse<T: FromStr>(&self, expected: &str) -> Result<T, Error> {
        self.value.parse().map_err(|_| self.invalid(expected))
    }

    /// Returns the error for a value that is not the `expected` one.
    pub fn invalid(&self, expected: &str) -> Error {
        let hint = if self.value.contains('#') { "; a comment needs its own line" } else { "" };
        let problem = format!("must be {expected}, not {:?}{hint}", self.value);
        Error::Configuration(self.message(problem))
    }

    /// Returns a message about this property. It leaves out the value, which may be a password.
    pub fn message(&self, predicate: impl Display) -> String {
        escape::message(format!("{}: {} {predicate}", self.origin, self.key))
    }

    pub fn is_true(&self) -> bool {
        self.value.eq_ignore_ascii_case("true")
    }
}

/// The properties that have not been interpreted yet.
#[derive(Debug, Default)]
pub(super) struct Properties(BTreeMap<String, Property>);

impl Properties {
    pub fn all(&self) -> Vec<Property> {
        self.0.values().cloned().collect()
    }

    /// Adds the properties of a file. The last value of a key wins.
    pub fn load(&mut self, path: &Path) -> Result<(), Error> {
        let invalid = |problem| Error::Configuration(format!("{}: {problem}", path.display()));
        if path.is_dir() {
            return Err(invalid("this is a directory; give the path of zoo.cfg".into()));
        }
        let bytes = File::open(path).and_then(|file| input::read(file, SETTINGS_BYTES_MAX));
        let bytes = bytes.map_err(Error::file("read", path))?;
        if bytes.contains(&0) {
            return Err(invalid("this is not UTF-8 text; give zoo.cfg, saved as UTF-8".into()));
        }

        // A comment may be in any encoding. A value must not change unnoticed: it may be a path.
        let text = input::without_bom(&String::from_utf8_lossy(&bytes)).replace("\r\n", "\n");
        let mut lines = text.split(['\n', '\r']).map(str::trim_start).zip(1..);
        while let Some((mut part, number)) = lines.next() {
            if part.is_empty() || part.starts_with(['#', '!']) {
                continue;
            }
            let mut line = String::new();
            while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
                line.push_str(&part[..part.len() - 1]);
                part = lines.next().map_or("", |(next, _)| next);
            }
            line.push_str(part);
            if line.contains(char::REPLACEMENT_CHARACTER) {
                return Err(invalid(input::not_utf8(number)));
            }

            let property = parse_line(&line, format!("{}:{number}", path.display()))
                .ok_or_else(|| invalid(format!("line {number} has an invalid \\u escape")))?;
            self.set(property);
        }
        Ok(())
    }

    pub fn get(&self, key: &str) -> Option<&Property> {
        self.0.get(key)
    }

    /// Adds a property, or replaces the one with its key.
    pub fn set(&mut self, property: Property) {
        self.0.insert(property.key.clone(), property);
    }

    /// Removes a property and returns it, unless its value is empty.
    pub fn take(&mut self, key: &str) -> Option<Property> {
        self.0.remove(key).filter(|property| !property.value.is_empty())
    }

    /// Removes a property, and returns whether it is `true`.
    pub fn take_flag(&mut self, key: &str) -> bool {
        self.take(key).is_some_and(|property| property.is_true())
    }

    /// Removes and returns the properties whose keys start with `prefix`.
    pub fn take_all(&mut self, prefix: &str) -> Vec<Property> {
        let all = std::mem::take(&mut self.0).into_iter();
        let (taken, kept): (BTreeMap<_, _>, _) = all.partition(|(key, _)| key.starts_with(prefix));
        self.0 = kept;
        taken.into_values().collect()
    }
}

/// Splits a line at its first `=`, `:` or space. Returns `None` if an escape is invalid.
fn parse_line(line: &str, origin: String) -> Option<Property> {
    let mut chars = line.chars();
    let key = unescape_until(&mut chars, &['=', ':', ' ', '\t', '\x0c'])?;
    let rest = chars.as_str().trim_start();
    let value = unescape_until(&mut rest.strip_prefix(['=', ':']).unwrap_or(rest).chars(), &[])?;
    Some(Property { key, value: value.trim().to_owned(), origin })
}

fn unescape_until(chars: &mut Chars<'_>, separators: &[char]) -> Option<String> {
    let mut text = String::new();
    while !chars.as_str().starts_with(separators)
        && let Some(c) = chars.next()
    {
        text.push(if c == '\\' { unescape(chars)? } else { c });
    }
    Some(text)
}

fn unescape(chars: &mut Chars<'_>) -> Option<char> {
    Some(match chars.next()? {
        't' => '\t',
        'n' => '\n',
        'r' => '\r',
        'f' => '\x0c',
        'u' => {
            let code =
                (0..4).try_fold(0, |code, _| Some(code << 4 | chars.next()?.to_digit(16)?))?;
            char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
        }
        literal => literal,
    })
}
