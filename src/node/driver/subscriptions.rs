//! Change feed subscriptions in the driver. Each mount reads the feed at its own pace and reports
//! how far it has invalidated its caches.

use super::{ClientState, Driver, clock};
use crate::cluster::CacheSubscriber;
use crate::cluster::Event;
use crate::cluster::feed::{Reader, ReaderId};
use crate::cluster::mount_host::LeaseCallback;
use crate::replica::{Answer, ClientId, Input, Moment};
use crate::tree::Batch;
use crossbeam_channel::Sender;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A client's subscription to the change feed.
pub(super) struct Subscription {
    reader: ReaderId,
    subscriber: Option<Arc<dyn CacheSubscriber>>,
}

impl Subscription {
    pub(super) fn opens_files(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|subscriber| subscriber.opens_files())
    }
}

/// Returns the cache subscribers of the subscriptions that have one.
pub(super) fn cache_subscribers(
    subscriptions: &BTreeMap<ClientId, Subscription>,
) -> impl Iterator<Item = &Arc<dyn CacheSubscriber>> {
    subscriptions.values().filter_map(|subscription| subscription.subscriber.as_ref())
}

impl Driver {
    /// Subscribes a client at the applied index and sends its feed reader to `reader`.
    pub(super) fn subscribe(
        &mut self,
        now: Moment,
        state: Arc<ClientState>,
        subscriber: Option<Arc<dyn CacheSubscriber>>,
        reader: &Sender<Reader>,
    ) {
        let (client, feed) = (state.id, &self.shared.queues.feed);
        let feed_reader = feed.read();
        if let Some(session) = self.replica.session(client) {
            feed.tell(feed_reader.id(), Event::SessionOpened(session));
        }
        state.visible.store(self.replica.applied().index, Ordering::Release);
        self.published = self.replica.applied().index;

        let subscription = Subscription { reader: feed_reader.id(), subscriber };
        if subscription.opens_files() {
            self.awaiting_mount.remove(&client);
        }
        self.subscriptions.insert(client, subscription);
        self.replica.step(now, Input::Watches { client, watches: true });
        let _ = reader.send(feed_reader);
    }

    pub(super) fn request_read_lease(
        &mut self,
        now: Moment,
        client: ClientId,
        done: LeaseCallback,
    ) {
        let id = self.next_id + 1;
        self.replica.step(now, Input::ReadLease { client, id });
        let is_granted = self.replica.grants_read_lease(client);

        let done = Box::new(move |answer: Answer| done(answer.map(|_| is_granted)));
        assert_eq!(self.register_request(done), id, "requests are numbered in order");
    }

    /// Sends a session event to the client's subscription, if it has one.
    pub(super) fn notify(&self, client: ClientId, event: Event) {
        if let Some(subscription) = self.subscriptions.get(&client) {
            self.shared.queues.feed.tell(subscription.reader, event);
        }
    }

    /// Removes subscriptions whose reader was dropped, so that writes no longer wait for them.
    pub(super) fn remove_dropped_readers(&mut self) {
        // The last report of a mount ends its read lease.
        self.forward_visible(clock::now());

        let feed = &self.shared.queues.feed;
        let dropped =
            self.subscriptions.iter().filter(|(_, subscription)| !feed.has(subscription.reader));
        for client in dropped.map(|(client, _)| *client).collect::<Vec<_>>() {
            self.subscriptions.remove(&client);
            self.replica.step(clock::now(), Input::OutlastLease { client, outlasts: false });
            self.replica.step(clock::now(), Input::Watches { client, watches: false });
        }
    }

    /// Passes each subscriber's visible zxid to the replica, if any has reported progress.
    pub(super) fn forward_visible(&mut self, now: Moment) {
        if !self.shared.queues.visible_pending.swap(false, Ordering::AcqRel) {
            return;
        }
        for client in self.subscriptions.keys() {
            if let Some(state) = self.clients.get(client) {
                let zxid = state.visible.load(Ordering::Acquire);
                self.replica.step(now, Input::Visible { client: *client, zxid });
            }
        }
    }

    /// Marks `batch` visible at once for each subscriber that is caught up and caches nothing that
    /// the batch affects. This avoids waiting for the mount's thread.
    ///
    /// Returns the readers that need not be woken, because their subscriber handled the batch
    /// inline.
    pub(super) fn mark_visible_if_unaffected(&mut self, batch: &Batch) -> Vec<ReaderId> {
        let mut skipped_readers = Vec::new();
        for (client, subscription) in &self.subscriptions {
            subscription.subscriber.iter().for_each(|subscriber| subscriber.applied(batch.last));
            let Some(state) = self.clients.get(client) else { continue };
            let is_caught_up = state.visible.load(Ordering::Acquire) >= self.published;
            let audience = subscription.subscriber.as_ref().filter(|_| is_caught_up);
            let Some(audience) = audience.filter(|audience| audience.is_untouched_by(batch)) else {
                continue;
            };
            if audience.takes(batch) {
                skipped_readers.push(subscription.reader);
            }
            state.visible.fetch_max(batch.last, Ordering::AcqRel);
            let input = Input::Visible { client: *client, zxid: batch.last };
            self.replica.step(clock::now(), input);
        }
        skipped_readers
    }
}
