//! A check of the tree's invariants, for tests, the simulator and imports.

use super::inode::{Body, Inode};
use super::{Ino, Tree};
use crate::limits::DEPTH_MAX;
use std::collections::BTreeMap;

impl Tree {
    /// Verifies the invariants of links, directories, tickets, sessions and usage counters. Walks
    /// the whole tree.
    ///
    /// # Errors
    /// A description of the first violation.
    pub fn check(&self) -> Result<(), String> {
        let names = self.count_names()?;
        for (ino, inode) in self.inodes.iter() {
            self.check_links(ino, inode, names.get(&ino).copied().unwrap_or(0))?;
            self.check_directory(ino, inode)?;
        }
        self.check_sessions()?;
        self.check_znodes()?;
        self.check_writers()?;
        self.check_ledger()?;
        self.locks.check_counts()?;
        self.check_usage()
    }

    /// Verifies all directory entries and returns the number of names of each inode.
    fn count_names(&self) -> Result<BTreeMap<Ino, u32>, String> {
        let mut names = BTreeMap::new();
        for (parent, inode) in self.inodes.iter() {
            let Some(directory) = inode.directory() else { continue };
            for (cookie, entry) in directory.entries.after(0) {
                let name = entry.name.as_bytes();
                if directory.entries.find(name) != Some((cookie, entry.ino)) {
                    return Err(format!(
                        "an entry of directory {parent} is listed but lookup does not find it"
                    ));
                }
                if !self.inodes.contains(entry.ino) {
                    return Err(format!(
                        "an entry of directory {parent} refers to missing inode {}",
                        entry.ino
                    ));
                }
                *names.entry(entry.ino).or_insert(0) += 1;
            }
        }
        Ok(names)
    }

    fn check_links(&self, ino: Ino, inode: &Inode, names: u32) -> Result<(), String> {
        let orphan = self.orphans.contains(ino);
        let is_hidden_ticket = names == 0 && !orphan && self.locks.ticket(ino).is_some();
        let expected = match inode.directory() {
            None => names + u32::from(is_hidden_ticket),
            Some(_) if names == 0 && ino != Ino::ROOT => 0,
            Some(directory) => {
                let entries = directory.entries.after(0);
                let is_directory = |ino| self.inodes.get(ino).is_some_and(Inode::is_directory);
                2 + entries.filter(|(_, entry)| is_directory(entry.ino)).count() as u32
            }
        };
        if inode.links != expected {
            return Err(format!("inode {ino} has link count {}, expected {expected}", inode.links));
        }
        if orphan != (inode.links == 0) {
            return Err(format!(
                "inode {ino} has link count {}, but its orphan flag is {orphan}",
                inode.links
            ));
        }
        let found = self.path(ino).and_then(|path| self.at_path(&path));
        let is_too_deep = found.is_none() && self.above(ino).nth(DEPTH_MAX).is_some();
        let has_path = names > 0 && !is_too_deep || ino == Ino::ROOT;
        // Inodes below a removed directory have names but no path.
        if found != has_path.then_some(ino) && (found.is_some() || self.dirs_to_empty.is_empty()) {
            return Err(format!(
                "inode {ino} has {names} names, but its path resolves to {found:?}"
            ));
        }
        if inode.is_directory() && names > 1 {
            return Err(format!("directory {ino} has {names} names"));
        }
        Ok(())
    }

    fn check_directory(&self, ino: Ino, inode: &Inode) -> Result<(), String> {
        let Some(directory) = inode.directory() else { return Ok(()) };
        let mut ancestor = ino;
        for _ in 0..=self.inodes.len() {
            match self.parent(ancestor) {
                Some(Ino::ROOT) => return self.check_tickets(ino),
                Some(_) if self.dirs_to_empty.contains(ancestor) => return self.check_tickets(ino),
                Some(parent) if parent != ancestor => ancestor = parent,
                _ => break,
            }
        }
        if inode.links == 0 && directory.entries.is_empty() {
            return Ok(());
        }
        Err(format!("directory {ino} is not connected to the root"))
    }

    /// Checks that the entries of a `lock` directory are exactly the first ticket of each name.
    fn check_tickets(&self, ino: Ino) -> Result<(), String> {
        let Some(directory) = self.inodes.get(ino).and_then(Inode::directory) else {
            return Ok(());
        };
        let mut first_tickets = BTreeMap::new();
        let mut tickets = 0;
        for (_, name, ticket) in self.locks.tickets_after(ino, 0) {
            first_tickets.entry(&**name).or_insert(ticket);
            tickets += 1;
        }
        let hidden = directory.hidden.len();
        if !directory.state.role.has_tickets() {
            let is_valid = tickets == 0 && hidden == 0;
            return if is_valid {
                Ok(())
            } else {
                Err(format!("directory {ino} has tickets but is not a lock directory"))
            };
        }
        let data_file = self.znodes().data_file(ino);
        let entries = directory.entries.after(0).filter(|(_, entry)| Some(entry.ino) != data_file);
        let visible: BTreeMap<_, _> =
            entries.map(|(_, entry)| (entry.name.as_bytes(), entry.ino)).collect();
        if visible != first_tickets {
            return Err(format!(
                "lock directory {ino} lists {visible:?}, but its first tickets are {first_tickets:?}"
            ));
        }
        if visible.len() + hidden != tickets {
            return Err(format!("lock {ino} has {tickets} tickets, {hidden} of them hidden"));
        }
        Ok(())
    }

    /// Checks that every ephemeral entry, orphan reference and lock belongs to a known session, and
    /// that the indexes in both directions agree.
    fn check_sessions(&self) -> Result<(), String> {
        for (session, record) in self.sessions.iter().chain(self.ended_sessions.iter()) {
            for ((parent, cookie), ()) in record.ephemerals.iter() {
                let directory = self.inodes.get(parent).and_then(Inode::directory);
                let owner = directory.and_then(|directory| directory.owners.get(cookie).copied());
                let exists = directory.is_some_and(|found| found.entries.get(cookie).is_some());
                if owner != Some(session) || !exists {
                    return Err(format!(
                        "session {session} lists an ephemeral entry of directory {parent} that \
                         it does not own"
                    ));
                }
            }
        }
        let owned = self.inodes.iter().filter_map(|(_, inode)| inode.directory());
        let owned: usize = owned.map(|directory| directory.owners.len()).sum();
        let sessions = self.sessions.iter().chain(self.ended_sessions.iter());
        let known: usize = sessions.map(|(_, session)| session.ephemerals.len()).sum();
        if owned != known {
            return Err(format!("{owned} entries have an owner, but sessions own {known}"));
        }
        let is_known = |session| self.host_or_address(session).is_some();
        let mut open_in = BTreeMap::new();
        for ((session, ino), ()) in self.open_orphans.iter() {
            if !is_known(session) {
                return Err(format!("orphan {ino} is open in a session that does not exist"));
            }
            *open_in.entry(ino).or_insert(0) += 1;
        }
        for (ino, orphan) in self.orphans.iter() {
            let open = open_in.remove(&ino).unwrap_or(0);
            let is_awaited = self.dirs_to_empty.contains(ino)
                || self.is_kept_by_holds(ino)
                || self.watermarks.pending.contains((orphan.unlinked_at, ino));
            if orphan.open_count != open || (open == 0 && !is_awaited) {
                return Err(format!(
                    "orphan {ino} has open count {}, but is open in {open} sessions",
                    orphan.open_count
                ));
            }
        }
        if let Some(ino) = self
            .dirs_to_empty
            .iter()
            .map(|(ino, _)| ino)
            .chain(open_in.into_keys())
            .chain(self.pending_orphans(0).map(|orphan| orphan.ino))
            .find(|ino| !self.orphans.contains(*ino))
        {
            return Err(format!("inode {ino} is open or pending deletion, but is not an orphan"));
        }
        let stray = self
            .locks
            .all()
            .into_iter()
            .find(|lock| !is_known(lock.session) || !self.inodes.contains(lock.ino));
        stray.map_or(Ok(()), |lock| {
            Err(format!("a lock on inode {} has no session or no inode", lock.ino))
        })
    }

    fn check_usage(&self) -> Result<(), String> {
        let mut bytes = self.znodes.stored();
        for (ino, inode) in self.inodes.iter() {
            bytes += inode.stored() + self.writers.reserved_in(ino);
            if let Body::Directory(directory) = &inode.body {
                let names = directory.entries.after(0);
                bytes += names.map(|(_, entry)| entry.name.as_bytes().len() as u64).sum::<u64>();
            }
            if self.fenced.contains(ino) != self.fence(ino).is_some() {
                return Err(format!("the fence index disagrees with inode {ino}"));
            }
            if ino.0 >= self.next_ino {
                return Err(format!("inode {ino} exists but its number was never allocated"));
            }
        }
        if bytes != self.bytes {
            return Err(format!("the tree counts {} bytes but has {bytes}", self.bytes));
        }
        Ok(())
    }
}
