//! Takeover of entries in an `ephemeral` directory: writing to an entry makes the writer its owner.
//!
//! Without this, a restarted service would register successfully and then lose its entry when its
//! predecessor's session or process ends.
//!
//! Within one session, only the watched process changes. An entry of another session is renamed to
//! a temporary name and back, because the tree assigns an entry to the session that moves it. If
//! the entry is removed first, the write fails with ESTALE, which makes the kernel retry an `open`.

use super::Ephemerals;
use super::bindings::Entry;
use crate::cluster::Failure;
use crate::mount::Caller;
use crate::mount::handles::Takeover;
use crate::procfs::acting_process::acting_process;
use crate::tree::{
    Attributes, Command, EphemeralOptions, Ino, Name, Refusal, RenameMode, SessionId,
};
use std::sync::Arc;

const STALE: Failure = Failure::Refused(Refusal::Stale);

/// An entry in an `ephemeral` directory that is the only link of its file.
struct EphemeralEntry {
    parent: Ino,
    name: Name,
    owner: SessionId,
    terms: EphemeralOptions,
}

/// The continuation of the operation that needed the takeover.
type OnTakeover = Box<dyn FnOnce(Result<(), Failure>) + Send>;

impl Ephemerals {
    fn ephemeral_entry(&self, ino: Ino) -> Option<EphemeralEntry> {
        let tree = self.core.cluster.tree();
        tree.attributes(ino).filter(|file| file.is_file() && file.links == 1)?;
        let (parent, name) = tree.place(ino)?;
        let (terms, (_, owner)) = (tree.terms(parent)?, tree.owned(parent, name)?);
        Some(EphemeralEntry { parent, name: name.into(), owner, terms })
    }

    /// Returns whether a write to this file may need a takeover. Cheap for all other files.
    pub(crate) fn may_need_takeover(&self, file: &Attributes) -> bool {
        if file.links == 0 {
            return self.has_just_ended(file.ino);
        }
        let is_foreign = |entry: EphemeralEntry| {
            entry.terms.bound || Some(entry.owner) != self.core.last_session()
        };
        // The entry may have ended since `file` was read.
        let has_ended = || {
            self.core.cluster.tree().attributes(file.ino).is_none_or(|current| current.links == 0)
        };
        file.owner != SessionId::NONE
            && self.ephemeral_entry(file.ino).map_or_else(has_ended, is_foreign)
    }

    /// Returns whether the entry belongs to an earlier session of this host, such as the one before
    /// a reboot. Only then does `touch` take it over, because any host may renew a lease.
    pub(crate) fn is_of_former_session(&self, file: &Attributes) -> bool {
        let Some(own) = self.core.cluster.session().filter(|own| *own > file.owner) else {
            return false;
        };
        let tree = self.core.cluster.tree();
        tree.host_of(file.owner).is_some_and(|host| tree.host_of(own) == Some(host))
    }

    /// Transfers the file's entry to this session and, with `--bind process`, to the writing
    /// process.
    pub(crate) fn take_over(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        takeover: Takeover,
        done: OnTakeover,
    ) {
        self.core.with_session(self, caller, self.core.cluster.session(), move |this, session| {
            let session = match session {
                Ok(session) => session,
                Err(failure) => return done(Err(failure)),
            };
            let worker = Arc::clone(this);
            this.core.pending.pool.run(move || {
                let process = takeover.process.or_else(|| acting_process(caller.pid));
                match worker.ephemeral_entry(ino) {
                    Some(entry) if entry.owner != session => {
                        let this = Arc::clone(&worker);
                        let bind: OnTakeover = Box::new(move |moved| match moved {
                            Ok(()) => this.bind_to_writer(ino, process, done),
                            Err(failure) => done(Err(failure)),
                        });
                        worker.move_to_session(caller, session, ino, entry, bind);
                    }
                    _ => worker.bind_to_writer(ino, process, done),
                }
            });
        });
    }

    /// Transfers an entry to `session` by renaming it to a temporary name and back.
    fn move_to_session(
        self: &Arc<Self>,
        caller: Caller,
        session: SessionId,
        ino: Ino,
        EphemeralEntry { parent, name, .. }: EphemeralEntry,
        on_moved: OnTakeover,
    ) {
        let temporary: Name = format!(".takeover-{ino}").into_bytes().into();
        let rename = |name: &Name, new_name: &Name, how| {
            let (name, new_name) = (name.clone(), new_name.clone());
            Command::Rename { from: parent, name, to: parent, new_name, how }
        };
        let away = rename(&name, &temporary, RenameMode::Claim(ino));
        let back = rename(&temporary, &name, RenameMode::Replace);
        self.core.invalidation.indeterminate.begin_unrequested();
        let finish = move |this: &Arc<Ephemerals>, result: Result<(), Failure>| {
            this.core.invalidation.indeterminate.end_unrequested();
            let is_gone = result == Err(Failure::Refused(Refusal::NotFound));
            on_moved(if is_gone { Err(STALE) } else { result });
        };
        self.core.submit(self, caller, Some(session), away, move |this, answer| match answer {
            Ok(_) => this.core.submit(this, caller, Some(session), back, |this, answer| {
                finish(this, answer.map(drop))
            }),
            Err(failure) => finish(this, Err(failure)),
        });
    }

    /// Binds the entry to `process` if its directory has `--bind process`.
    fn bind_to_writer(self: &Arc<Self>, ino: Ino, process: Option<u32>, done: OnTakeover) {
        let Some(EphemeralEntry { parent, name, terms, .. }) = self.ephemeral_entry(ino) else {
            // A file that was moved to another directory is an ordinary one.
            let has_name =
                self.core.cluster.tree().attributes(ino).is_some_and(|file| file.links > 0);
            return done(if has_name { Ok(()) } else { Err(STALE) });
        };
        if !terms.bound {
            return done(Ok(()));
        }
        // The exit of a process outside the daemon's pid namespace cannot be observed.
        let Some(process) = process else {
            return done(Err(Failure::Refused(Refusal::NotPermitted)));
        };
        if self.rebind(&Entry { parent, name }, ino, process) {
            return done(Ok(()));
        }
        // Reply only after the removal, so that the kernel's retry does not find the name again.
        self.core.pending.releases.after((ino, 0), Box::new(move |_| done(Err(STALE))));
    }
}
