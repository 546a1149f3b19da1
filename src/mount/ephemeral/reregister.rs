//! Creates an entry of a lost session again, from its copy.
//!
//! The entry is built under a hidden name in its directory, and then renamed without replacing. So
//! it is never seen incomplete, and an unfinished one ends with the session. All of it blocks.

use super::Ephemerals;
use super::bindings::{Entry, Occupant};
use super::copy::{EntryCopy, NodeCopy};
use crate::cluster::Failure;
use crate::tree::{
    Command, Create, Ino, Refusal, RenameMode, Reply, SessionId, SetAttributes, Write,
    WritePosition, Xattr, XattrMode,
};
use crate::util::oneshot;
use crate::util::threads::Shutdown;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The delay between attempts while there is no quorum.
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Ephemerals {
    /// Creates the entry in `session`, or drops its binding if the cluster refuses it. Fails if a
    /// later attempt may succeed.
    pub(super) fn reregister(
        self: &Arc<Self>,
        session: SessionId,
        entry: &Entry,
    ) -> Result<(), Failure> {
        let bound = self.bound.lock();
        let binding = bound.entries.get(entry).filter(|it| it.occupant.session != session);
        let Some(binding) = binding.filter(|_| !bound.is_handed_over) else { return Ok(()) };
        let Some(copy) = binding.copy.clone() else { return Ok(()) };
        let lost = binding.occupant;
        drop(bound);

        let name = format!(".reregister-{}-{}", session.0, lost.ino.0);
        let hidden = Entry { parent: entry.parent, name: name.into_bytes().into() };
        // The previous daemon may have begun this.
        self.discard(session, &hidden)?;

        self.core.invalidation.indeterminate.begin_unrequested();
        let built = self.build(session, &hidden, &copy);
        let result = built.and_then(|new| self.publish(&hidden, entry, lost, new));
        self.core.invalidation.indeterminate.end_unrequested();

        self.settle(session)?;
        self.discard(session, &hidden)?;
        let is_missing = self.reconcile_entry(entry);
        let occupant = self.bound.lock().entries.get(entry).map(|binding| binding.occupant);
        if let Some(new) = built.ok().filter(|new| occupant != Some(*new)) {
            // The process may have exited while the rename was in flight.
            self.end_entry(entry.clone(), new);
        }

        let path = entry.shown(&self.core.cluster.tree());
        match result {
            Ok(()) => log::info!("reregistered {path}"),
            Err(_) if !is_missing => {}
            Err(Failure::Refused(refusal)) if !is_transient(refusal) => {
                let error = io::Error::from_raw_os_error(refusal.errno());
                log::warn!("cannot reregister {path}: {error}");
                self.update(|bound| {
                    if bound.entries.get(entry).is_some_and(|binding| binding.occupant == lost) {
                        bound.remove(entry);
                    }
                });
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    /// Updates the entry's binding from the tree. Returns whether it must be created again.
    pub(super) fn reconcile_entry(self: &Arc<Self>, entry: &Entry) -> bool {
        self.update(|bound| bound.reconcile(entry, &self.core.cluster.tree()))
    }

    /// Waits until the session's failed commands can no longer take effect, and the bindings have
    /// followed every change that was committed before this call.
    pub(super) fn settle(&self, session: SessionId) -> Result<(), Failure> {
        self.commit_idempotent(session, &Command::LetGo { inodes: Vec::new() })?;

        let zxid = self.core.cluster.tree().zxid();
        let watermark = &self.core.invalidation.watermark;
        let visible = oneshot::call(|done| watermark.after(zxid, Box::new(move || done(()))));
        Shutdown::current().recv(&visible).ok_or(Failure::Stopping)
    }

    /// Submits a command until it is answered or the session ends.
    fn commit_idempotent(&self, session: SessionId, command: &Command) -> Result<(), Failure> {
        loop {
            match self.core.cluster.submit_and_wait(session, command.clone()) {
                Err(Failure::NoQuorum | Failure::Unknown)
                    if Shutdown::current().sleep(RETRY_DELAY) => {}
                answer => return answer.map(drop),
            }
        }
    }

    /// Removes an unfinished entry, if there is one.
    fn discard(&self, session: SessionId, hidden: &Entry) -> Result<(), Failure> {
        let found = hidden.occupant(&self.core.cluster.tree());
        found.filter(|found| found.session == session).map_or(Ok(()), |Occupant { ino, .. }| {
            self.commit_idempotent(session, &Command::EndEphemeral { ino, unrenewed: false })
        })
    }

    /// Creates the inodes of `copy` at and below `top`.
    fn build(
        &self,
        session: SessionId,
        top: &Entry,
        copy: &EntryCopy,
    ) -> Result<Occupant, Failure> {
        let mut created: Vec<Ino> = Vec::new();
        for node in &copy.nodes {
            let entry = match &node.place {
                Some(place) => Entry { parent: created[place.directory], name: place.name.clone() },
                None => top.clone(),
            };
            created.push(self.build_node(session, entry, node)?);
        }

        // Xattrs come last, because a role changes what a create does.
        for (node, &ino) in copy.nodes.iter().zip(&created) {
            for Xattr { name, value } in node.xattrs.iter().cloned() {
                let command = Command::SetXattr { ino, name, value, how: XattrMode::Set };
                self.core.cluster.submit_and_wait(session, command)?;
            }
        }
        Ok(Occupant { ino: created[0], session })
    }

    fn build_node(
        &self,
        session: SessionId,
        Entry { parent, name }: Entry,
        copy: &NodeCopy,
    ) -> Result<Ino, Failure> {
        let commit = |command| self.core.cluster.submit_and_wait(session, command);
        let NodeCopy { mode, uid, gid, .. } = *copy;
        let node = copy.node.clone();
        let create = Create { parent, name, node, mode, uid, gid, ticket: None, wait: false };
        let Reply::Created { ino, .. } = commit(Command::Create(create))? else {
            // The directory has just been given another role.
            return Err(Failure::Refused(Refusal::Invalid));
        };

        // A set-group-ID directory passes on its group and that bit.
        let created = self.core.cluster.tree().attributes(ino);
        if created.is_some_and(|created| created.gid != gid || created.mode != mode) {
            let set = SetAttributes { mode: Some(mode), gid: Some(gid), ..Default::default() };
            commit(Command::SetAttributes { ino, set })?;
        }

        if !copy.data.is_empty() {
            let data = copy.data[..].into();
            let place = WritePosition::At(0);
            commit(Command::Write(Write { ino, place, data, clear_set_id: false }))?;
        }
        Ok(ino)
    }

    /// Renames `new` from `hidden` to `entry`, if that is still bound to `lost`.
    fn publish(
        &self,
        hidden: &Entry,
        entry: &Entry,
        lost: Occupant,
        new: Occupant,
    ) -> Result<(), Failure> {
        let mut bound = self.bound.lock();
        if bound.is_handed_over {
            return Err(Failure::Stopping);
        }
        let binding = bound.entries.get_mut(entry).filter(|binding| binding.occupant == lost);
        binding.ok_or(Failure::Refused(Refusal::Stale))?.successor = Some(new);
        drop(bound);

        let rename = Command::Rename {
            from: hidden.parent,
            name: hidden.name.clone(),
            to: entry.parent,
            new_name: entry.name.clone(),
            how: RenameMode::Claim(new.ino),
        };
        self.core.cluster.submit_and_wait(new.session, rename).map(drop)
    }
}

/// Returns whether another attempt may succeed. The hidden entry can be removed under this one, for
/// example by a short lease.
fn is_transient(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::NoSpace
            | Refusal::OVER_QUOTA
            | Refusal::NotFound
            | Refusal::Stale
            | Refusal::GivenUp
    )
}
