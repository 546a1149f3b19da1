//! Collects before-images while an entry is applied, and turns them into its [`Record`].

use super::buffer::RecordBuffer;
use super::record::{Actor, Record, Step, User};
use crate::tree::inode::content::Content;
use crate::tree::inode::{Body, Inode};
use crate::tree::level::HISTORY_LEVEL;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::types::name::EntryName;
use crate::tree::watchers::RECORD_XATTR;
use crate::tree::znodes::{Credentials, Operation};
use crate::tree::{Command, Ino, SessionId, Tree, Write, WritePosition, Zxid};

/// The capacity that the lists of steps keep between entries.
const KEPT_STEPS: usize = 256;
/// A rough size of the chunks that a clone of the tree keeps after the tree has changed them.
const UNSHARED_BYTES: u64 = 64 << 10;

/// The tree's part of the history. It is not replicated.
#[derive(Default)]
pub(in crate::tree) struct Journal {
    recording: Option<Box<Recording>>,
    /// No entry after this one was an erasure.
    last_erasure: Zxid,
}

#[derive(Default)]
struct Recording {
    /// The current entry's steps for directory entries and slots, oldest first.
    steps: Vec<Step>,
    /// The current entry's user and series, if its command names them.
    user: Option<User>,
    series: Option<u64>,
    is_positioned_write: bool,
    /// Whether the entry updates a watcher's record. One change can cause thousands of those.
    is_skipped: bool,
    /// An empty list, which each record reuses for its steps.
    spare_steps: Vec<Step>,
    records: RecordBuffer,
    erasures: Vec<Erasure>,
}

/// An applied erasure, which the owner of the stored records must carry out.
pub(crate) struct Erasure {
    pub path: Vec<u8>,
    /// The tree at the erasure's entry.
    pub tree: Tree,
}

impl Erasure {
    /// Returns about how many bytes of memory the erasure keeps in use. A clone's lists of chunks
    /// take at most about a byte per inode.
    pub fn weight(&self) -> u64 {
        UNSHARED_BYTES + self.tree.usage().inodes + self.path.len() as u64
    }
}

impl Journal {
    /// Returns the journal of a tree that is loaded at `zxid`, and may have missed an erasure.
    pub fn starting_after(zxid: Zxid) -> Journal {
        Journal { recording: None, last_erasure: zxid }
    }
}

/// A clone does not record.
impl Clone for Journal {
    fn clone(&self) -> Journal {
        Journal::starting_after(self.last_erasure)
    }
}

impl Tree {
    /// Makes later entries yield records. The caller must collect them with [`Tree::take_records`].
    pub(crate) fn start_recording(&mut self) {
        self.journal.recording = Some(Box::default());
        self.inodes.start_tracking();
        self.znodes.nodes.start_tracking();
    }

    /// Appends the records and erasures since the last call to the two lists.
    pub(crate) fn take_records(&mut self, records: &mut RecordBuffer, erasures: &mut Vec<Erasure>) {
        if let Some(recording) = &mut self.journal.recording {
            records.append(&mut recording.records);
            erasures.append(&mut recording.erasures);
        }
    }

    /// Returns a zxid that changes whenever a past tree may have lost files to an erasure.
    pub(crate) fn last_erasure(&self) -> Zxid {
        self.journal.last_erasure
    }

    /// Sets the current entry's [`Actor::user`] and [`Actor::series`].
    pub(super) fn note_user(&mut self, user: impl FnOnce() -> User, series: Option<u64>) {
        if let Some(recording) = &mut self.journal.recording {
            (recording.user, recording.series) = (Some(user()), series);
        }
    }

    /// Notes the user of a ZooKeeper update. A session's deletions form a series.
    pub(in crate::tree) fn note_zookeeper_update(&mut self, by: &Credentials, steps: &[Operation]) {
        let only_deletes = steps.iter().all(|step| matches!(step, Operation::Delete { .. }));
        self.note_user(|| User::ZooKeeper(by.login()), only_deletes.then_some(0));
    }

    /// Notes the user of a followed transaction. ZooKeeper does not tell the client's login.
    pub(in crate::tree) fn note_followed_update(&mut self) {
        self.note_user(|| User::ZooKeeper("ensemble".into()), None);
    }

    /// Notes the user of a graft. All edits from one source form a series, distinct from any pid.
    pub(in crate::tree) fn note_graft(&mut self, uid: u32, source: Zxid) {
        self.note_user(|| User::Uid(uid), Some(!source));
    }

    /// Notes what the record needs to know about a command. The outermost command determines the
    /// user, unless it calls [`Tree::note_user`].
    pub(in crate::tree) fn note_command(&mut self, command: &Command) {
        let is_skipped = matches!(command, Command::SetXattr { ino, name, .. }
            if **name == *RECORD_XATTR && self.ends_with_session(*ino));
        let Some(recording) = &mut self.journal.recording else { return };
        recording.is_skipped = is_skipped;
        recording.is_positioned_write =
            matches!(command, Command::Write(Write { place: WritePosition::At(_), .. }));

        recording.user.get_or_insert_with(|| match command {
            Command::Create(create) => User::Uid(create.uid),
            Command::JoinQueue { create, .. } => User::Uid(create.uid),
            Command::Replace(_) => User::Uid(0),
            _ if self.level >= HISTORY_LEVEL && command.takes_author() => User::Uid(0),
            _ => User::Unknown,
        });
    }

    /// Notes that a name is about to be added.
    pub(in crate::tree) fn note_unused_name(&mut self, parent: Ino, name: &[u8]) {
        if let Some(recording) = &mut self.journal.recording {
            recording.steps.push(Step::Entry {
                parent,
                name: EntryName::new(name),
                ino: None,
                owner: None,
            });
        }
    }

    /// Notes a directory entry that is about to be replaced or removed.
    pub(in crate::tree) fn note_entry(&mut self, parent: Ino, cookie: Cookie) {
        if let Some(recording) = &mut self.journal.recording
            && let Some(directory) = self.inodes.get(parent).and_then(Inode::directory)
            && let Some(entry) = directory.entries.get(cookie)
        {
            let (name, owner) = (entry.name.clone(), directory.owners.get(cookie));
            let (ino, owner) = (Some(entry.ino), owner.copied());
            recording.steps.push(Step::Entry { parent, name, ino, owner });
        }
    }

    /// Notes the slots of a directory, which the lock table is about to change or forget.
    pub(in crate::tree) fn note_slots(&mut self, ino: Ino) {
        if let Some(slots) = self.slots(ino)
            && let Some(recording) = &mut self.journal.recording
        {
            recording.steps.push(Step::Slots {
                ino,
                slots,
                last_ticket: self.locks.last_ticket(ino),
            });
        }
    }

    pub(super) fn note_erasure(&mut self, path: Vec<u8>) {
        self.journal.last_erasure = self.zxid;
        if let Some(mut recording) = self.journal.recording.take() {
            recording.erasures.push(Erasure { path, tree: self.clone() });
            self.journal.recording = Some(recording);
        }
    }

    /// Completes the record of the entry that `session` proposed, unless it changed no file.
    pub(in crate::tree) fn finish_record(&mut self, session: SessionId) {
        let Some(mut recording) = self.journal.recording.take() else { return };
        let mut steps = self.take_steps(&mut recording);
        if std::mem::take(&mut recording.is_skipped) {
            steps.clear();
        }
        let actor = Actor {
            session,
            host: self.host_or_address(session).unwrap_or_default(),
            user: recording.user.take().unwrap_or(User::Unknown),
            series: recording.series.take(),
        };
        let is_positioned_write = std::mem::take(&mut recording.is_positioned_write);
        let mut record =
            Record { zxid: self.zxid, stamp: self.stamp, actor, is_positioned_write, steps };

        if !record.steps.is_empty() || self.journal.last_erasure == self.zxid {
            recording.records.push(&mut record);
        }

        recording.spare_steps = record.steps;
        recording.spare_steps.shrink_to(KEPT_STEPS);
        recording.steps.shrink_to(KEPT_STEPS);
        self.journal.recording = Some(recording);
    }

    /// Returns the steps that revert the current entry.
    fn take_steps(&mut self, recording: &mut Recording) -> Vec<Step> {
        let mut steps = std::mem::take(&mut recording.spare_steps);

        // An entry is restored after its inode, and removed before it.
        recording.steps.reverse();
        let is_held = |ino| self.writers.files.contains(ino);
        let is_linked = |inode: Option<&Inode>| inode.is_some_and(|it| it.links > 0);
        self.inodes.drain(|ino, old, inodes| match old {
            // An unnamed file enters the history with its name.
            None if is_held(ino) && !is_linked(inodes.get(ino)) => {}
            Some(old) if old.links == 0 && is_linked(inodes.get(ino)) => {
                recording.steps.push(Step::Created(ino));
            }
            Some(old) => steps.extend(inode_step(ino, old, inodes.get(ino))),
            None => recording.steps.push(Step::Created(ino)),
        });
        steps.append(&mut recording.steps);

        self.znodes.nodes.drain(|ino, znode, _| steps.push(Step::Znode { ino, znode }));
        steps
    }
}

/// Returns the step that turns `new` back into `inode`, or `None` for an unlinked file.
///
/// A file is recorded in full when it loses its last name, not when it is freed. An erasure in
/// between would otherwise miss its content.
fn inode_step(ino: Ino, mut inode: Inode, new: Option<&Inode>) -> Option<Step> {
    if inode.links == 0 && !inode.is_directory() {
        return None;
    }
    let patch = match (&inode.body, new) {
        (Body::File(old), Some(Inode { body: Body::File(new), links: 1.., .. })) => {
            new.patch_to(old)
        }
        _ => None,
    };
    if patch.is_some() {
        inode.body = Body::File(Content::empty());
    }
    Some(Step::Inode { ino, inode, patch })
}
