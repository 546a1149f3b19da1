//! Entries that go with a session, or before it: those of `ephemeral` directories, and what was
//! claimed, that is, moved out of a `queue`. A claim that ends so goes back there.

use super::edit::{ENTRY, Edit};
use super::name_key::Cookie;
use super::rename::{End, Found};
use super::{Change, Ino, Name, Refusal, Reply, Role, SessionId, Terms, Time, Tree};

/// In a queue, the directory to which its files are moved by being opened.
pub const CLAIMED: &str = ".claimed";

/// An entry that stays no longer than its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leased {
    pub ino: Ino,
    /// When it was changed, and so renewed.
    pub renewed: Time,
    /// Seconds.
    pub lease: u32,
}

impl Edit<'_> {
    /// An entry of this session's goes before it. `unrenewed`: only if its lease is over, by the
    /// time of this entry.
    ///
    /// # Errors
    /// `NotFound` if the session has no such entry, `WouldBlock` if the lease is not over.
    pub fn end_ephemeral(&mut self, ino: Ino, unrenewed: bool) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        let own = self.tree.owned_entries(ino).find(|(_, owner)| *owner == session);
        let ((parent, cookie), _) = own.ok_or(Refusal::NotFound)?;
        if unrenewed {
            let lease = self.tree.terms(parent).map_or(0, |terms| terms.lease);
            let end = self.inode(ino)?.ctime.seconds().saturating_add(lease.into());
            if lease == 0 || self.now().seconds() <= end {
                return Err(Refusal::WouldBlock);
            }
        }
        self.end_entry(parent, cookie);
        Ok(Reply::Done)
    }

    /// The process is over with which this name of `ino` goes.
    ///
    /// # Errors
    /// `NotFound` if the session has no such entry.
    pub fn end_named(&mut self, parent: Ino, name: &[u8], ino: Ino) -> Result<Reply, Refusal> {
        if self.tree.owned(parent, name) != Some((ino, self.live_session()?)) {
            return Err(Refusal::NotFound);
        }
        self.end_entry(parent, self.entry(parent, name)?.0);
        Ok(Reply::Done)
    }

    /// The inode remembers where a claim goes back to, so no second name of it may go with a
    /// session meanwhile. It is to get a name in `to`, instead of the entry `from` if there is one.
    ///
    /// # Errors
    /// `Busy`, from level 2 on.
    pub fn check_one_claim(
        &self,
        ino: Ino,
        from: Option<(Ino, Cookie)>,
        to: Ino,
    ) -> Result<(), Refusal> {
        let is_claimed = self.inode(ino)?.rare.as_ref().is_some_and(|rare| rare.claimed.is_some());
        let matters = from.is_some_and(|(from, _)| self.tree.is_claim(from, to))
            || is_claimed && self.tree.role(to) == Some(Role::Ephemeral);
        let has_another = || self.tree.owned_entries(ino).any(|(entry, _)| Some(entry) != from);
        if matters && self.tree.level() >= 2 && has_another() { Err(Refusal::Busy) } else { Ok(()) }
    }

    /// Removes an entry whose session, process or lease is over, whatever it is; a claim goes back.
    pub fn end_entry(&mut self, parent: Ino, cookie: Cookie) {
        let entries = self.directory(parent).map(|directory| &directory.entries);
        let Some(ino) = entries.ok().and_then(|entries| Some(entries.get(cookie)?.ino)) else {
            return;
        };
        let claimed = self.inode(ino).ok().and_then(|inode| inode.rare.as_ref()?.claimed.clone());
        match claimed {
            Some(from) => self.give_back((parent, cookie), ino, &from),
            None => self.remove_whatever(parent, cookie),
        }
    }

    /// What was moved out of a `queue` belongs to the session that did it, until it is removed or
    /// moved on.
    pub fn claim(&mut self, from: &End, to: &End, moved: Ino) {
        if !self.tree.is_claim(from.parent, to.parent) {
            return;
        }
        let Ok((cookie, _)) = self.entry(to.parent, &to.name) else { return };
        self.give_to_session(to.parent, cookie, moved);
        let from = Box::new((from.parent, from.name.clone()));
        self.inode_of(moved).rare_mut(|rare| rare.claimed = Some(from));
    }

    /// To its place in the queue; if that is taken by now, to one beside it. Where there is no
    /// queue any more, it stays where it is and is nobody's.
    fn give_back(&mut self, (parent, cookie): (Ino, Cookie), ino: Ino, from: &(Ino, Name)) {
        let (queue, name) = (from.0, &from.1);
        let beside: Name =
            [&name[..name.len().min(200)], format!(".{ino}").as_bytes()].concat().into();
        let free = |name: &&Name| {
            let queue = self.living_directory(queue);
            queue.is_ok_and(|queue| queue.entries.find(name).is_none())
        };
        let place = [name, &beside].into_iter().find(free).cloned();
        let is_below = self.is_within(queue, ino) != Ok(false);
        let (is_directory, from) = (self.directory(ino).is_ok(), self.end_at(parent, cookie));
        match place {
            Some(name) if !is_below => {
                let found = Found { cookie, ino, is_directory };
                self.carry_over(&from, found, &End { parent: queue, name }, None);
            }
            _ if self.living_directory(parent).is_err() => self.remove_whatever(parent, cookie),
            _ => {
                self.disown_entry(parent, cookie);
                self.change(Change::Attributes { ino });
            }
        }
    }

    fn end_at(&self, parent: Ino, cookie: Cookie) -> End {
        let entries = self.directory(parent).map(|directory| &directory.entries);
        let entry = entries.ok().and_then(|entries| entries.get(cookie));
        End { parent, name: entry.expect(ENTRY).name.as_bytes().into() }
    }
}

impl Tree {
    /// On which terms something comes to `to`, moved there from `from` if it is not new. What is
    /// claimed belongs to the process that does it.
    pub fn terms_of_new(&self, from: Option<Ino>, to: Ino) -> Terms {
        let is_claim = from.is_some_and(|from| self.is_claim(from, to));
        let terms = self.terms(to).unwrap_or_default();
        Terms { bound: terms.bound || is_claim, ..terms }
    }

    /// Whether a move between these directories is one.
    fn is_claim(&self, from: Ino, to: Ino) -> bool {
        self.role(from) == Some(Role::Queue) && self.role(to) != Some(Role::Queue)
    }

    /// The directory [`CLAIMED`], if this is a queue that has one.
    pub fn claims_of(&self, queue: Ino) -> Option<Ino> {
        let claimed =
            (self.role(queue)? == Role::Queue).then(|| self.lookup(queue, CLAIMED.as_bytes()));
        claimed?.ok().filter(|it| self.role(*it) == Some(Role::Plain))
    }

    /// Whether this is the directory [`CLAIMED`] of a queue.
    pub fn takes_claims(&self, directory: Ino) -> bool {
        self.parent(directory).and_then(|queue| self.claims_of(queue)) == Some(directory)
    }

    fn role(&self, directory: Ino) -> Option<Role> {
        Some(self.inodes.get(directory)?.directory()?.state.role)
    }

    /// The entries of a session that have a lease.
    pub fn leased(&self, session: SessionId) -> Vec<Leased> {
        let Some(session) = self.sessions.get(session) else { return Vec::new() };
        let places = session.ephemerals.iter().map(|(place, ())| place);
        let leased = places.filter_map(|(parent, cookie)| {
            let directory = self.inodes.get(parent)?.directory()?;
            let lease = directory.state.terms.lease;
            let ino = (lease > 0).then(|| directory.entries.get(cookie))??.ino;
            Some(Leased { ino, renewed: self.inodes.get(ino)?.ctime, lease })
        });
        leased.collect()
    }

    /// What a name means, and the session that it goes with, if it does.
    pub fn owned(&self, parent: Ino, name: &[u8]) -> Option<(Ino, SessionId)> {
        let directory = self.inodes.get(parent)?.directory()?;
        let (cookie, ino) = directory.entries.find(name)?;
        Some((ino, *directory.owners.get(cookie)?))
    }

    /// Where an inode has entries that go with a session, and with which.
    fn owned_entries(&self, ino: Ino) -> impl Iterator<Item = ((Ino, Cookie), SessionId)> {
        let homes = self.inodes.get(ino).into_iter().flat_map(|inode| inode.homes());
        let near = homes.filter_map(move |home| {
            let (parent, (first, end)) = (home.parent()?, home.cookies());
            let directory = self.inodes.get(parent)?.directory()?;
            let near = directory.owners.from(first).take_while(move |(cookie, _)| *cookie < end);
            let is_it = move |cookie| directory.entries.get(cookie).is_some_and(|it| it.ino == ino);
            let its = near.filter(move |(cookie, _)| is_it(*cookie));
            Some(its.map(move |(cookie, owner)| ((parent, cookie), *owner)))
        });
        near.flatten()
    }
}
