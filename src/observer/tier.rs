//! This observer's place among those that feed each other ([`crate::peers::tier`]).

use super::shared::Shared;
use crate::peers::connection::{Frames, decode, invalid, kind};
use crate::peers::observing::{Digest, Offer, Request, Update};
use crate::peers::tier::{Fed, Feeder};
use crate::peers::{Hearing, Speaking};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A feeder that has failed is not chosen for so long.
const SHUNNED_FOR: Duration = Duration::from_secs(60);

pub struct Tier {
    shared: Arc<Shared>,
    /// If this one feeds others.
    feeder: Option<Feeder>,
    /// Who is being dialled: entries do not wait for that.
    dialled: Option<(Offer, JoinHandle<io::Result<Fed>>)>,
    fed: Option<(Offer, Fed)>,
    /// By address, since when.
    shunned: BTreeMap<String, Instant>,
}

impl Tier {
    pub fn new(shared: Arc<Shared>, feeder: Option<Feeder>) -> Tier {
        Tier { shared, feeder, dialled: None, fed: None, shunned: BTreeMap::new() }
    }

    /// A replica has begun to speak, and knows nothing of what was agreed before.
    pub fn begin(&mut self, replica: &Speaking) -> io::Result<()> {
        (self.dialled, self.fed) = (None, None);
        let Some(feeder) = &self.feeder else { return Ok(()) };
        replica.request(&Request::Feeds { address: feeder.address.to_string() })
    }

    /// What the replica says next, with the entries themselves where it announces them.
    ///
    /// # Errors
    /// Also if the feeder fails: whichever replica is followed next sends what is missing.
    pub fn hear(&mut self, from: &mut Frames<Hearing>, replica: &Speaking) -> io::Result<Update> {
        let (kind::UPDATE, payload) = from.next_frame()? else { return Err(invalid("no update")) };
        let update = decode(payload)?;
        match &update {
            Update::Entries { .. } => self.feeder.iter().for_each(|own| own.keep(payload)),
            Update::Announced(digest) => return decode(&self.fetch(digest)?),
            Update::Feeders(offers) => self.choose(offers, replica)?,
            _ => {}
        }
        Ok(update)
    }

    fn fetch(&mut self, digest: &Digest) -> io::Result<Vec<u8>> {
        let (offer, fed) = self.fed.as_mut().ok_or_else(|| invalid("nobody feeds this host"))?;
        let payload = fed.fetch(digest).map_err(|error| {
            self.shunned.insert(offer.address.clone(), Instant::now());
            io::Error::other(format!("the feeder at {} fails: {error}", offer.address))
        })?;
        self.feeder.iter().for_each(|own| own.keep(&payload));
        self.shared.fed_bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        Ok(payload)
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
