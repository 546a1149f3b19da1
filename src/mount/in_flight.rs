//! A count of the unfinished steps of FUSE requests, which tells when a mount can be handed over.
//!
//! A step schedules the next one before it ends. The count is therefore zero only if every request
//! that can change the tree is answered, or is an open-ended wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The counter. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct InFlight(Arc<AtomicUsize>);

/// A step that counts until it is dropped.
pub(crate) struct Step(InFlight);

impl InFlight {
    pub fn begin(&self) -> Step {
        self.0.fetch_add(1, Ordering::SeqCst);
        Step(self.clone())
    }

    pub fn is_zero(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}
