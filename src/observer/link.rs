//! Finds a replica to follow, hears what it says, and finds another when it is gone.

use super::shared::{Job, Line, Shared};
use super::tier::Tier;
use crate::disk::SnapshotReader;
use crate::peers::bulk::fetch_as_mount;
use crate::peers::observing::{self, Followed, NEWEST_SNAPSHOT, SNAPSHOTS, Update};
use crate::peers::tier::Feeder;
use crate::random;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A replica that says nothing for this long is left: it says something twice a second.
const SILENCE: Duration = Duration::from_secs(2);
/// Updates that wait for the driver before the replica is no longer read from.
const INBOX_CROWDED: usize = 256;
/// Handed on together, at most.
const BATCH_MAX: usize = 64;
/// After nobody let this mount in.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_LAST: Duration = Duration::from_secs(1);

/// Until the observer stops.
pub fn run(shared: &Arc<Shared>, feeder: Option<Feeder>) {
    let tier = Tier::new(Arc::clone(shared), feeder);
    let mut pause = PAUSE_FIRST;
    let mut link = Link { shared: Arc::clone(shared), tier, lines: 0 };
    while !link.is_over() {
        let mut trouble = None;
        for address in in_any_order(shared.replicas()) {
            if link.is_over() {
                return;
            }
            let before = link.lines;
            let ended = link.follow(&address);
            if link.lines > before {
                log::info!("the replica at {address} is followed no longer: {ended}");
                (pause, trouble) = (PAUSE_FIRST, None);
                // It may have told of others.
                break;
            }
            trouble = Some(format!("{address}: {ended}"));
        }
        if let Some(trouble) = trouble {
            if shared.trouble().as_ref() != Some(&trouble) {
                log::warn!("no replica can be followed: {trouble}");
            }
            shared.set_trouble(Some(trouble));
            std::thread::sleep(pause);
            pause = (pause * 2).min(PAUSE_LAST);
        }
    }
}

/// Entries that follow each other are taken in together.
fn add(updates: &mut Vec<Update>, update: Update) {
    match (updates.last_mut(), update) {
        (
            Some(Update::Entries { first, entries }),
            Update::Entries { first: next, entries: more },
        ) if *first + entries.len() as u64 == next => {
            entries.extend(more);
        }
        (_, update) => updates.push(update),
    }
}

/// So that the observers of a replica that is gone spread over the others.
fn in_any_order(mut replicas: Vec<String>) -> Vec<String> {
    let chance = random::bytes().map_or(0, u64::from_le_bytes);
    let mut order = Vec::new();
    while !replicas.is_empty() {
        let next = (chance >> order.len()) as usize % replicas.len();
        order.push(replicas.swap_remove(next));
    }
    order
}

struct Link {
    shared: Arc<Shared>,
    tier: Tier,
    /// Connections that there were.
    lines: u64,
}

impl Link {
    fn is_over(&self) -> bool {
        self.shared.stopping.load(Ordering::Acquire) || self.shared.has_failed()
    }

    /// Follows the replica at `address` until that ends, and says why it did.
    fn follow(&mut self, address: &str) -> io::Error {
        let followed = observing::follow(address, &self.shared.config.certificate);
        let followed = followed.and_then(|followed| self.is_of_this_cluster(followed));
        let Followed { welcome, speaking, mut hearing } = match followed {
            Ok(followed) => followed,
            Err(error) => return error,
        };
        if let Err(error) = speaking.set_patience(Some(SILENCE), SILENCE) {
            return error;
        }
        self.lines += 1;
        let line = self.lines;
        log::info!("follows the replica at {address}");
        self.shared.set_trouble(None);
        self.shared.has_followed.store(true, Ordering::Release);
        let closes = speaking.clone();
        self.shared.tell(Job::Connected(Line { number: line, replica: welcome.id, speaking }));
        let mut is_first = true;
        let ended = loop {
            let mut updates = Vec::new();
            let heard = loop {
                match self.tier.hear(&mut hearing, &closes) {
                    Ok(Update::SnapshotNeeded) => break Err(ErrorKind::NotFound.into()),
                    Ok(update) => add(&mut updates, update),
                    Err(error) => break Err(error),
                }
                if updates.len() >= BATCH_MAX || !hearing.has_frame().unwrap_or(false) {
                    break Ok(());
                }
            };
            let job = Job::Heard { line, updates };
            self.shared.inbox.send_all_within(INBOX_CROWDED, [job]);
            // The driver has the first word, and this was the answer.
            let heard = match std::mem::take(&mut is_first) {
                true => heard.and_then(|()| self.tier.begin(&closes)),
                false => heard,
            };
            if let Err(error) = heard {
                break error;
            }
        };
        closes.close();
        self.tier.end();
        self.shared.tell(Job::Lost { line });
        match ended.kind() {
            ErrorKind::NotFound => self.fetch_snapshot(address).err().unwrap_or(ended),
            _ => ended,
        }
    }

    fn is_of_this_cluster(&self, followed: Followed) -> io::Result<Followed> {
        let own = self.shared.tree.read().cluster();
        match followed.welcome.cluster {
            None => Err(io::Error::other("its cluster is being founded")),
            theirs if own.is_some() && own != theirs => {
                Err(io::Error::other("it is of another cluster now"))
            }
            _ => Ok(followed),
        }
    }

    /// The log of the replica begins later than what is here.
    fn fetch_snapshot(&self, address: &str) -> io::Result<()> {
        let certificate = &self.shared.config.certificate;
        let (length, data) =
            fetch_as_mount(address, certificate, SNAPSHOTS, NEWEST_SNAPSHOT, 0, u64::MAX)?;
        let loaded = SnapshotReader::new(data, length)
            .and_then(|reader| reader.load(self.shared.config.program.level));
        let (_, tree) = loaded.inspect_err(|error| {
            if error.kind() == ErrorKind::Unsupported {
                self.shared.fail(format!("the cluster's snapshot was {error}"));
            }
        })?;
        log::info!("a snapshot of {length} bytes has come from {address}, at {}", tree.zxid());
        self.shared.tell(Job::Restore(Box::new(tree)));
        Ok(())
    }
}
