//! Entries that go before their session does: with the process that made them, or with their lease.
//!
//! The cluster knows no processes, and its time goes on only with its entries. So the mount whose
//! session it is watches both, and asks for the end; whether a lease is over, the tree decides by
//! its own time.

use super::proc::author::author;
use super::{Caller, Mount};
use crate::cluster::{Answer, Done};
use crate::tree::{Command, Ino, Leased, Name, Reply, SessionId, Terms, Time};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

/// Between two looks at what has a lease.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Whether a thread looks at leases: while there is any.
#[derive(Default)]
pub struct Leases(Mutex<bool>);

/// What a command is to bring about that may go before its session.
#[derive(Clone)]
pub(super) struct Coming {
    directory: Ino,
    name: Name,
    /// What it moves there; `None`: it is new.
    moved: Option<Ino>,
    pub terms: Terms,
}

impl Coming {
    /// The inode, if it is known.
    fn which(&self, answer: &Answer) -> Option<Ino> {
        match answer {
            Ok(Reply::Created { ino, .. }) => Some(*ino),
            _ => self.moved,
        }
    }
}

/// When the entry was renewed last, and since when it has been seen so.
type Renewals = HashMap<Ino, (Time, Instant)>;

impl Mount {
    /// `None` if nothing comes by this command that goes before its session.
    pub(super) fn coming_by(&self, command: &Command) -> Option<Coming> {
        let (from, directory, name) = match command {
            Command::Create(create) => (None, create.parent, &create.name),
            Command::Link { parent, name, .. } => (None, *parent, name),
            Command::Rename { from, name, to, new_name, .. } => {
                (Some((*from, name)), *to, new_name)
            }
            _ => return None,
        };
        let tree = self.cluster.tree();
        let terms = tree.terms_of_new(from.map(|(from, _)| from), directory);
        if terms == Terms::default() {
            return None;
        }
        let moved = match command {
            Command::Link { ino, .. } => Some(*ino),
            _ => from.and_then(|(from, name)| tree.lookup(from, name).ok()),
        };
        Some(Coming { directory, name: name.clone(), moved, terms })
    }

    /// Hands an answer on once what came by it is watched, while `by` still waits. An answer that
    /// was lost may be that it has come.
    pub(super) fn watch_coming(
        self: &Arc<Self>,
        by: Caller,
        coming: Coming,
        session: Option<SessionId>,
        answer: Answer,
        then: Done,
    ) {
        if answer.as_ref().is_err_and(|failure| !failure.may_take_effect()) {
            return then(answer);
        }
        let mount = Arc::clone(self);
        self.waiting.aside.run(move || {
            let process = author(by.pid);
            match session {
                _ if answer.is_ok() => mount.watch(&coming, coming.which(&answer), process),
                Some(session) => {
                    let (key, later) = ((coming.directory, 0), Arc::clone(&mount));
                    let known = move || later.watch(&coming, coming.moved, process);
                    mount.waiting.releases.when_settled(session, key, Box::new(known));
                }
                None => {}
            }
            then(answer);
        });
    }

    /// Whoever asked for it was killed, and does not know that he has it.
    pub(super) fn undo_coming(&self, coming: &Coming, late: &Answer) {
        if late.is_ok()
            && coming.terms.bound
            && let Some((ino, session)) = self.came(coming, coming.which(late))
        {
            self.end_ephemeral(session, ino, false);
        }
    }

    /// `made`: what it must be; something else may have that name by now.
    fn watch(self: &Arc<Self>, coming: &Coming, made: Option<Ino>, process: Option<u32>) {
        let Some((ino, session)) = self.came(coming, made) else { return };
        if coming.terms.lease > 0 {
            self.tend_leases();
        }
        if !coming.terms.bound {
            return;
        }
        let mount = Arc::downgrade(self);
        let ended = move || {
            if let Some(mount) = mount.upgrade() {
                mount.end_ephemeral(session, ino, false);
            }
        };
        let watch = &self.tickets.watch;
        let watched = process.is_some_and(|id| watch.watch(ino.0, id, Box::new(ended)).is_ok());
        if !watched {
            self.end_ephemeral(session, ino, false);
        }
    }

    fn came(&self, coming: &Coming, made: Option<Ino>) -> Option<(Ino, SessionId)> {
        let tree = self.cluster.tree();
        let ino = tree.lookup(coming.directory, &coming.name).ok()?;
        let owner = tree.attributes(ino)?.owner;
        let is_it = made.is_none_or(|made| made == ino) && owner != SessionId::NONE;
        is_it.then_some((ino, owner))
    }

    pub(super) fn end_ephemeral(&self, session: SessionId, ino: Ino, unrenewed: bool) {
        let command = Command::EndEphemeral { ino, unrenewed };
        self.waiting.releases.release(session, (ino, 0), command, Box::new(|| ()));
    }

    fn tend_leases(self: &Arc<Self>) {
        let mut tended = self.leases.0.lock();
        if *tended {
            return;
        }
        let mount = Arc::downgrade(self);
        let thread = thread::Builder::new().name("keepfs-leases".into());
        match thread.spawn(move || tend(&mount)) {
            Ok(_) => *tended = true,
            Err(error) => log::warn!("leases are not looked after: {error}"),
        }
    }

    /// Asks for the end of what has not been renewed. False: nothing has a lease.
    fn look_at_leases(&self, renewals: &mut Renewals) -> bool {
        let Some(session) = self.cluster.session() else { return true };
        let mut tended = self.leases.0.lock();
        let leased = self.cluster.tree().leased(session);
        *tended = !leased.is_empty();
        drop(tended);
        renewals.retain(|ino, _| leased.iter().any(|of| of.ino == *ino));
        for Leased { ino, renewed, lease } in &leased {
            let now = Instant::now();
            let (at, since) = renewals.entry(*ino).or_insert((*renewed, now));
            if at != renewed {
                (*at, *since) = (*renewed, now);
            } else if since.elapsed() >= Duration::from_secs((*lease).into()) {
                self.end_ephemeral(session, *ino, true);
            }
        }
        !leased.is_empty()
    }
}

fn tend(mount: &Weak<Mount>) {
    let mut renewals = Renewals::new();
    loop {
        thread::sleep(LOOK_EVERY);
        let Some(mount) = mount.upgrade() else { return };
        if !mount.look_at_leases(&mut renewals) {
            return;
        }
    }
}
