//! The watches of all connections, indexed by path and by connection.

use super::effects::ConnectionId;
use super::limits::{
    CONNECTION_WATCH_BYTES_MAX, HOST_WATCH_BYTES_MAX, WATCH_BYTES_MAX, WATCH_OVERHEAD_BYTES,
};
use crate::tree::znodes::{Namespace, ZnodeChange};
use crate::zookeeper::protocol::codes::ErrorCode;
use crate::zookeeper::protocol::request::WatchKinds;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The place of a znode in the tree.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub namespace: Namespace,
    pub path: &'a str,
}

/// The watches in all namespaces.
#[derive(Default)]
pub(super) struct Watches(BTreeMap<Namespace, Table>);

/// The watches in one namespace. All kinds that a connection has on a path count as one watch.
#[derive(Default)]
struct Table {
    by_path: BTreeMap<Arc<str>, Watchers>,
    by_connection: BTreeMap<ConnectionId, WatchedPaths>,
    /// The number of paths of each length whose watchers have included a recursive one. A change
    /// looks up only the ancestors of these lengths.
    recursive_lengths: BTreeMap<usize, usize>,
    /// Has no zeros.
    bytes_by_host: BTreeMap<IpAddr, usize>,
    bytes: usize,
}

/// The watchers of one path, by connection id. Most paths have one, for which a map is too large.
struct Watchers {
    sorted: Vec<Watcher>,
    /// Whether any was recursive. If not, changes below the path need not scan them.
    has_recursive: bool,
}

struct Watcher {
    id: ConnectionId,
    kinds: WatchKinds,
}

struct WatchedPaths {
    host: IpAddr,
    paths: BTreeSet<Arc<str>>,
    bytes: usize,
}

impl Watches {
    pub fn is_empty(&self) -> bool {
        self.0.values().all(|table| table.by_path.is_empty())
    }

    pub fn count(&self) -> usize {
        let owned = self.0.values().flat_map(|table| table.by_connection.values());
        owned.map(|watched| watched.paths.len()).sum()
    }

    /// Returns the connections that have a watch.
    pub fn connections(&self) -> BTreeSet<ConnectionId> {
        self.0.values().flat_map(|table| table.by_connection.keys().copied()).collect()
    }

    /// Returns the paths that a connection watches in the main namespace.
    pub fn paths_of(&self, id: ConnectionId) -> impl Iterator<Item = &str> {
        let watched = self.0.get(&Namespace::Main).and_then(|table| table.by_connection.get(&id));
        watched.into_iter().flat_map(|watched| &watched.paths).map(|path| &**path)
    }

    /// Adds watches for a connection from `host`, or fails with `QuotaExceeded`.
    pub fn add(
        &mut self,
        id: ConnectionId,
        host: IpAddr,
        target: Target<'_>,
        kinds: WatchKinds,
    ) -> Result<(), ErrorCode> {
        self.0.entry(target.namespace).or_default().add(id, host, target.path, kinds)
    }

    /// Fails with `NoWatcher` unless the connection has one of these watches.
    pub fn check(
        &self,
        id: ConnectionId,
        target: Target<'_>,
        kinds: WatchKinds,
    ) -> Result<(), ErrorCode> {
        let watchers =
            self.0.get(&target.namespace).and_then(|table| table.by_path.get(target.path));
        let own = watchers.and_then(|watchers| watchers.sorted.get(watchers.search(id).ok()?));
        own.filter(|own| own.kinds.intersects(kinds)).map(drop).ok_or(ErrorCode::NoWatcher)
    }

    pub fn remove(&mut self, id: ConnectionId, target: Target<'_>, kinds: WatchKinds) {
        self.0.entry(target.namespace).or_default().remove(id, target.path, kinds);
    }

    pub fn remove_connection(&mut self, id: ConnectionId) {
        for table in self.0.values_mut() {
            let paths = table.by_connection.get(&id).map(|own| own.paths.clone());
            for path in paths.unwrap_or_default() {
                table.remove(id, &path, WatchKinds::ALL);
            }
        }
    }

    /// Removes the one-time watches that a change fires. Returns each connection to notify once.
    /// The connections for which `keeps` holds keep theirs.
    pub fn fire(
        &mut self,
        target: Target<'_>,
        change: ZnodeChange,
        keeps: impl Fn(ConnectionId) -> bool,
    ) -> Vec<ConnectionId> {
        let table = self.0.get_mut(&target.namespace);
        table.map_or_else(Vec::new, |table| table.fire(target.path, change, keeps))
    }
}

impl Table {
    fn add(
        &mut self,
        id: ConnectionId,
        host: IpAddr,
        path: &str,
        kinds: WatchKinds,
    ) -> Result<(), ErrorCode> {
        let own = self.by_connection.get(&id);
        let is_full = own.map_or(0, |own| own.bytes) + cost(path) > CONNECTION_WATCH_BYTES_MAX
            || self.bytes_by_host.get(&host).unwrap_or(&0) + cost(path) > HOST_WATCH_BYTES_MAX
            || self.bytes + cost(path) > WATCH_BYTES_MAX;
        if is_full && !own.is_some_and(|own| own.paths.contains(path)) {
            return Err(ErrorCode::QuotaExceeded);
        }
        let entry = self.by_path.entry(path.into());
        let shared_path = Arc::clone(entry.key());
        let watchers = entry
            .or_insert_with(|| Watchers { sorted: Vec::with_capacity(1), has_recursive: false });
        if kinds.intersects(WatchKinds::RECURSIVE) && !watchers.has_recursive {
            watchers.has_recursive = true;
            *self.recursive_lengths.entry(path.len()).or_default() += 1;
        }
        match watchers.search(id) {
            Ok(index) => watchers.sorted[index].kinds = watchers.sorted[index].kinds.with(kinds),
            Err(index) => {
                watchers.sorted.insert(index, Watcher { id, kinds });
                let none = WatchedPaths { host, paths: BTreeSet::new(), bytes: 0 };
                let own = self.by_connection.entry(id).or_insert(none);
                own.paths.insert(shared_path);
                own.bytes += cost(path);
                *self.bytes_by_host.entry(host).or_default() += cost(path);
                self.bytes += cost(path);
            }
        }
        Ok(())
    }

    fn remove(&mut self, id: ConnectionId, path: &str, kinds: WatchKinds) {
        let Some(watchers) = self.by_path.get_mut(path) else { return };
        let Ok(index) = watchers.search(id) else { return };
        let sorted = &mut watchers.sorted;
        sorted[index].kinds = sorted[index].kinds.without(kinds);
        if sorted[index].kinds != WatchKinds::NONE {
            return;
        }
        sorted.remove(index);
        if sorted.is_empty() {
            self.remove_path(path);
        } else if sorted.len() < sorted.capacity() / 4 {
            sorted.shrink_to_fit();
        }

        let own = self.by_connection.get_mut(&id).expect("a watcher has its paths");
        own.paths.remove(path);
        own.bytes -= cost(path);
        self.bytes -= cost(path);
        match self.bytes_by_host[&own.host] - cost(path) {
            0 => self.bytes_by_host.remove(&own.host),
            bytes => self.bytes_by_host.insert(own.host, bytes),
        };

        if own.paths.is_empty() {
            self.by_connection.remove(&id);
        }
    }

    fn remove_path(&mut self, path: &str) {
        if self.by_path.remove(path).is_some_and(|watchers| watchers.has_recursive) {
            match self.recursive_lengths[&path.len()] - 1 {
                0 => self.recursive_lengths.remove(&path.len()),
                count => self.recursive_lengths.insert(path.len(), count),
            };
        }
    }

    fn fire(
        &mut self,
        path: &str,
        change: ZnodeChange,
        keeps: impl Fn(ConnectionId) -> bool,
    ) -> Vec<ConnectionId> {
        let one_time = match change {
            ZnodeChange::Created | ZnodeChange::DataChanged => WatchKinds::DATA,
            ZnodeChange::ChildrenChanged => WatchKinds::CHILDREN,
            ZnodeChange::Deleted => WatchKinds::DATA.with(WatchKinds::CHILDREN),
        };
        let mut fired = Vec::new();
        if let Some(watchers) = self.by_path.get(path) {
            fired.extend(watchers.with(one_time.with(WatchKinds::PERSISTENT)));
        }
        // Removing from the end moves the fewest watchers.
        fired
            .iter()
            .rev()
            .filter(|id| !keeps(**id))
            .for_each(|id| self.remove(*id, path, one_time));
        if change != ZnodeChange::ChildrenChanged {
            let lengths = self.recursive_lengths.range(..=path.len()).map(|(length, _)| *length);
            let ends_name =
                |length: usize| path.as_bytes().get(length).is_none_or(|it| *it == b'/');
            let ancestors =
                lengths.filter(|&length| length == 1 || length > 1 && ends_name(length));
            let above = ancestors.filter_map(|length| self.by_path.get(&path[..length]));
            for watchers in above.filter(|watchers| watchers.has_recursive) {
                fired.extend(watchers.with(WatchKinds::RECURSIVE));
            }
            fired.sort_unstable();
            fired.dedup();
        }
        fired
    }
}

impl Watchers {
    fn search(&self, id: ConnectionId) -> Result<usize, usize> {
        self.sorted.binary_search_by_key(&id, |watcher| watcher.id)
    }

    fn with(&self, kinds: WatchKinds) -> impl Iterator<Item = ConnectionId> {
        self.sorted.iter().filter(move |one| one.kinds.intersects(kinds)).map(|one| one.id)
    }
}

fn cost(path: &str) -> usize {
    WATCH_OVERHEAD_BYTES + path.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_host_gets_half_of_the_watches() {
        let path = "/".repeat(WATCH_BYTES_MAX / 64 - WATCH_OVERHEAD_BYTES);
        let target = Target { namespace: Namespace::Main, path: &path };
        let mut ids = (0..100).map(ConnectionId);
        let mut fill = |watches: &mut Watches, host: u8| {
            let add = |id| watches.add(id, [10, 0, 0, host].into(), target, WatchKinds::DATA).ok();
            ids.by_ref().map_while(add).count()
        };

        let mut watches = Watches::default();
        assert_eq!([1, 2, 3].map(|host| fill(&mut watches, host)), [32, 32, 0]);

        watches.remove_connection(ConnectionId(0));
        assert_eq!([2, 1].map(|host| fill(&mut watches, host)), [0, 1]);

        watches.fire(target, ZnodeChange::Deleted, |_| false);
        assert!(watches.0[&Namespace::Main].bytes_by_host.is_empty());
    }
}
