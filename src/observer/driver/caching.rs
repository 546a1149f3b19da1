//! Suspends the mount's caching while this host is slow, so that writers need not wait for it.
//!
//! At every step, the replica's interest set covers all that the kernel can serve on its own. The
//! set shrinks after the cache is dropped, and grows before the mount caches again.

use super::Driver;
use crate::cluster::cache_control::OnDropped;
use crate::observer::pins::Pins;
use crate::observer::shared::Job;
use crate::tree::Ino;
use std::sync::Arc;

/// The states of the mount's cache, in the order in which they follow each other.
pub(super) enum Caching {
    On,
    /// Reads ask the replica, and the mount is dropping its cache.
    Suspending(Pins),
    /// Only the pins are registered.
    Suspended(Pins),
    /// The whole interest set is about to be sent.
    Registering,
    /// The mount is catching up with the writes that did not wait for it.
    Resuming,
}

impl Caching {
    pub(super) fn is_on(&self) -> bool {
        matches!(self, Caching::On)
    }

    pub(super) fn pins(&mut self) -> Option<&mut Pins> {
        match self {
            Caching::Suspending(pins) | Caching::Suspended(pins) => Some(pins),
            Caching::On | Caching::Registering | Caching::Resuming => None,
        }
    }
}

impl Driver {
    /// Handles the replica's report that this host keeps delaying writers by `delay` nanoseconds.
    pub(super) fn handle_delay_report(&mut self, delay: u64) {
        self.slowness.report(delay, self.now);
        // Measures the round trip, for the next report.
        self.register_interest(Vec::new(), Box::new(|_| {}));
    }

    /// Takes the next step that is due.
    pub(super) fn maintain_caching(&mut self, now: u64) {
        // A read whose inode is pinned must be answered before that inode's pages are dropped.
        self.run_callbacks();

        let Some(mount) = &self.mount else { return };
        let is_slow = self.slowness.is_slow(now);
        match &mut self.caching {
            Caching::On if is_slow => {
                log::warn!(
                    "this host keeps delaying writers, so it stops caching and each read asks the \
                     replica; look for an overloaded host or link"
                );
                self.caching = Caching::Suspending(Pins::default());
                mount.suspend(self.on_dropped());
            }
            Caching::Suspended(pins) if is_slow => {
                if let Some(inos) = pins.begin_drop() {
                    mount.drop_pages(inos, self.on_dropped());
                }
            }
            Caching::Suspended(pins) if !pins.is_dropping() => {
                self.caching = Caching::Registering;
                self.interest_requests.registration_id = None;
            }
            Caching::Registering if self.interest_requests.registration_id.is_some() => {
                let shared = Arc::clone(&self.shared);
                self.caching = Caching::Resuming;
                mount.resume(Box::new(move || shared.send_job(Job::CacheResumed)));
            }
            _ => {}
        }
    }

    fn on_dropped(&self) -> OnDropped {
        let shared = Arc::clone(&self.shared);
        Box::new(move |kept| shared.send_job(Job::CacheDropped { kept }))
    }

    /// Schedules the registration of the remaining pins.
    pub(super) fn handle_cache_dropped(&mut self, kept: &[Ino]) {
        let pins = self.caching.pins().expect("caching does not resume during a drop");
        pins.end_drop(kept);
        self.caching = Caching::Suspended(std::mem::take(pins));

        // The whole set still grows with each lookup, but only locally.
        self.unregister_interest();
        self.interest_requests.registration_id = None;
    }

    pub(super) fn handle_cache_resumed(&mut self) {
        log::info!("this host no longer delays writers, so it caches again");
        self.caching = Caching::On;
    }
}
