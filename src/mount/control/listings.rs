//! Background rendering of the listings of sessions, locks and watchers, which can be long.
//!
//! One thread renders them from a frozen copy of the tree, so neither the tree nor a FUSE request
//! is blocked. Requests that arrive while it is busy are served together, from one copy taken after
//! they arrived. Readers that would get the same text share one rendering.

use super::ControlFile;
use super::reader::Reader;
use crate::cluster::{Cluster, jobs};
use crate::edits::graft::Caller;
use crate::mount::options::Options;
use crate::mount::view::View;
use crate::report::{rows, text};
use crate::tree::watchers::{self, Watcher};
use crate::tree::{Ino, Tree};
use crate::util::clock::wall_clock;
use crate::util::mailbox::{Mailbox, Taken};
use crate::util::threads::{Shutdown, Spawner, ThreadGroup};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The total size, in bytes, of the listings that one user may keep open. Further requests fail.
/// Root is exempt.
const TEXTS_BYTES_MAX: usize = 64 << 20;
/// The longest rest after rendering. The thread rests for as long as it worked, so readers in a
/// loop use at most half a core.
const REST_MAX: Duration = Duration::from_secs(1);
/// Rendering that takes less than this needs no rest.
const REST_THRESHOLD: Duration = Duration::from_millis(5);
/// Stands for a name that the reader may not see.
const PRIVATE: &[u8] = b"(private)";

/// The content of a control file, shared by its readers.
pub type Text = Arc<Vec<u8>>;

/// The callback of a listing request. It runs on the rendering thread, or at once if that has
/// ended. It receives `None` in the latter case, and if the user has too many listings open.
pub type OnRendered = Box<dyn FnOnce(Option<Text>) + Send>;

/// The handle of the rendering thread, which ends when this is closed or dropped.
pub struct Listings {
    requests: Arc<Mailbox<ListingRequest>>,
    /// `None` if a mount owns the thread.
    _threads: Option<ThreadGroup>,
}

struct ListingRequest {
    file: ControlFile,
    reader: Reader,
    /// If set, only locks on this inode and below are listed.
    below: Option<Ino>,
    callback: OnRendered,
}

impl Listings {
    /// Starts a renderer for the whole tree. Fails if its thread cannot be spawned.
    pub fn start(cluster: Arc<dyn Cluster>) -> io::Result<Listings> {
        let threads = ThreadGroup::default();
        let view = Arc::new(View::new(Ino::ROOT, &Options::default()));
        let Listings { requests, .. } = Listings::for_view(&threads, cluster, view)?;
        Ok(Listings { requests, _threads: Some(threads) })
    }

    /// Renders one listing of the whole tree for a user who may read all of it, and waits for it.
    /// Returns `None` as described at [`OnRendered`].
    pub(crate) fn render_once(
        cluster: Arc<dyn Cluster>,
        file: ControlFile,
        uid: u32,
    ) -> io::Result<Option<Text>> {
        let listings = Listings::start(cluster)?;
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let reader = Reader { uid, rights: Caller::ROOT };
        listings.ask(None, file, reader, Box::new(move |text| drop(sender.send(text))));
        Ok(receiver.recv().ok().flatten())
    }

    /// Starts a renderer for the subtree of `view`.
    pub(in crate::mount) fn for_view(
        threads: &Spawner,
        cluster: Arc<dyn Cluster>,
        view: Arc<View>,
    ) -> io::Result<Listings> {
        let requests = Arc::<Mailbox<ListingRequest>>::default();
        let closed = Arc::clone(&requests);
        threads.on_stop(move || closed.close());

        let mailbox = Arc::clone(&requests);
        threads.spawn_blocking("mount-listings", move || run(&*cluster, &view, &mailbox))?;
        Ok(Listings { requests, _threads: None })
    }

    /// Requests a listing (see [`ControlFile::is_listing`]) as `reader` may see it. If `below` is
    /// set, it has only the locks at or below that inode, which the reader must have reached.
    pub(in crate::mount) fn ask(
        &self,
        below: Option<Ino>,
        file: ControlFile,
        reader: Reader,
        callback: OnRendered,
    ) {
        if let Err(request) = self.requests.send(ListingRequest { file, reader, below, callback }) {
            (request.callback)(None);
        }
    }

    /// Stops the thread. Later requests receive `None`.
    pub fn close(&self) {
        self.requests.close();
    }
}

fn run(cluster: &dyn Cluster, view: &View, mailbox: &Mailbox<ListingRequest>) {
    let mut requests = Vec::new();
    let mut quota = UserQuota::default();
    while mailbox.take(&mut requests, None) == Taken::Items {
        let started = Instant::now();
        render_all(cluster, view, &mut quota, requests.drain(..));
        let took = started.elapsed();
        if took > REST_THRESHOLD {
            Shutdown::current().sleep(took.min(REST_MAX));
        }
    }
}

fn render_all(
    cluster: &dyn Cluster,
    view: &View,
    quota: &mut UserQuota,
    requests: impl Iterator<Item = ListingRequest>,
) {
    // Take the copy in one step, read it without a lock, and free it on this thread.
    let (tree, own) = (cluster.frozen(), cluster.session());
    let now = wall_clock();
    let mut texts: BTreeMap<(ControlFile, Reader, Option<Ino>), Option<Text>> = BTreeMap::new();
    for ListingRequest { file, reader, below, callback: then } in requests {
        let uid = reader.uid;
        let locks = || describe_locks(cluster, &tree, view, &reader, below);
        let text = texts.entry((file, reader.clone(), below)).or_insert_with(|| {
            quota.has_room(uid).then(|| {
                let text = match file {
                    ControlFile::Sessions => text::sessions(&jobs::sessions(&tree), own, now),
                    ControlFile::SessionsJson => rows::sessions(&jobs::sessions(&tree), own),
                    ControlFile::LocksJson => rows::locks(&locks(), uid),
                    ControlFile::WatchersJson => {
                        rows::json(&describe_watchers(&tree, view, &reader))
                    }
                    _ => text::locks(&locks(), now, uid),
                };
                let text = Text::new(text.into_bytes());
                quota.add(uid, &text);
                text
            })
        });
        then(text.clone());
    }
}

/// Returns the locks within the mounted subtree, with their paths and hosts. Of the locks of other
/// users, the reader gets only the names that it could find by listing directories.
fn describe_locks(
    cluster: &dyn Cluster,
    tree: &Tree,
    mounted: &View,
    reader: &Reader,
    below: Option<Ino>,
) -> Vec<text::Lock> {
    let mut paths: BTreeMap<Ino, Option<Arc<[u8]>>> = BTreeMap::new();
    let is_selected =
        |ino| below.is_none_or(|top| ino == top || tree.above(ino).any(|at| at == top));
    let path_of = |ino| match mounted.contains(ino, tree) && is_selected(ino) {
        true => Some(mounted.path(ino, tree).unwrap_or_default().into()),
        false => None,
    };

    let mut locks = tree.locks();
    for mount in cluster.mount_host().into_iter().flat_map(|host| host.0.mounts().all()) {
        mount.name_holders(&mut locks);
    }

    let locks = locks.into_iter().filter(|view| view.ino != jobs::REGISTRY);
    let top = below.unwrap_or(mounted.root);
    let described = locks.filter_map(|mut view| {
        let ino = view.ino;
        let mut path = paths.entry(ino).or_insert_with(|| path_of(ino)).clone()?;

        if view.uid != reader.uid {
            let is_found = path.is_empty() || reader.may_find(ino, top, tree, mounted);
            if !is_found {
                path = PRIVATE.into();
            }
            if let Some((name, _)) = &mut view.ticket
                && !(is_found && reader.may_list(ino, tree, mounted))
            {
                *name = PRIVATE.into();
            }
        }

        let host = tree.host_or_address(view.session).unwrap_or_default().into();
        Some(text::Lock { path, host, view })
    });
    described.collect()
}

/// Returns all watchers, or none for a mount of a subtree. Of those of other users, the reader gets
/// only the paths that it could find by listing directories.
fn describe_watchers(tree: &Tree, mounted: &View, reader: &Reader) -> Vec<Watcher> {
    let mut all = if mounted.root == Ino::ROOT { watchers::all(tree) } else { Vec::new() };

    for watcher in all.iter_mut().filter(|it| ![0, it.uid].contains(&reader.uid)) {
        watcher.hide_private(tree, |directory| reader.may_list(directory, tree, mounted));
    }
    all
}

/// The open listings by uid, for enforcing [`TEXTS_BYTES_MAX`].
#[derive(Default)]
struct UserQuota(BTreeMap<u32, Vec<OpenListing>>);

/// The size of a listing in bytes, and a reference that is live while it is open.
type OpenListing = (usize, Weak<Vec<u8>>);

impl UserQuota {
    fn has_room(&mut self, uid: u32) -> bool {
        let Some(texts) = self.0.get_mut(&uid) else { return true };
        texts.retain(|(_, text)| text.strong_count() > 0);
        texts.iter().map(|(bytes, _)| bytes).sum::<usize>() < TEXTS_BYTES_MAX
    }

    fn add(&mut self, uid: u32, text: &Text) {
        if uid != 0 {
            self.0.entry(uid).or_default().push((text.capacity(), Arc::downgrade(text)));
        }
        self.0.retain(|_, texts| texts.iter().any(|(_, text)| text.strong_count() > 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_listings_are_limited_per_user() {
        let mut quota = UserQuota::default();
        let text = || Text::new(vec![0; TEXTS_BYTES_MAX / 2]);
        let (first, second) = (text(), text());
        quota.add(1000, &first);
        assert!(quota.has_room(1000));
        quota.add(1000, &second);
        assert!(!quota.has_room(1000));
        assert!(quota.has_room(1001) && quota.has_room(0), "other users are not affected");
        drop(first);
        assert!(quota.has_room(1000), "a closed listing no longer counts");
        (0..4).for_each(|_| quota.add(0, &second));
        assert!(quota.has_room(0), "root is not counted");
    }
}
