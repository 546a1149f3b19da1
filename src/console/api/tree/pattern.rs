//! The text that a filter or a search looks for.

use crate::console::error::ApiError;
use crate::limits::NAME_BYTES_MAX;
use memchr::memmem::Finder;

/// Finds a substring in linear time, ignoring case.
pub(super) struct Pattern {
    finder: Finder<'static>,
    /// The last text in lower case. It is reused, so that a scan does not allocate for each name.
    buffer: Vec<u8>,
}

impl Pattern {
    pub fn new(text: &str) -> Result<Pattern, ApiError> {
        if text.len() > NAME_BYTES_MAX {
            return Err(ApiError::Invalid(format!("search for at most {NAME_BYTES_MAX} bytes")));
        }
        Ok(Pattern { finder: Finder::new(&lower_case(text)).into_owned(), buffer: Vec::new() })
    }

    pub fn is_in(&mut self, text: &[u8]) -> bool {
        if self.finder.needle().is_ascii() || text.is_ascii() {
            text.clone_into(&mut self.buffer);
            self.buffer.make_ascii_lowercase();
        } else {
            self.buffer = lower_case(&String::from_utf8_lossy(text)).into();
        }
        self.finder.find(&self.buffer).is_some()
    }
}

/// Unlike [`str::to_lowercase`], treats a letter the same at every place in a word.
fn lower_case(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}
