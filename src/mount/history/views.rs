//! The past trees that a mount shows. Few are in memory; the others are rebuilt when they are used.
//!
//! A tree is built for the path that a request needs, so one view can have several.

use super::VIEW_MAX;
use crate::cluster::history::When;
use crate::cluster::{Cluster, clock};
use crate::edits::history::past_at;
use crate::mount::pending::blocking_pool::BlockingPool;
use crate::tree::Zxid;
use crate::tree::history::{Focus, Past};
use crate::util::splitmix::mix;
use crate::util::threads::{self, Shutdown, Spawner};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The number of views that are remembered. Inodes of older ones are stale.
const VIEWS_MAX: usize = 1024;
/// The number of whole past trees in memory, and of those that were built for a path.
const WHOLE_MAX: usize = 4;
const PARTIAL_MAX: usize = 8;
/// How long an unused past tree stays in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Views {
    /// Separate from the mount's pool, which a hung disk must not exhaust.
    pub pool: BlockingPool,
    table: Mutex<Table>,
    /// Held while a tree is built, which bounds the memory and the CPU time for that.
    loading: Mutex<()>,
}

#[derive(Default)]
struct Table {
    /// Newest first.
    views: VecDeque<View>,
    loaded: Vec<Loaded>,
    is_expiring: bool,
}

struct View {
    id: u64,
    name: When,
    /// The point to rebuild. A time becomes a zxid, so that the view never changes.
    point: When,
    /// The tree's last erasure when the view was made. The next one ends the view.
    erasure: Zxid,
}

/// A past tree in memory.
struct Loaded {
    view: u64,
    past: Arc<Past>,
    used: Instant,
}

/// A [`View`] at a handover.
#[derive(Encode, Decode)]
pub(crate) struct SavedView {
    id: u64,
    name: When,
    point: When,
    erasure: Zxid,
}

impl Table {
    fn find(&mut self, id: u64, erasure: Zxid) -> Option<&mut View> {
        self.views.iter_mut().find(|view| (view.id, view.erasure) == (id, erasure))
    }

    /// Adds a tree, and returns the one that made room for it.
    fn add(&mut self, new: Loaded) -> Option<Loaded> {
        let is_whole = new.past.is_whole();
        self.loaded.push(new);

        let alike = || self.loaded.iter().enumerate().filter(|it| it.1.past.is_whole() == is_whole);
        let is_full = alike().count() > if is_whole { WHOLE_MAX } else { PARTIAL_MAX };
        let (oldest, _) = alike().min_by_key(|(_, loaded)| loaded.used).filter(|_| is_full)?;
        Some(self.loaded.remove(oldest))
    }
}

impl Views {
    pub fn new(threads: &Spawner) -> Views {
        Views {
            pool: BlockingPool::new(threads),
            table: Mutex::default(),
            loading: Mutex::default(),
        }
    }

    pub(crate) fn save(&self) -> Vec<SavedView> {
        let save =
            |&View { id, name, point, erasure }: &View| SavedView { id, name, point, erasure };
        self.table.lock().views.iter().map(save).collect()
    }

    pub(crate) fn restore(&self, saved: Vec<SavedView>) {
        let restore = |SavedView { id, name, point, erasure }| View { id, name, point, erasure };
        self.table.lock().views.extend(saved.into_iter().map(restore));
    }

    /// Returns the id of the view of `name`, which need not be in the history.
    pub fn id_of(&self, cluster: &dyn Cluster, name: When) -> u64 {
        let erasure = cluster.tree().last_erasure();
        let views = &mut self.table.lock().views;
        if let Some(known) = views.iter().find(|it| (it.name, it.erasure) == (name, erasure)) {
            return known.id;
        }

        // The first id is random, because the kernel may still cache the views of a crashed daemon.
        let last = views.front().map_or_else(|| mix(clock::now(), 0), |newest| newest.id);
        let id = last % VIEW_MAX + 1;
        views.truncate(VIEWS_MAX - 1);
        views.push_front(View { id, name, point: name, erasure });
        id
    }

    /// Returns a view's tree for `focus`, if one is in memory.
    pub fn get(&self, cluster: &dyn Cluster, id: u64, focus: &Focus) -> Option<Arc<Past>> {
        let erasure = cluster.tree().last_erasure();
        let mut table = self.table.lock();
        table.find(id, erasure)?;

        let mut newest_first = table.loaded.iter_mut().rev();
        let loaded = newest_first.find(|it| it.view == id && it.past.covers(focus))?;
        loaded.used = Instant::now();
        Some(Arc::clone(&loaded.past))
    }

    /// Returns a view's tree for `focus`, and builds it if necessary. Blocks.
    pub fn load(
        self: &Arc<Self>,
        cluster: &dyn Cluster,
        id: u64,
        focus: &Focus,
    ) -> io::Result<Arc<Past>> {
        let _turn = self.loading.lock();
        if let Some(past) = self.get(cluster, id, focus) {
            return Ok(past);
        }

        let erasure = cluster.tree().last_erasure();
        let point = self.table.lock().find(id, erasure).map(|view| view.point);
        let past = Arc::new(past_at(cluster, point.ok_or(rustix::io::Errno::STALE)?, focus)?);

        let mut table = self.table.lock();
        if let Some(view) = table.find(id, erasure) {
            view.point = When::Zxid(past.tree.zxid());
        }
        let evicted = table.add(Loaded { view: id, past: Arc::clone(&past), used: Instant::now() });
        if !table.is_expiring {
            let views = Arc::downgrade(self);
            table.is_expiring =
                threads::spawn_child("history-views", move || expire(&views)).is_ok();
        }
        // Freeing a large tree is slow, so unlock first.
        drop((table, evicted));
        Ok(past)
    }
}

/// Frees idle trees until none is left.
fn expire(views: &Weak<Views>) {
    let mut goes_on = true;
    while goes_on && Shutdown::current().sleep(IDLE_TIMEOUT / 2) {
        let Some(views) = views.upgrade() else { return };
        let mut table = views.table.lock();
        let idle = table.loaded.extract_if(.., |loaded| loaded.used.elapsed() >= IDLE_TIMEOUT);
        let evicted = Vec::from_iter(idle);
        goes_on = !table.loaded.is_empty();
        table.is_expiring = goes_on;
        drop((table, evicted));
    }
}
