//! This observer's part in the fan-out tree: it chooses a relay, fetches announced entries from it,
//! and passes entries to its own [`RelayServer`].

use super::shared::Shared;
use crate::peers::fanout::{RelayClient, RelayServer};
use crate::peers::rpc::observer::{Digest, Offer, Request, Update};
use crate::peers::wire::framed::{Frames, decode, invalid, kind};
use crate::peers::{ReadHalf, WriteHalf};
use crate::tree::Zxid;
use crate::util::threads;
use crossbeam_channel::{Receiver, bounded};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Time for which a failed relay is not chosen again.
const RELAY_BACKOFF: Duration = Duration::from_secs(30);

/// The link thread's relay state.
pub struct Fanout {
    shared: Arc<Shared>,
    /// `Some` if this observer is a relay for others.
    server: Option<RelayServer>,
    /// The relay that is being dialed, on another thread so that entries do not wait.
    dialing: Option<(Offer, Receiver<io::Result<RelayClient>>)>,
    /// The relay in use.
    relay: Option<(Offer, RelayClient)>,
    /// The time of the last read from the replica's socket.
    last_read: Instant,
    /// The first index requested from the replica after the relay failed to deliver it.
    missing: Option<Zxid>,
    /// The time at which each failed relay failed, by address.
    failed_relays: BTreeMap<String, Instant>,
}

impl Fanout {
    pub fn new(shared: Arc<Shared>, server: Option<RelayServer>) -> Fanout {
        Fanout {
            shared,
            server,
            dialing: None,
            relay: None,
            last_read: Instant::now(),
            missing: None,
            failed_relays: BTreeMap::new(),
        }
    }

    /// Drops the relay when the replica's connection ends, because the next replica does not know
    /// of it.
    pub fn reset(&mut self) {
        (self.dialing, self.relay, self.missing) = (None, None, None);
    }

    /// Tells a newly connected replica that this observer is a relay, if it is one.
    pub fn advertise(&self, replica: &WriteHalf) -> io::Result<()> {
        let Some(server) = &self.server else { return Ok(()) };
        replica.request(&Request::Feeds { address: server.address.to_string() })
    }

    /// Returns the replica's next update. Announced entries are fetched from the relay and returned
    /// as `Entries`.
    pub fn next_update(
        &mut self,
        reader: &mut Frames<ReadHalf>,
        replica: &WriteHalf,
    ) -> io::Result<Update> {
        loop {
            let was_buffered = reader.has_frame()?;
            let (kind::UPDATE, payload) = reader.next_frame()? else {
                return Err(invalid("expected an update frame"));
            };
            if !was_buffered {
                self.last_read = Instant::now();
            }
            let update = decode(payload)?;
            match &update {
                // Drop entries that were already in flight. The replica resends them after the
                // missing ones.
                Update::Entries { first, .. } | Update::Announced { first, .. }
                    if self.missing.is_some_and(|missing| missing < *first) =>
                {
                    continue;
                }
                Update::Entries { .. } => {
                    self.missing = None;
                    self.server.iter().for_each(|server| server.keep(payload));
                }
                Update::Announced { first, digest } => match self.fetch(digest) {
                    Some(payload) => return decode(&payload),
                    None => {
                        self.missing = Some(*first);
                        replica.request(&Request::Unfed { from: *first })?;
                        continue;
                    }
                },
                Update::Feeders(offers) => self.choose_relay(offers, replica)?,
                _ => {}
            }
            return Ok(update);
        }
    }

    /// Fetches a payload from the relay. On failure, drops the relay and returns `None`.
    ///
    /// The relay gets a quarter of the visibility timeout, which leaves the rest for the fallback
    /// to the replica.
    fn fetch(&mut self, digest: &Digest) -> Option<Vec<u8>> {
        let (offer, mut client) = self.relay.take()?;
        let fetched =
            client.fetch(digest, self.last_read + self.shared.config.visibility_timeout / 4);
        let mark_failed = |error| {
            log::info!("dropping the relay at {}: {error}", offer.address);
            self.failed_relays.insert(offer.address.clone(), Instant::now());
        };
        let payload = fetched.map_err(mark_failed).ok()?;
        self.relay = Some((offer, client));
        self.server.iter().for_each(|server| server.keep(&payload));
        self.shared.relayed_bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        Some(payload)
    }

    /// Dials the offered relay that is closest to the replica and has the lowest load. The relay is
    /// adopted when the next offers arrive, which come with each status.
    fn choose_relay(&mut self, offers: &[Offer], replica: &WriteHalf) -> io::Result<()> {
        if let Some((offer, dial)) = self.dialing.take_if(|(_, dial)| !dial.is_empty()) {
            let Ok(Ok(client)) = dial.recv() else {
                log::warn!("cannot connect to the relay at {}", offer.address);
                self.failed_relays.insert(offer.address, Instant::now());
                return Ok(());
            };
            replica.request(&Request::FedBy { feeder: offer.feeder })?;
            self.relay = Some((offer, client));
            return Ok(());
        }
        self.failed_relays.retain(|_, since| since.elapsed() < RELAY_BACKOFF);
        let offers = offers.iter().filter(|offer| !self.failed_relays.contains_key(&offer.address));
        if let (None, Some(best)) =
            (&self.dialing, offers.min_by_key(|offer| (offer.tier, offer.load)))
        {
            let (address, certificate) =
                (best.address.clone(), self.shared.config.certificate.clone());
            let (sender, dialed) = bounded(1);
            threads::detach("dial", move || {
                drop(sender.send(RelayClient::by(&address, &certificate)))
            })?;
            self.dialing = Some((best.clone(), dialed));
        }
        Ok(())
    }
}
