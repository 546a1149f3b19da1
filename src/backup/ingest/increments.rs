//! Decides whether an archive of `tar -g` is an increment.
//!
//! One that omits files is full only if those are excluded. That shows in the earlier archives: a
//! full one has the same directories, and none since then holds such a file.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::{Engine, StreamReader};
use crate::backup::model::manifest::{Kind, Manifest};
use crate::backup::repository::Repository;
use crate::backup::truncation::{self, Omitted, Relation};
use crate::error::Error;
use std::io::{self, Read};
use std::sync::Arc;

/// The stored archives of a node.
pub(super) struct Archives<'a> {
    pub catalog: &'a dyn Catalog,
    pub engine: &'a dyn Engine,
    pub repository: &'a Arc<Repository>,
}

/// An archive that needs earlier ones.
#[derive(Default)]
pub(super) struct Increment {
    /// The name of its full archive, if that is known. Those of other sources may lie between.
    pub base: Option<String>,
}

impl Archives<'_> {
    /// Takes the archive for an increment in case of doubt, which keeps the earlier ones.
    pub fn as_increment(&self, new: &Manifest, omitted: &Omitted) -> Option<Increment> {
        self.search(new, omitted).unwrap_or_else(|error| {
            log::warn!("backup of {}: the archive counts as an increment: {error}", new.host);
            Some(Increment::default())
        })
    }

    fn search(&self, new: &Manifest, omitted: &Omitted) -> Result<Option<Increment>, Error> {
        if omitted.is_empty() {
            return Ok(None);
        }

        let (cycle, base) = self.cycle_before(new, omitted)?;
        let mut has_archive = false;
        let mut has_full_one = false;

        // The oldest comes first, because a full archive is the most likely to hold a file.
        for earlier in cycle.iter().rev() {
            let relation = self.relate(earlier, omitted)?;
            if omitted.is_uncertain || relation == Relation::HoldsOmitted {
                return Ok(Some(Increment { base }));
            }

            has_archive |= relation != Relation::NoListings;
            has_full_one |= relation == Relation::SameDirectories && earlier.kind == Kind::Full;
        }
        Ok((has_archive && !has_full_one).then(Increment::default))
    }

    /// Returns the archives that `new` can build on, newest first, and the name of the last one if
    /// that is known to need no other.
    fn cycle_before(
        &self,
        new: &Manifest,
        omitted: &Omitted,
    ) -> Result<(Vec<Manifest>, Option<String>), Error> {
        let series = new.series();
        let all = newest_first(self.catalog, &new.host)?.map(|(_, it)| it);

        let mut cycle = Vec::new();
        for it in all.filter(|it| it.is_one_file() && it.series() == series && !it.is_forgotten()) {
            let is_full = it.self_contained && it.is_baseline() && it.group() == new.group();
            let is_base = is_full && self.relate(&it, omitted)? >= Relation::SameDirectories;
            let base = is_base.then(|| it.name());

            cycle.push(it);
            if is_base {
                return Ok((cycle, base));
            }
        }
        Ok((cycle, None))
    }

    fn relate(&self, earlier: &Manifest, omitted: &Omitted) -> Result<Relation, Error> {
        let stream = self.engine.open(self.repository, earlier.snapshot)?;
        let mut reader = Sequential { stream, offset: 0, failure: None };

        let relation = truncation::relate(&mut reader, omitted);
        reader.failure.map_or(Ok(relation), Err)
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
