//! The directories of `/backup/node/NODE/snapshots/`: one per backup snapshot, down to but
//! excluding the contents of `files/`.
//!
//! They are synthesized from the manifests in the tree, without access to the repository.

use crate::backup_api::dumps;
use crate::backup_api::readers::named_readers;
use crate::backup_api::snapshots::{Snapshot, SnapshotSummary, in_order, manifest_name};
use crate::mount::backup::snapshots::{LATEST, Part, Snapshots, number, part};
use crate::mount::kernel::attr::{self, GENERATION, TTL_BRIEF, TTL_NONE};
use crate::mount::kernel::listings::ListRequest;
use crate::mount::ops::dir_reply::{DOT_DOT, DirReply, FIRST_ENTRY, tree_cookie};
use crate::tree::{Attributes, Ino, Kind, Role};
use fuser::{Errno, FileAttr, ReplyEntry};
use rustix::process::{getegid, geteuid};
use std::sync::Arc;
use std::time::Duration;

/// The name of the manifest in a snapshot's directory. It is the only entry there that is a real
/// inode.
const MANIFEST: &[u8] = b"manifest";
/// The maximum number of manifests read for one page of a listing.
const PAGE_MANIFESTS_MAX: usize = 64;

/// A backup snapshot whose manifest is in the tree.
pub(crate) struct SnapshotInfo {
    pub of: Arc<Snapshot>,
    description: Arc<SnapshotSummary>,
    /// The attributes of the manifest.
    attributes: Attributes,
    /// The node's `snapshots/` directory.
    parent: Ino,
    /// The node's `backup`, if that is a file. Its readers may read this snapshot's stream. Those
    /// of a `backup` directory may not read all of its former contents.
    pub stream: Option<Attributes>,
    has_readers: bool,
}

/// Returns how long the kernel may cache a part. The size, owner and mode of a stream can change.
pub(super) fn ttl_of_part(part: Part) -> Duration {
    if part == Part::Stream { TTL_NONE } else { TTL_BRIEF }
}

impl Snapshots {
    /// Returns the snapshot of a manifest, or `None` if the inode is deleted or is not a manifest.
    pub(crate) fn snapshot(&self, manifest: Ino) -> Option<SnapshotInfo> {
        let tree = self.core.cluster.tree();
        let attributes = tree.attributes(manifest).filter(|current| current.links > 0)?;
        let (parent, name) = tree.place(manifest)?;
        if tree.attributes(parent)?.role != Role::Snapshots {
            return None;
        }
        let node = tree.parent(parent)?;
        let to_string = |name: &[u8]| String::from_utf8(name.to_vec()).ok();
        let of = Snapshot { node: to_string(tree.place(node)?.1)?, manifest: to_string(name)? };
        let stream = tree.lookup(node, b"backup").ok().and_then(|ino| tree.attributes(ino));
        let stream = stream.filter(|backup| backup.kind == Kind::Stream);
        let has_readers = stream.is_some() && !named_readers(&tree, node).is_empty();
        let text = tree.read(manifest, 0, attributes.size as usize).ok()?;
        drop(tree);
        let description = self.describe(manifest, attributes.mzxid, &text)?;
        Some(SnapshotInfo {
            of: Arc::new(of),
            description,
            attributes,
            parent,
            stream,
            has_readers,
        })
    }

    /// Returns whether the directory holds manifests that are presented as snapshot directories.
    pub(crate) fn shows_snapshots(&self, directory: Ino) -> bool {
        let role = || self.core.cluster.tree().attributes(directory).map(|found| found.role);
        self.store.is_some() && role() == Some(Role::Snapshots)
    }

    /// Returns whether `name` is `latest` or has the form of a snapshot's directory name, in such a
    /// directory.
    pub(crate) fn is_snapshot_name(&self, parent: Ino, name: &[u8]) -> bool {
        let has_form = name == LATEST || std::str::from_utf8(name).is_ok_and(is_directory_name);
        has_form && self.shows_snapshots(parent)
    }

    /// Returns the attributes of the snapshot directory or `latest` link with this name, and how
    /// long the kernel may cache the name. Call it under the reply lock.
    pub(crate) fn snapshot_named(
        &self,
        directory: Ino,
        name: &[u8],
    ) -> Option<(FileAttr, Duration)> {
        if !self.is_snapshot_name(directory, name) {
            return None;
        }

        let ttl = self.core.snapshot_entry_ttl(directory);
        if name == LATEST {
            let (manifest, latest) = self.latest_snapshot(directory)?;
            // Whether a dump is the only one depends on strategies, which invalidate nothing here.
            let ttl = if latest.description.dump.is_some() { TTL_NONE } else { ttl };
            return Some((self.part_attr(manifest, &latest, Part::Latest), ttl));
        }
        let manifest = manifest_name(std::str::from_utf8(name).ok()?)?;
        let manifest = self.core.cluster.tree().lookup(directory, manifest.as_bytes()).ok()?;
        let info = self.snapshot(manifest)?;
        let is_match = info.description.name.as_bytes() == name;
        is_match.then(|| (self.part_attr(manifest, &info, Part::Directory), ttl))
    }

    /// Returns the newest complete snapshot and the inode of its manifest, or `None` if that is one
    /// of several dumps.
    fn latest_snapshot(&self, directory: Ino) -> Option<(Ino, SnapshotInfo)> {
        let newest_first = in_order(&self.core.cluster.tree(), directory).into_iter().rev();
        let snapshots = newest_first.filter_map(|(ino, _)| Some((ino, self.snapshot(ino)?)));
        let mut complete = snapshots.filter(|(_, shown)| shown.description.is_complete);
        let (manifest, latest) = complete.next()?;
        let Some(producer) = latest.description.dump.clone() else {
            return Some((manifest, latest));
        };

        let tasks = self.store.as_ref()?.dump_tasks(&self.core.cluster.tree(), &latest.of.node);
        let earlier = complete.filter_map(|(_, it)| it.description.dump.clone());
        let stored = std::iter::once(producer).chain(earlier);
        (!dumps::are_several(stored, &tasks)).then_some((manifest, latest))
    }

    /// Returns the attributes of a part of a snapshot, or `None` if the snapshot is deleted.
    pub(super) fn snapshot_attr(&self, ino: Ino) -> Option<FileAttr> {
        let (manifest, part) = part(ino)?;
        Some(self.part_attr(manifest, &self.snapshot(manifest)?, part))
    }

    fn part_attr(&self, manifest: Ino, info: &SnapshotInfo, part: Part) -> FileAttr {
        // Use the manifest's atime, because its mtime changes with every verification.
        let at = info.attributes.atime;
        let base = Attributes {
            ino: number(manifest, part),
            mtime: at,
            ctime: at,
            size: 0,
            stored: 0,
            ..info.attributes
        };
        let directory = Attributes { kind: Kind::Directory, ..base };
        match part {
            Part::Directory => self.core.view.attr(&Attributes { mode: 0o555, ..directory }),
            // The original files may have been protected by a directory outside the snapshot, and
            // uids differ between hosts. Only the daemon's user, who can read everything anyway,
            // gets access.
            Part::Files => {
                let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
                attr::file_attr(&Attributes { mode: 0o700, uid, gid, ..directory })
            }
            Part::Stream => {
                let size = info.description.stream.unwrap_or_default();
                let owner = info.stream.map(|stream| self.core.view.effective(stream));
                let daemon = (geteuid().as_raw(), getegid().as_raw());
                let (uid, gid) = owner.map_or(daemon, |it| (it.uid, it.gid));
                // OPEN decides about the named readers. A copy gets this mode, so it is no wider
                // than that of `backup`.
                let mode = owner.filter(|_| info.has_readers).map_or(0o400, |it| it.mode & 0o444);
                attr::file_attr(&Attributes { mode, uid, gid, size, stored: size, ..base })
            }
            Part::Latest => {
                let size = info.description.name.len() as u64;
                self.core.view.attr(&Attributes { kind: Kind::Symlink, mode: 0o777, size, ..base })
            }
        }
    }

    /// Handles LOOKUP in a snapshot's own directory.
    pub(super) fn lookup_part(self: &Arc<Self>, manifest: Ino, name: &[u8], reply: ReplyEntry) {
        if name == MANIFEST && !self.core.cluster.is_followed(manifest) {
            return self.core.after_subscribing(self, vec![manifest], move |this| {
                this.lookup_part(manifest, MANIFEST, reply);
            });
        }
        let _reply_lock = self.core.lock_replies();
        let Some(info) = self.snapshot(manifest) else { return reply.error(Errno::ESTALE) };
        if name == MANIFEST {
            return self.core.reply_entry(reply, &info.attributes, TTL_NONE);
        }
        match info.parts().find(|(known, _)| known.as_bytes() == name) {
            Some((_, part)) => {
                reply.entry(&ttl_of_part(part), &self.part_attr(manifest, &info, part), GENERATION);
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    /// Returns the target of the `latest` link.
    pub(super) fn latest_target(&self, manifest: Ino) -> Option<Vec<u8>> {
        Some(self.snapshot(manifest)?.description.name.clone().into_bytes())
    }

    /// Lists a snapshot's own directory.
    pub(super) fn list_parts(self: &Arc<Self>, manifest: Ino, offset: u64, mut page: DirReply) {
        if !page.is_names_only() && !self.core.cluster.is_followed(manifest) {
            return self.core.after_subscribing(self, vec![manifest], move |this| {
                this.list_parts(manifest, offset, page);
            });
        }
        let _reply_lock = self.core.lock_replies();
        let Some(info) = self.snapshot(manifest) else { return page.error(Errno::ENOENT) };
        let own = self.part_attr(manifest, &info, Part::Directory);
        let parent = self.core.cluster.tree().attributes(info.parent).unwrap_or(info.attributes);
        if page.add_dots(offset, [&own, &self.core.view.attr(&parent)]) {
            return page.ok();
        }
        if offset < FIRST_ENTRY {
            if page.add(FIRST_ENTRY, MANIFEST, &self.core.view.attr(&info.attributes), TTL_NONE) {
                return page.ok();
            }
            if !page.is_names_only() {
                self.core.cache.inodes.count_lookup(manifest);
            }
        }
        let mut parts =
            (FIRST_ENTRY + 1..).zip(info.parts()).filter(|(cookie, _)| *cookie > offset);
        let _ = parts.any(|(cookie, (name, part))| {
            page.add(cookie, name.as_bytes(), &self.part_attr(manifest, &info, part), TTL_NONE)
        });
        page.ok();
    }

    /// Lists a node's `snapshots/`. Each manifest appears as a directory, and any other entry
    /// appears unchanged.
    pub(crate) fn list_snapshots(self: &Arc<Self>, request: ListRequest, mut page: DirReply) {
        let ListRequest { directory, offset, .. } = request;
        self.core.cache.inodes.mark_pages_cached(directory);
        let reply_lock = self.core.lock_replies();
        let tree = self.core.cluster.tree();
        let own = tree.attributes(directory);
        let above = tree.parent(directory).and_then(|above| tree.attributes(above));
        let mut entries = Vec::new();
        let listed = tree.list(directory, tree_cookie(offset), &mut |entry| {
            let attributes = tree.attributes(entry.ino);
            entries.extend(attributes.map(|found| (entry.cookie, entry.name.to_vec(), found)));
            entries.len() < PAGE_MANIFESTS_MAX
        });
        drop(tree);
        let (Some(own), Ok(())) = (own, listed) else { return page.error(Errno::ENOENT) };
        let entries: Vec<_> = entries
            .into_iter()
            .map(|(cookie, name, found)| (cookie, name, found, self.snapshot(found.ino)))
            .collect();
        let plain_entries = entries.iter().filter(|(.., info)| info.is_none());
        let inos = plain_entries.map(|(_, _, found, _)| found.ino);
        let unsubscribed: Vec<Ino> =
            inos.filter(|ino| !self.core.cluster.is_followed(*ino)).collect();
        if !page.is_names_only() && !unsubscribed.is_empty() {
            drop(reply_lock);
            return self.core.after_subscribing(self, unsubscribed, move |this| {
                this.list_snapshots(request, page);
            });
        }
        let above = above.filter(|_| directory != self.core.view.root).unwrap_or(own);
        if page.add_dots(offset, [&self.core.view.attr(&own), &self.core.view.attr(&above)]) {
            return self.core.reply_listing(request, page, false);
        }

        let is_empty = offset >= DOT_DOT && entries.is_empty();
        for (cookie, name, attributes, info) in entries {
            let full = match info {
                Some(info) => {
                    let attr = self.part_attr(attributes.ino, &info, Part::Directory);
                    page.add(cookie, info.description.name.as_bytes(), &attr, TTL_NONE)
                }
                None => {
                    let full = page.add(cookie, &name, &self.core.view.attr(&attributes), TTL_NONE);
                    if !full && !page.is_names_only() {
                        self.core.cache.inodes.count_lookup(attributes.ino);
                    }
                    full
                }
            };
            if full {
                break;
            }
        }
        self.core.reply_listing(request, page, is_empty);
    }
}

impl SnapshotInfo {
    /// Returns the entries of the snapshot's directory other than the manifest.
    fn parts(&self) -> impl Iterator<Item = (&'static str, Part)> {
        let stream = self.description.stream.map(|_| ("stream", Part::Stream));
        let files = self.description.has_files.then_some(("files", Part::Files));
        stream.into_iter().chain(files)
    }
}

fn is_directory_name(name: &str) -> bool {
    manifest_name(name).is_some()
}
