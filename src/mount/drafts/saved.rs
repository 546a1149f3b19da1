//! The drafts at a handover, apart from their [`super::Progress`].
//!
//! The functions that save name every field, so that a new one does not compile until it is saved
//! or left out.

use super::reports::SavedUnsaved;
use super::{Draft, Drafts};
use crate::cluster::issuer::{Issuer, SavedIssuer};
use crate::procfs::producers::Producers;
use crate::procfs::producers::saved::SavedProducers;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// The handle of each draft's successor, by its own handle.
#[derive(Encode, Decode)]
pub(in crate::mount) struct Successors(BTreeMap<u64, u64>);

/// The rest of each draft, and the reports of those that were not saved.
#[derive(Encode, Decode)]
pub(in crate::mount) struct DraftDetails {
    by_handle: BTreeMap<u64, Details>,
    unsaved: Vec<SavedUnsaved>,
}

#[derive(Encode, Decode)]
struct Details {
    issuer: Option<SavedIssuer>,
    is_read_back: bool,
    is_error_output: bool,
    opener_holds: bool,
    killed_job_code: Option<u8>,
    producers: SavedProducers,
}

impl Draft {
    fn save_details(&self) -> Details {
        #[rustfmt::skip]
        let Draft {
            issuer, is_read_back, is_error_output, opener_holds, killed_job_code, producers,
            // These have parts of their own in the saved state.
            handle: _, progress: _, successor: _,
            // These matter only while a request is in progress.
            waiters: _, closes: _,
            // The next write asks again.
            allowance: _,
            // The sweep ends them.
            retired_holds: _,
        } = self;

        Details {
            issuer: issuer.lock().as_ref().map(Issuer::save),
            is_read_back: is_read_back.load(Ordering::Relaxed),
            is_error_output: is_error_output.load(Ordering::Relaxed),
            opener_holds: opener_holds.load(Ordering::SeqCst),
            killed_job_code: *killed_job_code.lock(),
            producers: producers.lock().save(),
        }
    }

    fn restore_details(&self, saved: Details) {
        let Details {
            issuer,
            is_read_back,
            is_error_output,
            opener_holds,
            killed_job_code,
            producers,
        } = saved;

        *self.issuer.lock() = issuer.map(Issuer::restore);
        self.is_read_back.store(is_read_back, Ordering::Relaxed);
        self.is_error_output.store(is_error_output, Ordering::Relaxed);
        self.opener_holds.store(opener_holds, Ordering::SeqCst);
        *self.killed_job_code.lock() = killed_job_code;
        *self.producers.lock() = Producers::restore(producers);
    }
}

impl Drafts {
    pub fn save_details(&self) -> DraftDetails {
        // The successor numbers its holds anew.
        let Drafts { open: _, unsaved, first_number: _, numbers_used: _, is_stopping: _ } = self;
        let unsaved = unsaved.lock().iter().map(|it| it.save()).collect();

        let by_handle = self.all().iter().map(|it| (it.handle.fh, it.save_details())).collect();
        DraftDetails { by_handle, unsaved }
    }

    pub fn restore_details(&self, DraftDetails { mut by_handle, unsaved }: DraftDetails) {
        self.unsaved.lock().extend(unsaved.into_iter().map(SavedUnsaved::restore));

        for draft in self.all() {
            if let Some(details) = by_handle.remove(&draft.handle.fh) {
                draft.restore_details(details);
            }
        }
    }

    pub fn save_successors(&self) -> Successors {
        let link = |draft: &Draft| Some((draft.handle.fh, draft.successor()?.handle.fh));
        Successors(self.all().iter().filter_map(|draft| link(draft)).collect())
    }

    pub fn restore_successors(&self, saved: &Successors) {
        for draft in self.all() {
            let fh = saved.0.get(&draft.handle.fh);
            *draft.successor.lock() = fh.and_then(|fh| self.get(draft.handle.ino, *fh));
        }
    }
}
