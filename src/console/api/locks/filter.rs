//! The `filter` parameter of this area's lists, and the form of their replies.

use crate::console::call::Call;
use crate::console::error::ApiError;
use crate::console::name::Name;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

const FILTER_BYTES_MAX: usize = 4096;

/// Text that an item must contain, in lower case. An empty filter selects every item.
pub(super) struct Filter(String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    #[serde(default)]
    filter: String,
}

impl Filter {
    pub fn of(call: &Call) -> Result<Filter, ApiError> {
        let Parameters { filter } = call.query()?;
        if filter.len() > FILTER_BYTES_MAX {
            return Err(ApiError::Invalid(format!(
                "filter has more than {FILTER_BYTES_MAX} bytes"
            )));
        }
        Ok(Filter(filter.trim().to_lowercase()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the filter is part of `text`, in the escaped form that the API shows.
    pub fn is_in(&self, text: &[u8]) -> bool {
        self.is_empty() || Name::from(text).to_string().to_lowercase().contains(&self.0)
    }

    /// Returns whether the filter is a whole id. A part of an id would select unrelated items.
    pub fn equals(&self, id: impl Display) -> bool {
        self.0 == id.to_string()
    }
}

/// The first of the items that match a filter.
#[derive(Serialize)]
pub(super) struct Listing<T> {
    pub items: Vec<T>,
    total: usize,
    truncated: bool,
    /// The number of items that a viewer may not see. It ignores the filter, which would otherwise
    /// reveal their names.
    hidden: usize,
}

impl<T> Listing<T> {
    pub fn new(matches: impl ExactSizeIterator<Item = T>, limit: usize, hidden: usize) -> Self {
        let total = matches.len();
        Listing { items: matches.take(limit).collect(), total, truncated: total > limit, hidden }
    }
}
