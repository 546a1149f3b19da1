//! [`Viewer`]: which subtrees one connection gets.
//!
//! A process can ask for less than its token lets it read. It then gets more when it needs more:
//! everything if a symbolic link is on one of its paths, and the files that it locks, wherever they
//! move. Both follow from the tree alone, so they hold on the process's next replica too.

use crate::tree::meta::scope::are_within_limits;
use crate::tree::{Name, Reach, Subtrees, Tree};
use bincode::{Decode, Encode};
use std::sync::Arc;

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
    /// Each name follows a slash. A path may be below another.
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
    pub(super) fn narrowed_to(self, wanted: Wanted) -> Viewer {
        let subtrees = Arc::new(Subtrees::new(&wanted.paths).intersection(&self.subtrees));
        let narrowed = Arc::new(Narrowed { allowed: self.subtrees, wanted });
        Viewer { subtrees, narrowed: Some(narrowed), ..self }
    }

    pub(super) fn is_narrowed_by(&self, client: &Name) -> bool {
        self.narrowed.as_ref().is_some_and(|it| it.wanted.client == *client)
    }
}

impl Tree {
    /// Returns the viewer with the further subtrees that it needs, or `None` if it needs none.
    pub(super) fn widened(&self, viewer: &Viewer) -> Option<Viewer> {
        let Narrowed { allowed, wanted } = &**viewer.narrowed.as_ref()?;
        let whole = Viewer { subtrees: allowed.clone(), narrowed: None, ..*viewer };
        if wanted.paths.iter().any(|path| self.meets_link(path, allowed)) {
            return Some(whole);
        }

        let mut missing = self.paths_locked_by(&wanted.client);
        missing.retain(|path| {
            allowed.reach(path) == Reach::Inside && viewer.subtrees.reach(path) != Reach::Inside
        });
        if missing.is_empty() {
            return None;
        }

        let known = viewer.subtrees.paths().map(|path| Ok(path.to_owned()));
        let paths: Result<Vec<_>, _> =
            missing.into_iter().map(String::from_utf8).chain(known).collect();
        Some(match paths {
            Ok(paths) if are_within_limits(&paths) => {
                Viewer { subtrees: Arc::new(Subtrees::new(paths)), ..viewer.clone() }
            }
            _ => whole,
        })
    }

    /// Returns all paths of the files and directories whose locks a client holds or waits for.
    fn paths_locked_by(&self, client: &Name) -> Vec<Vec<u8>> {
        let sessions = self.locks.counts().map(|(session, _)| session);
        let own = sessions.filter(|id| self.client_of(*id).is_some_and(|(_, name)| name == client));

        own.flat_map(|id| self.locks.queues_of(id)).flat_map(|ino| self.paths_of(ino)).collect()
    }

    /// Returns whether a path has a symbolic link that lies within `subtrees`.
    fn meets_link(&self, path: &str, subtrees: &Subtrees) -> bool {
        let ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
        let prefixes = ends.map(|end| &path.as_bytes()[..end]);

        let mut readable = prefixes.filter(|prefix| subtrees.reach(prefix) == Reach::Inside);
        readable.any(|it| self.at_path(it).is_some_and(|ino| self.symlink_target(ino).is_ok()))
    }
}
