//! Decides whether an archive of `tar -g` is an increment.
//!
//! tar marks unchanged and excluded files alike. An archive is an increment if it omits a file that
//! an earlier one holds. It also is if it omits most files, because paths can differ between
//! archives, as with a dated prefix.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::{Engine, StreamReader};
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::backup::truncation::{self, Omitted};
use crate::error::Error;
use std::io::{self, Read};
use std::sync::Arc;

/// The search goes back over this many full archives, which may be of different sources.
const FULL_ARCHIVES_MAX: usize = 16;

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

        let (full, others) = self.before(new)?;
        for earlier in full.iter().chain(others.iter().rev()) {
            // Damage to an old archive must not keep all later ones from being full.
            let is_old = full.first().is_some_and(|it| earlier.finished_at() < it.finished_at());
            let holds_any = self.holds_any(earlier, omitted);

            if holds_any.or_else(|error| if is_old { Ok(false) } else { Err(error) })? {
                return Ok(Some(Increment { base: Some(earlier.name()) }));
            }
        }

        let is_first = full.is_empty() && others.is_empty();
        Ok((!is_first && (omitted.is_uncertain || omitted.are_most())).then(Increment::default))
    }

    /// Returns the archives that are known to be full, and the others. Both are newest first.
    fn before(&self, new: &Manifest) -> Result<(Vec<Manifest>, Vec<Manifest>), Error> {
        let series = new.series();
        let all = newest_first(self.catalog, &new.host)?.map(|(_, it)| it);

        let mut full = Vec::new();
        let mut others = Vec::new();
        for it in all.filter(|it| it.is_one_file() && it.series() == series && !it.is_forgotten()) {
            let is_full = it.self_contained && it.is_baseline() && it.group() == new.group();
            if is_full {
                full.push(it)
            } else {
                others.push(it)
            }

            if full.len() == FULL_ARCHIVES_MAX {
                break;
            }
        }
        Ok((full, others))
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
