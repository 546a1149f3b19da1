//! Decides whether an archive of `tar -g` is an increment. It is one if it omits a file that an
//! earlier archive holds, back to the last one that is known to need no other.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::{Engine, StreamReader};
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::backup::truncation::{self, Omitted};
use crate::error::Error;
use std::io::{self, Read};
use std::sync::Arc;

/// The stored archives of a node.
pub(super) struct Archives<'a> {
    pub catalog: &'a dyn Catalog,
    pub engine: &'a dyn Engine,
    pub repository: &'a Arc<Repository>,
}

impl Archives<'_> {
    /// Returns true in case of doubt, which keeps the earlier archives.
    pub fn are_needed_by(&self, new: &Manifest, omitted: &Omitted) -> bool {
        self.search(new, omitted).unwrap_or_else(|error| {
            log::warn!("backup of {}: the archive counts as an increment: {error}", new.host);
            true
        })
    }

    fn search(&self, new: &Manifest, omitted: &Omitted) -> Result<bool, Error> {
        if omitted.is_empty() {
            return Ok(false);
        }

        // The oldest comes first, because a full archive is the most likely to hold a file.
        for earlier in self.cycle_before(new)?.iter().rev() {
            if omitted.is_uncertain || self.holds_any(earlier, omitted)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the archives that `new` can build on, newest first.
    fn cycle_before(&self, new: &Manifest) -> Result<Vec<Manifest>, Error> {
        let series = new.series();
        let all = newest_first(self.catalog, &new.host)?.map(|(_, it)| it);

        let mut cycle = Vec::new();
        for it in all.filter(|it| it.is_one_file() && it.series() == series && !it.is_forgotten()) {
            let is_start = it.self_contained && it.is_baseline() && it.group() == new.group();
            cycle.push(it);
            if is_start {
                break;
            }
        }
        Ok(cycle)
    }

    fn holds_any(&self, earlier: &Manifest, omitted: &Omitted) -> Result<bool, Error> {
        let stream = self.engine.open(self.repository, earlier.snapshot)?;
        let mut reader = Sequential { stream, offset: 0, failure: None };

        let has_found = truncation::holds_any(&mut reader, omitted);
        reader.failure.map_or(Ok(has_found), Err)
    }
}

/// Reads a stored stream from its start. It ends at a failure, which is no defect of the archive.
struct Sequential {
    stream: Box<dyn StreamReader>,
    offset: u64,
    failure: Option<Error>,
}

impl Read for Sequential {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.stream.read_at(self.offset, buffer.len());
        let bytes = bytes.map_err(|error| self.failure = Some(error)).unwrap_or_default();

        self.offset += bytes.len() as u64;
        (&*bytes).read(buffer)
    }
}
