//! A file of a snapshot as a row of bytes.

use crate::backup::engine::{Browsed, Stored};
use crate::backup::files::FileId;
use crate::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;

/// Gives a newer index, if there is reason to hope that it knows more.
pub type Renew = Box<dyn Fn() -> Option<Arc<dyn Browsed>> + Send + Sync>;

pub struct Pieces {
    browsed: Mutex<Arc<dyn Browsed>>,
    renew: Renew,
    /// Where each one begins.
    pieces: Vec<(u64, FileId)>,
    size: u64,
    /// The last one that was read: small reads follow each other.
    last: Mutex<Option<(FileId, Arc<Vec<u8>>)>>,
}

impl Pieces {
    /// `size`: of all together. Where the length of one is not known, the file cannot be read from
    /// there on.
    pub fn new(browsed: Arc<dyn Browsed>, renew: Renew, pieces: &[FileId], size: u64) -> Pieces {
        let mut at = 0;
        let mut places = Vec::with_capacity(pieces.len());
        for piece in pieces {
            places.push((at, *piece));
            match browsed.length(*piece) {
                0 => break,
                length => at += length,
            }
        }
        let (browsed, last) = (Mutex::new(browsed), Mutex::default());
        Pieces { browsed, renew, pieces: places, size, last }
    }

    fn piece(&self, id: FileId) -> Result<Arc<Vec<u8>>, Error> {
        if let Some((_, piece)) = self.last.lock().as_ref().filter(|(last, _)| *last == id) {
            return Ok(piece.clone());
        }
        let browsed = self.browsed.lock().clone();
        let piece = browsed.piece(id).or_else(|error| {
            let newer = (self.renew)().ok_or(error)?;
            *self.browsed.lock() = newer.clone();
            newer.piece(id)
        });
        let piece = Arc::new(piece?);
        *self.last.lock() = Some((id, piece.clone()));
        Ok(piece)
    }
}

impl Stored for Pieces {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        let end = self.size.min(offset.saturating_add(length as u64));
        let mut bytes = Vec::with_capacity(end.saturating_sub(offset) as usize);
        let mut next = self.pieces.partition_point(|(at, _)| *at <= offset).saturating_sub(1);
        while offset + (bytes.len() as u64) < end {
            let at = offset + bytes.len() as u64;
            let lost = || Error::Backup(format!("nobody has what is at byte {at}"));
            let (start, id) = *self.pieces.get(next).ok_or_else(lost)?;
            let piece = self.piece(id)?;
            // What follows has its place by what an index said.
            if self
                .pieces
                .get(next + 1)
                .is_some_and(|(then, _)| start + piece.len() as u64 != *then)
            {
                return Err(Error::Backup(format!("piece {id} is not as long as its index says")));
            }
            let from = (at - start) as usize;
            let part = piece.get(from..).filter(|part| !part.is_empty()).ok_or_else(lost)?;
            bytes.extend_from_slice(&part[..part.len().min((end - at) as usize)]);
            next += 1;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::entry::{Entry, Found};

    /// Pieces of 1, 2 and 3 bytes, and one that nobody has. An id begins with the length, and what
    /// is said of it.
    struct Three;

    impl Browsed for Three {
        fn root(&self) -> Found {
            Found { entry: Entry::root(), links: 1, pieces: Vec::new() }
        }

        fn root_of(&self, _: FileId) -> Result<Found, Error> {
            Ok(self.root())
        }

        fn list(&self, _: &Found) -> Result<Vec<Found>, Error> {
            Ok(Vec::new())
        }

        fn piece(&self, FileId(id): FileId) -> Result<Vec<u8>, Error> {
            match id[0] {
                0 => Err(Error::Backup("lost".into())),
                length => Ok(vec![length; length.into()]),
            }
        }

        fn length(&self, FileId(id): FileId) -> u64 {
            id[1].into()
        }
    }

    #[test]
    fn every_part_is_read_and_nothing_in_place_of_what_is_lost() {
        let ids = [3, 1, 2, 3].map(|length| FileId([length; 32]));
        let file = Pieces::new(Arc::new(Three), Box::new(|| None), &ids, 9);
        let whole = [3, 3, 3, 1, 2, 2, 3, 3, 3];
        for from in 0..=9 {
            for length in 0..=10 {
                let end = 9.min(from + length);
                assert_eq!(file.read_at(from as u64, length).unwrap(), whole[from..end]);
            }
        }
        let mut ids = [3, 2].map(|length| FileId([length; 32]));
        ids[0].0[1] = 1;
        let file = Pieces::new(Arc::new(Three), Box::new(|| None), &ids, 5);
        assert!(file.read_at(0, 5).is_err(), "the first is said to be shorter than it is");
        let ids = [2, 0, 1].map(|length| FileId([length; 32]));
        let file = Pieces::new(Arc::new(Three), Box::new(|| None), &ids, 6);
        assert_eq!(file.read_at(0, 2).unwrap(), [2, 2]);
        for from in 1..6 {
            assert!(file.read_at(from, 2).is_err(), "{from}");
        }
    }
}
