//! [`Viewer`]: which subtrees one connection gets.
//!
//! A process can ask for less than its token lets it read. It then gets more when it needs more:
//! what the symbolic links on its paths lead to, and the files that it locks, wherever they move.
//! Both follow from the tree alone, so they hold on the process's next replica too.

use super::outline::Detail;
use crate::tree::meta::scope::{SCOPE_PATHS_MAX, are_within_limits, is_within};
use crate::tree::{Name, Reach, Subtrees, Tree};
use bincode::{Decode, Encode};
use std::slice;
use std::sync::Arc;

/// The most paths that a process can ask for.
pub(crate) const WANTED_PATHS_MAX: usize = SCOPE_PATHS_MAX;

/// A host that gets a projection.
#[derive(Clone)]
pub(crate) struct Viewer {
    pub token: u64,
    /// The number of its certificate, which names its sessions.
    pub certificate: u64,
    pub subtrees: Arc<Subtrees>,
    /// Set while it gets less than it may read.
    pub narrowed: Option<Arc<Narrowed>>,
}

/// What a process asks for. The order of the fields is part of the wire format.
#[derive(Debug, Encode, Decode)]
pub(crate) struct Wanted {
    /// Each name follows a slash. A path may be below another. See also [`Detail::request`].
    pub paths: Vec<String>,
    /// The client of its sessions. Other processes share its certificate.
    pub client: Name,
}

pub(crate) struct Narrowed {
    allowed: Arc<Subtrees>,
    wanted: Wanted,
}

impl Wanted {
    pub fn is_within_limits(&self) -> bool {
        are_within_limits(&self.paths)
    }
}

impl Viewer {
    /// Returns a viewer that has nothing until it is [widened](Tree::widened).
    pub(super) fn narrowed_to(self, wanted: Wanted) -> Viewer {
        let narrowed = Arc::new(Narrowed { allowed: self.subtrees, wanted });
        Viewer { subtrees: Arc::new(Subtrees::new([""; 0])), narrowed: Some(narrowed), ..self }
    }

    pub(super) fn is_narrowed_by(&self, client: &Name) -> bool {
        self.narrowed.as_ref().is_some_and(|it| it.wanted.client == *client)
    }

    /// Returns what it may read, if it gets less.
    pub(super) fn allowed(&self) -> Option<&Subtrees> {
        self.narrowed.as_ref().map(|it| &*it.allowed)
    }
}

impl Tree {
    /// Returns the viewer with the subtrees that it needs now, or `None` if it has them all.
    pub(super) fn widened(&self, viewer: &Viewer) -> Option<Viewer> {
        let narrowed = viewer.narrowed.as_ref()?;
        let Some(mut needed) = self.needed_by(narrowed).filter(|it| are_within_limits(it)) else {
            return Some(Viewer { subtrees: narrowed.allowed.clone(), narrowed: None, ..*viewer });
        };
        if needed.iter().all(|path| viewer.subtrees.reach(path.as_bytes()) == Reach::Inside) {
            return None;
        }

        if narrowed.wanted.paths.iter().any(|it| Detail::parse(it).1 != Detail::Whole) {
            needed.extend(self.last_pending_free(&narrowed.allowed));
        }
        Some(Viewer { subtrees: Arc::new(Subtrees::new(needed)), ..viewer.clone() })
    }

    /// Returns the paths and marks that a process needs, or `None` if they cannot be named.
    fn needed_by(&self, Narrowed { allowed, wanted }: &Narrowed) -> Option<Vec<String>> {
        let mut needed = Vec::new();
        for request in &wanted.paths {
            let (path, detail) = Detail::parse(request);
            for (path, detail) in self.follow_links(path, detail, allowed)? {
                needed.extend(self.readable_parts(&path, detail, allowed));
            }
        }

        let mut locked = self.paths_locked_by(&wanted.client);
        locked.retain(|path| allowed.reach(path) == Reach::Inside);
        for path in locked {
            needed.push(String::from_utf8(path).ok()?);
        }
        Some(Subtrees::new(needed).paths().map(String::from).collect())
    }

    /// Returns where `path` leads, and the entries that show the way. Behind a link, those include
    /// the last directory, whose role decides about a change. Follows only readable links.
    fn follow_links(
        &self,
        path: &str,
        detail: Detail,
        allowed: &Subtrees,
    ) -> Option<Vec<(String, Detail)>> {
        let names = |path: &str| Vec::from_iter(path.rsplit('/').map(String::from));
        let parent = |path: &str| path.rsplit_once('/').map_or("", |it| it.0).to_owned();
        let mut pending = names(path);
        let mut current = String::new();
        let mut way = Vec::new();

        // The limits also end a loop of links.
        while way.len() <= WANTED_PATHS_MAX && are_within_limits(slice::from_ref(&current)) {
            let Some(name) = pending.pop() else {
                way.extend((!way.is_empty()).then(|| (parent(&current), Detail::Entry)));
                way.push((current, detail));
                return Some(way);
            };
            match &*name {
                "" | "." => continue,
                ".." => {}
                name => {
                    current = format!("{current}/{name}");
                    let is_readable = allowed.reach(current.as_bytes()) == Reach::Inside;
                    let found = self.at_path(current.as_bytes()).filter(|_| is_readable);
                    let Some(Ok(target)) = found.map(|ino| self.symlink_target(ino)) else {
                        continue;
                    };

                    if target.starts_with(b"/") {
                        way.push((current, Detail::Entry));
                        return Some(way);
                    }
                    pending.extend(names(str::from_utf8(&target).ok()?));
                }
            }

            let above = parent(&current);
            way.push((std::mem::replace(&mut current, above), Detail::Entry));
        }
        None
    }

    /// Returns the paths or marks for as much of `path` as lies within `allowed`.
    fn readable_parts(&self, path: &str, detail: Detail, allowed: &Subtrees) -> Vec<String> {
        if allowed.reach(path.as_bytes()) != Reach::Inside {
            let detail = if detail == Detail::Listing { Detail::Entry } else { detail };
            let tops = allowed.paths().filter(|top| is_within(top.as_bytes(), path.as_bytes()));
            return tops.map(|top| detail.mark(top)).collect();
        }

        // Only its locks tell the order and the holders of a directory's tickets.
        let found = self.at_path(path.as_bytes()).and_then(|ino| self.attributes(ino));
        let has_tickets = found.is_some_and(|it| it.role.has_tickets());
        vec![if has_tickets { path.to_owned() } else { detail.mark(path) }]
    }

    /// Returns the mark of the removed file that will be freed last. A change that a quota refuses
    /// waits for the pending frees that its process sees.
    fn last_pending_free(&self, allowed: &Subtrees) -> Option<String> {
        let pending = self.pending_frees().filter_map(|ino| self.orphans.get(ino));
        let paths = pending.filter_map(|it| Some((it.unlinked_at, it.path.as_deref()?)));
        let (_, path) = paths.filter(|(_, path)| allowed.reach(path) == Reach::Inside).max()?;

        Some(Detail::Entry.mark(str::from_utf8(path).ok()?))
    }

    /// Returns all paths of the files and directories whose locks a client holds or waits for.
    fn paths_locked_by(&self, client: &Name) -> Vec<Vec<u8>> {
        let sessions = self.locks.counts().map(|(session, _)| session);
        let own = sessions.filter(|id| self.client_of(*id).is_some_and(|(_, name)| name == client));

        own.flat_map(|id| self.locks.queues_of(id)).flat_map(|ino| self.paths_of(ino)).collect()
    }
}
