//! This observer's place among those that feed each other ([`crate::peers::tier`]).

use super::shared::Shared;
use crate::peers::connection::{Frames, decode, invalid, kind};
use crate::peers::observing::{Digest, Offer, Request, Update};
use crate::peers::tier::{Fed, Feeder};
use crate::peers::{Hearing, Speaking};
use crate::tree::Zxid;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A feeder that has failed is not chosen for so long.
const SHUNNED_FOR: Duration = Duration::from_secs(30);

pub struct Tier {
    shared: Arc<Shared>,
    /// If this one feeds others.
    feeder: Option<Feeder>,
    /// Who is being dialled: entries do not wait for that.
    dialled: Option<(Offer, JoinHandle<io::Result<Fed>>)>,
    fed: Option<(Offer, Fed)>,
    /// When the replica was last read from.
    heard: Instant,
    /// The entry that was asked of the replica, since the feeder did not give it.
    missing: Option<Zxid>,
    /// By address, since when.
    shunned: BTreeMap<String, Instant>,
}

impl Tier {
    pub fn new(shared: Arc<Shared>, feeder: Option<Feeder>) -> Tier {
        Tier {
            shared,
            feeder,
            dialled: None,
            fed: None,
            heard: Instant::now(),
            missing: None,
            shunned: BTreeMap::new(),
        }
    }

    /// The next replica knows nothing of what was agreed with this one.
    pub fn end(&mut self) {
        (self.dialled, self.fed, self.missing) = (None, None, None);
    }

    /// A replica has begun to speak.
    pub fn begin(&self, replica: &Speaking) -> io::Result<()> {
        let Some(feeder) = &self.feeder else { return Ok(()) };
        replica.request(&Request::Feeds { address: feeder.address.to_string() })
    }

    /// What the replica says next, with the entries themselves where it announces them.
    pub fn hear(&mut self, from: &mut Frames<Hearing>, replica: &Speaking) -> io::Result<Update> {
        loop {
            let has_waited = from.has_frame()?;
            let (kind::UPDATE, payload) = from.next_frame()? else {
                return Err(invalid("no update"));
            };
            if !has_waited {
                self.heard = Instant::now();
            }
            let update = decode(payload)?;
            match &update {
                // What was on its way comes once more, behind what is missing.
                Update::Entries { first, .. } | Update::Announced { first, .. }
                    if self.missing.is_some_and(|missing| missing < *first) =>
                {
                    continue;
                }
                Update::Entries { .. } => {
                    self.missing = None;
                    self.feeder.iter().for_each(|own| own.keep(payload));
                }
                Update::Announced { first, digest } => match self.fetch(digest) {
                    Some(payload) => return decode(&payload),
                    None => {
                        self.missing = Some(*first);
                        replica.request(&Request::Unfed { from: *first })?;
                        continue;
                    }
                },
                Update::Feeders(offers) => self.choose(offers, replica)?,
                _ => {}
            }
            return Ok(update);
        }
    }

    /// A feeder has a quarter of the time for which writers wait: the rest is the replica's.
    fn fetch(&mut self, digest: &Digest) -> Option<Vec<u8>> {
        let (offer, mut fed) = self.fed.take()?;
        let fetched = fed.fetch(digest, self.heard + self.shared.config.visibility_timeout / 4);
        let shun = |error| {
            log::info!("the feeder at {} is left: {error}", offer.address);
            self.shunned.insert(offer.address.clone(), Instant::now());
        };
        let payload = fetched.map_err(shun).ok()?;
        self.fed = Some((offer, fed));
        self.feeder.iter().for_each(|own| own.keep(&payload));
        self.shared.fed_bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        Some(payload)
    }

    /// Dials the one that is nearest to the replica and feeds the fewest; takes it with the next
    /// offers, which come twice a second.
    fn choose(&mut self, offers: &[Offer], replica: &Speaking) -> io::Result<()> {
        if let Some((offer, dial)) = self.dialled.take_if(|(_, dial)| dial.is_finished()) {
            let Ok(Ok(fed)) = dial.join() else {
                log::warn!("the feeder at {} cannot be reached", offer.address);
                self.shunned.insert(offer.address, Instant::now());
                return Ok(());
            };
            replica.request(&Request::FedBy { feeder: offer.feeder })?;
            self.fed = Some((offer, fed));
            return Ok(());
        }
        self.shunned.retain(|_, since| since.elapsed() < SHUNNED_FOR);
        let offers = offers.iter().filter(|offer| !self.shunned.contains_key(&offer.address));
        if let (None, Some(best)) = (&self.dialled, offers.min_by_key(|it| (it.tier, it.load))) {
            let (address, own) = (best.address.clone(), self.shared.config.certificate.clone());
            let dial = move || Fed::by(&address, &own);
            self.dialled =
                Some((best.clone(), thread::Builder::new().name("dial".into()).spawn(dial)?));
        }
        Ok(())
    }
}
