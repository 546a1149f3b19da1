//! The past trees that a mount shows. Few are in memory; the others are rebuilt when they are used.

use super::VIEW_MAX;
use crate::cluster::history::{When, past_at};
use crate::cluster::{Cluster, clock};
use crate::mount::pending::blocking_pool::BlockingPool;
use crate::tree::Zxid;
use crate::tree::history::Past;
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
/// The number of past trees in memory.
const LOADED_MAX: usize = 4;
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
    is_expiring: bool,
}

struct View {
    id: u64,
    name: When,
    /// The point to rebuild. A time becomes a zxid, so that the view never changes.
    point: When,
    /// The tree's last erasure when the view was made. The next one ends the view.
    erasure: Zxid,
    past: Option<Arc<Past>>,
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

    fn loaded(&mut self) -> impl Iterator<Item = &mut View> {
        self.views.iter_mut().filter(|view| view.past.is_some())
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
            |&View { id, name, point, erasure, .. }: &View| SavedView { id, name, point, erasure };
        self.table.lock().views.iter().map(save).collect()
    }

    pub(crate) fn restore(&self, saved: Vec<SavedView>) {
        let used = Instant::now();
        let restore = |SavedView { id, name, point, erasure }| View {
            id,
            name,
            point,
            erasure,
            past: None,
            used,
        };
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
        views.push_front(View { id, name, point: name, erasure, past: None, used: Instant::now() });
        id
    }

    /// Returns a view's tree if it is in memory.
    pub fn get(&self, cluster: &dyn Cluster, id: u64) -> Option<Arc<Past>> {
        let erasure = cluster.tree().last_erasure();
        let mut table = self.table.lock();
        let view = table.find(id, erasure)?;
        view.used = Instant::now();
        view.past.clone()
    }

    /// Returns a view's tree, and builds it if necessary. Blocks.
    pub fn load(self: &Arc<Self>, cluster: &dyn Cluster, id: u64) -> io::Result<Arc<Past>> {
        let _turn = self.loading.lock();
        if let Some(past) = self.get(cluster, id) {
            return Ok(past);
        }
        let erasure = cluster.tree().last_erasure();
        let point = self.table.lock().find(id, erasure).map(|view| view.point);
        let past = Arc::new(past_at(cluster, point.ok_or(rustix::io::Errno::STALE)?)?);
        let mut table = self.table.lock();
        let is_full = table.loaded().count() >= LOADED_MAX;
        let oldest = table.loaded().min_by_key(|view| view.used).filter(|_| is_full);
        let evicted = oldest.and_then(|view| view.past.take());
        if let Some(view) = table.find(id, erasure) {
            (view.point, view.used) = (When::Zxid(past.tree.zxid()), Instant::now());
            view.past = Some(Arc::clone(&past));
        }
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
        let idle = table.loaded().filter(|view| view.used.elapsed() >= IDLE_TIMEOUT);
        let evicted = Vec::from_iter(idle.map(|view| view.past.take()));
        goes_on = table.loaded().next().is_some();
        table.is_expiring = goes_on;
        drop((table, evicted));
    }
}
