//! By which way a thread has come to a file of a queue whose files are claimed by `open`.
//!
//! OPEN names an inode, and no path. By the time it comes, another worker may have claimed the
//! file, done it and put it elsewhere. So the kernel keeps no name of such a queue, and LOOKUP
//! notes for each thread what it was shown there.

use crate::tree::{Ino, Name, Tree};
use fuser::Errno;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Threads that are remembered at least, and half as many as at most.
const THREADS: usize = 4096;

/// What each thread has looked up last in such a queue: of the newer ones, and of the older.
#[derive(Default)]
pub struct Walks(Mutex<[BTreeMap<u32, Walk>; 2]>);

struct Walk {
    ino: Ino,
    /// The queue and the name by which it came there, if it did.
    entry: Option<(Ino, Name)>,
    /// It was answered ESTALE, which the kernel hides once.
    is_second: bool,
}

/// What an `open` for reading means.
pub enum Opening {
    Plain,
    Claim(Claim),
    Fails(Errno),
}

/// An entry, and the directory that it is moved to.
pub struct Claim {
    pub queue: Ino,
    pub name: Name,
    pub claimed: Ino,
}

impl Walks {
    /// LOOKUP: a thread is shown `ino` under this name.
    pub fn found(&self, tree: &Tree, thread: u32, (parent, name): (Ino, &[u8]), ino: Ino) {
        if tree.claims_of(parent).is_some() && tree.parent(ino).is_none() {
            let is_second = self.take(thread, ino).is_some_and(|walk| walk.is_second);
            self.note(thread, Walk { ino, entry: Some((parent, name.into())), is_second });
        } else if let Some(walk) = self.take(thread, ino).filter(|walk| walk.is_second) {
            self.note(thread, Walk { entry: None, ..walk });
        }
    }

    /// OPEN. Where the way that a thread has come is in doubt, ESTALE has it go that way again.
    pub fn opening(&self, tree: &Tree, thread: u32, ino: Ino) -> Opening {
        let directory = tree.directory_of(ino);
        let is_queued = directory.is_some_and(|it| tree.claims_of(it).is_some());
        let walk = self.take(thread, ino);
        if thread == 0 {
            return if is_queued { Opening::Fails(Errno::EPERM) } else { Opening::Plain };
        }
        let is_second = walk.as_ref().is_some_and(|walk| walk.is_second);
        match walk.and_then(|walk| walk.entry) {
            Some((queue, name)) => match tree.claims_of(queue) {
                Some(claimed) if tree.lookup(queue, &name) == Ok(ino) => {
                    return Opening::Claim(Claim { queue, name, claimed });
                }
                _ if is_second => return Opening::Fails(Errno::ENOENT),
                _ => {}
            },
            None if is_second => return Opening::Plain,
            None if is_queued || directory.is_some_and(|it| tree.takes_claims(it)) => {}
            None => return Opening::Plain,
        }
        self.note(thread, Walk { ino, entry: None, is_second: true });
        Opening::Fails(Errno::ESTALE)
    }

    fn note(&self, thread: u32, walk: Walk) {
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= THREADS {
            *older = std::mem::take(newer);
        }
        older.remove(&thread);
        newer.insert(thread, walk);
    }

    fn take(&self, thread: u32, ino: Ino) -> Option<Walk> {
        let mut all = self.0.lock();
        let some = all.iter_mut().find(|it| it.get(&thread).is_some_and(|walk| walk.ino == ino))?;
        some.remove(&thread)
    }
}
