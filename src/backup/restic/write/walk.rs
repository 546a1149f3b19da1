//! Walks the selected files of a host and converts them to restic tree nodes.

use super::disk_node;
use super::disk_walk::{DiskWalk, Visited};
use super::file_archiver::{ContentSource, FileStamp, is_absent, open};
use super::tree_walk::{TreeCopy, TreeEntry};
use crate::backup::engine::Selection;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::restic::write::filter::{self, is_block_device};
use crate::error::Error;
use crate::util::daemon_directory;
use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// A file that changed within this many seconds before it was listed could change again without
/// getting a new ctime. The next incremental backup always reads it.
const CTIME_GRANULARITY_SECS: i64 = 2;

/// A traversal of the selected files, in snapshot order.
pub struct Walk {
    walkers: Vec<Walker>,
    describer: NodeBuilder,
}

/// A file, directory or other entry found by a [`Walk`].
pub struct Entry {
    pub path: PathBuf,
    pub node: Node,
    /// The source of the entry's contents, if it has any.
    pub open: Option<ContentSource>,
}

/// The part of a walk that has one source.
type Walker = Box<dyn Iterator<Item = Found> + Send>;

enum Found {
    /// An ancestor of a selected path. It is stored so that a restore recreates its metadata.
    Ancestor(PathBuf),
    OnDisk(Visited),
    InTree(TreeEntry),
}

impl Walk {
    /// Prepares a walk. `own_data` is the daemon's own directory, which is always
    /// excluded.
    pub fn new(
        selection: &Selection,
        tally: Arc<ProgressTracker>,
        own_data: Option<&Path>,
    ) -> Result<Walk, Error> {
        let (mut walkers, mut visited) = (Vec::new(), BTreeSet::new());
        let mut tree = TreeCopy::default();
        let shared = Arc::new(selection.clone());
        for root in &selection.roots {
            let mut ancestors: Vec<&Path> = root.ancestors().skip(1).collect();
            ancestors.reverse();
            let new =
                ancestors.into_iter().filter(|directory| visited.insert(directory.to_path_buf()));
            walkers.extend(new.map(|it| only(Found::Ancestor(it.join("")))));
            if root.is_symlink() && root.is_file() && !selection.named.contains(root) {
                walkers.push(only(Found::OnDisk(Visited::Entry(root.clone()))));
                continue;
            }
            walkers.push(match tree.find(root, &tally) {
                Some(top) => {
                    let filter = filter::for_root(selection, root, own_data, &tally)?;
                    let skips = move |path: &Path, is_directory| filter.skips(path, is_directory);
                    Box::new(top.walk(skips).map(Found::InTree))
                }
                None => disk_walker(shared.clone(), root, own_data, tally.clone()),
            });
        }
        let mut named = Vec::from_iter(selection.roots.iter().chain(&selection.named).cloned());
        named.sort();
        named.dedup();
        let devices = named.iter().filter(|path| is_block_device(path)).cloned().collect();
        let key = tally.key_file().and_then(|path| fs::read(path).ok()).map(Zeroizing::new);
        Ok(Walk { walkers, describer: NodeBuilder { named, devices, key, tally } })
    }

    /// Returns the entries depth-first and sorted by name, each directory before its contents.
    /// Unreadable entries are reported and skipped.
    pub fn entries(self) -> impl Iterator<Item = Entry> {
        let Walk { walkers, describer } = self;
        let tally = describer.tally.clone();
        let entries = walkers.into_iter().flatten().take_while(move |_| !tally.is_stopped());
        entries.filter_map(move |found| match found {
            // `/` has no name, and therefore no node.
            Found::Ancestor(it) | Found::OnDisk(Visited::Entry(it)) if it.file_name().is_none() => {
                None
            }
            // A failure above a root is reported for the root.
            Found::Ancestor(entry) => describer.describe(entry).ok(),
            Found::InTree(it) => {
                if it.loses_acl() {
                    describer.tally.notes().has_znode_acls = true;
                }
                describer.admit(Entry { node: it.node(), open: it.content(), path: it.path })
            }
            Found::OnDisk(Visited::Entry(path)) => describer.entry(path),
            Found::OnDisk(Visited::MountPoint(path)) => {
                let node = disk_node::mount_point(&path).ok()?;
                describer.tally.notes().placeholders.push(path.clone());
                describer.admit(Entry { path, node, open: None })
            }
            Found::OnDisk(Visited::Unlisted(path, error)) => {
                describer.report_failure(&path, &error);
                None
            }
        })
    }
}

/// Returns the walker of a root on disk. It compiles the excludes only when its turn comes: with
/// many roots, they would otherwise take much memory.
fn disk_walker(
    selection: Arc<Selection>,
    root: &Path,
    own_data: Option<&Path>,
    tally: Arc<ProgressTracker>,
) -> Walker {
    let (root, own_data) = (root.to_owned(), own_data.map(Path::to_owned));
    let walk = std::iter::once_with(move || {
        let whole = || daemon_directory::has_nothing_else(&root).then(|| root.clone());
        let of_daemon = daemon_directory::around(&root).or_else(whole);
        if let Some(directory) = of_daemon.filter(|_| root.is_dir()) {
            let why = "belongs to a keepfs daemon, and is never saved: remove this path";
            tally.missed(&root, format!("{} {why}", directory.display()));
            return Err(());
        }

        let filter = filter::for_root(&selection, &root, own_data.as_deref(), &tally);
        filter.map(|it| DiskWalk::new(&root, it)).map_err(|error| tally.missed(&root, error))
    });
    Box::new(walk.flatten().flatten().map(Found::OnDisk))
}

fn only(found: Found) -> Walker {
    Box::new(std::iter::once(found))
}

/// Turns directory entries into nodes, and reports those that cannot be stored.
struct NodeBuilder {
    /// The paths that the strategy names. They must exist.
    named: Vec<PathBuf>,
    /// The named paths that lead to block devices.
    devices: Vec<PathBuf>,
    /// The contents of the cluster's key file.
    key: Option<Zeroizing<Vec<u8>>>,
    tally: Arc<ProgressTracker>,
}

impl NodeBuilder {
    /// Returns `None` if the entry is not stored; the tally then has the reason.
    fn entry(&self, path: PathBuf) -> Option<Entry> {
        let described = match self.devices.contains(&path) {
            true => self.describe_device(&path),
            false => self.describe(path.clone()),
        };
        let entry = described.inspect_err(|error| self.report_failure(&path, error)).ok()?;
        self.admit(entry)
    }

    /// Counts an entry. Returns `None` for a copy of the cluster's key.
    fn admit(&self, entry: Entry) -> Option<Entry> {
        let path = &entry.path;
        if self.is_key(&entry) && !self.named.contains(path) {
            self.tally.notes().keys.add(path);
            self.tally.notes().left_out.push(path.clone());
            return None;
        }
        self.tally.found(entry.node.meta.size);
        self.tally.notes().count(&self.named, path, entry.node.meta.size);
        Some(entry)
    }

    /// Compares contents, so that the key is also recognized in a filesystem snapshot or a bind
    /// mount. Only files of exactly the key's size are read for that.
    fn is_key(&self, Entry { path, node, .. }: &Entry) -> bool {
        let size = node.meta.size;
        let key = self.key.as_ref().filter(|key| key.len() as u64 == size && size > 0);
        key.filter(|_| node.is_file()).is_some_and(|key| {
            let mut content = Zeroizing::new(Vec::with_capacity(key.len() + 1));
            let read = open(path).and_then(|file| file.take(size + 1).read_to_end(&mut content));
            read.is_ok() && content == *key
        })
    }

    /// Reports an entry as vanished if it no longer exists and the strategy does not name it, and
    /// otherwise as missed.
    fn report_failure(&self, path: &Path, error: &io::Error) {
        match is_absent(error) && !self.named.iter().any(|named| named == path) {
            true => self.tally.notes().vanished.add(path),
            false => self.tally.missed(path, error),
        }
    }

    fn describe(&self, path: PathBuf) -> io::Result<Entry> {
        let mut node = disk_node::node(&path)?;
        match disk_node::add_attributes(&path, &mut node.meta) {
            Ok(()) => {}
            Err(error) if is_absent(&error) => return Err(error),
            Err(why) => {
                self.tally.missed(&path, format!("cannot read its extended attributes: {why}"))
            }
        }

        let Metadata { inode, size, mtime: modified, ctime: changed, .. } = node.meta;
        let source = node.is_file().then(|| {
            let stamp = FileStamp { inode, size, modified, changed };
            ContentSource::File { stamp, is_named: self.named.contains(&path) }
        });
        let is_fresh = |changed: Timestamp| {
            changed.as_second() + CTIME_GRANULARITY_SECS >= Timestamp::now().as_second()
        };
        if source.is_some() && changed.is_some_and(is_fresh) {
            // A ctime of 0 forces the next incremental backup to read the file.
            node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
        }
        Ok(Entry { path, node, open: source })
    }

    /// Describes a block device as a regular file. Its times say nothing about its contents, so it
    /// gets the change time that makes every run read it.
    fn describe_device(&self, path: &Path) -> io::Result<Entry> {
        let metadata = fs::metadata(path)?;
        let meta = Metadata {
            mode: Some(metadata.mode() & 0o777),
            uid: Some(metadata.uid()),
            gid: Some(metadata.gid()),
            mtime: Some(Timestamp::now()),
            ctime: Some(Timestamp::UNIX_EPOCH),
            links: 1,
            ..Metadata::default()
        };
        let node = Node::new_node(path.file_name().unwrap_or_default(), NodeType::File, meta);
        Ok(Entry { path: path.to_owned(), node, open: Some(ContentSource::Device) })
    }
}
