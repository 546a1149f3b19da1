//! Reads within a backup snapshot: its `files/` tree and its `stream`.
//!
//! A directory that is not in memory may have to be loaded from a slow disk or another replica.
//! That happens on a thread pool, and a caller that is killed meanwhile is answered at once.

use super::snapshot_dirs::{SnapshotInfo, ttl_of_part};
use crate::backup_api::snapshots::{Listing, SnapshotEntry, SnapshotStore};
use crate::backup_api::streams::StreamSource;
use crate::mount::Caller;
use crate::mount::backup::snapshots::{self, Directory, Part, Snapshots, number, part};
use crate::mount::handles::{Handle, HandleKind, SnapshotFile};
use crate::mount::kernel::attr::{self, BLOCK_BYTES, GENERATION, TTL, TTL_BRIEF, TTL_NONE};
use crate::mount::kernel::errno;
use crate::mount::ops::dir_reply::{DOT_DOT, DirReply, FIRST_ENTRY};
use crate::tree::{Ino, Kind, Time};
use fuser::{Errno, FileAttr, FileHandle, FopenFlags, INodeNo};
use fuser::{ReplyAttr, ReplyData, ReplyEntry, ReplyLseek, ReplyOpen};
use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Returns how long the kernel may cache an entry. A crash loses the table of inodes. The kernel
/// looks a file up again when its OPEN fails, but it sends no request to open a directory.
fn ttl_of(entry: &SnapshotEntry) -> Duration {
    if entry.kind == Kind::Directory { TTL_BRIEF } else { TTL }
}

impl Snapshots {
    /// Runs `query` on the snapshot pool and passes its result to `callback`, or EINTR if the
    /// caller is killed first.
    fn query_store<T: 'static>(
        self: &Arc<Self>,
        caller: Caller,
        query: impl FnOnce(&dyn SnapshotStore) -> io::Result<T> + Send + 'static,
        callback: impl FnOnce(&Arc<Snapshots>, Result<T, Errno>) + Send + 'static,
    ) {
        let Some(store) = self.store.clone() else {
            return callback(self, Err(Errno::EOPNOTSUPP));
        };
        let on_result = move |this: &Arc<Snapshots>, told: Result<io::Result<T>, _>| match told {
            Ok(result) => callback(this, result.map_err(|error| errno::of_error(&error))),
            Err(_) => callback(this, Err(Errno::EINTR)),
        };
        let pending = self.core.register_reply(self, caller.pid, on_result);
        self.pool.run(move || drop(pending.complete(Ok(query(&*store)))));
    }

    /// Calls `callback` with the directory's listing, at once if it is in memory.
    fn with_listing(
        self: &Arc<Self>,
        caller: Caller,
        directory: &Arc<Directory>,
        callback: impl FnOnce(&Arc<Snapshots>, Result<Listing, Errno>) + Send + 'static,
    ) {
        let Some(snapshot) = self.snapshot(directory.manifest).map(|info| info.of) else {
            return callback(self, Err(Errno::ESTALE));
        };
        let id = directory.id;
        let listed = self.store.as_ref().and_then(|store| store.listed(&snapshot, id.as_ref()));
        match listed {
            Some(listing) => callback(self, Ok(listing)),
            None => {
                self.query_store(caller, move |store| store.list(&snapshot, id.as_ref()), callback)
            }
        }
    }

    /// Calls `callback` with the snapshot entry of an inode that the kernel holds.
    pub(crate) fn with_entry(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        callback: impl FnOnce(&Arc<Snapshots>, Result<&SnapshotEntry, Errno>) + Send + 'static,
    ) {
        let Some((parent, index)) = self.inodes.place(ino) else {
            return callback(self, Err(Errno::ESTALE));
        };
        self.with_listing(caller, &parent, move |this, listing| match &listing {
            Ok(listing) => callback(this, listing.get(index).ok_or(Errno::ESTALE)),
            Err(errno) => callback(this, Err(*errno)),
        });
    }

    /// Returns the directory for `files/` or an inode below it.
    fn snapshot_directory(&self, ino: Ino) -> Option<Arc<Directory>> {
        match part(ino) {
            Some((manifest, Part::Files)) => {
                let above = number(manifest, Part::Directory);
                Some(Arc::new(Directory { manifest, id: None, ino, above }))
            }
            Some(_) => None,
            None => self.inodes.directory(ino),
        }
    }

    /// Handles LOOKUP within a snapshot.
    pub(crate) fn lookup(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        if let Some((manifest, Part::Directory)) = part(parent) {
            return self.lookup_part(manifest, name, reply);
        }
        // Access by file handle, as through NFS, is not supported here. ESTALE forces a lookup by
        // name.
        let is_handle = matches!(name, b"." | b"..");
        let Some(directory) = self.snapshot_directory(parent).filter(|_| !is_handle) else {
            return reply.error(Errno::ESTALE);
        };
        let (within, name) = (Arc::clone(&directory), name.to_vec());
        self.with_listing(caller, &directory, move |this, listing| {
            let listing = match listing {
                Ok(listing) => listing,
                Err(errno) => return reply.error(errno),
            };
            match listing.binary_search_by(|entry| entry.name.cmp(&name)) {
                Ok(index) => {
                    let entry = &listing[index];
                    let ino = this.inodes.looked_up(&within, index, entry);
                    reply.entry(&ttl_of(entry), &snapshot_entry_attr(ino, entry), GENERATION);
                }
                Err(_) => {
                    reply.entry_with_ttls(&TTL_NONE, &TTL, &attr::negative_entry(), GENERATION)
                }
            }
        });
    }

    pub(crate) fn getattr(self: &Arc<Self>, caller: Caller, ino: Ino, reply: ReplyAttr) {
        if let Some((_, part)) = part(ino) {
            return match self.snapshot_attr(ino) {
                Some(attr) => reply.attr(&ttl_of_part(part), &attr),
                None => reply.error(Errno::ESTALE),
            };
        }
        self.with_entry(caller, ino, move |_, entry| match entry {
            Ok(entry) => reply.attr(&ttl_of(entry), &snapshot_entry_attr(ino, entry)),
            Err(errno) => reply.error(errno),
        });
    }

    pub(crate) fn readlink(self: &Arc<Self>, caller: Caller, ino: Ino, reply: ReplyData) {
        if let Some((manifest, _)) = part(ino) {
            return match self.latest_target(manifest) {
                Some(target) => reply.data(&target),
                None => reply.error(Errno::ESTALE),
            };
        }
        self.with_entry(caller, ino, move |_, entry| match entry {
            Ok(entry) => reply.data(&entry.target),
            Err(errno) => reply.error(errno),
        });
    }

    /// Handles READDIR and READDIRPLUS within a snapshot.
    pub(crate) fn readdir(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        offset: u64,
        mut page: DirReply,
    ) {
        if let Some((manifest, Part::Directory)) = part(ino) {
            return self.list_parts(manifest, offset, page);
        }
        let Some(directory) = self.snapshot_directory(ino) else {
            // The C library would take ENOENT for the end of an empty directory.
            return page.error(Errno::ESTALE);
        };
        let within = Arc::clone(&directory);
        self.with_listing(caller, &directory, move |this, listing| {
            let listing = match listing {
                Ok(listing) => listing,
                Err(errno) => return page.error(errno),
            };
            let dot = |ino| FileAttr {
                ino: INodeNo(ino),
                kind: fuser::FileType::Directory,
                ..attr::negative_entry()
            };
            if !page.add_dots(offset, [&dot(within.ino.0), &dot(within.above.0)]) {
                this.fill_snapshot_page(
                    &within,
                    &listing,
                    offset.saturating_sub(DOT_DOT),
                    &mut page,
                );
            }
            page.ok();
        });
    }

    /// Adds the entries from index `after` on until the page is full. For READDIRPLUS, each counts
    /// as a lookup.
    fn fill_snapshot_page(
        &self,
        within: &Arc<Directory>,
        listing: &Listing,
        after: u64,
        page: &mut DirReply,
    ) {
        let inodes = &self.inodes;
        for (index, entry) in listing.iter().enumerate().skip(after as usize) {
            let counts_lookups = !page.is_names_only();
            let ino = match counts_lookups {
                true => inodes.looked_up(within, index, entry),
                false => snapshots::number_of(within, entry),
            };
            if page.add(
                FIRST_ENTRY + index as u64,
                &entry.name,
                &snapshot_entry_attr(ino, entry),
                ttl_of(entry),
            ) {
                if counts_lookups {
                    inodes.forget(ino, 1);
                }
                return;
            }
        }
    }

    /// Handles OPEN of a file in a snapshot. Its content never changes, so the kernel may cache it.
    pub(crate) fn open(self: &Arc<Self>, caller: Caller, ino: Ino, flags: i32, reply: ReplyOpen) {
        if flags & libc::O_ACCMODE != libc::O_RDONLY || flags & libc::O_TRUNC != 0 {
            return reply.error(Errno::EPERM);
        }
        let opened = move |this: &Arc<Snapshots>, file: Result<SnapshotFile, Errno>| {
            let file = match file {
                Ok(file) => file,
                Err(errno) => return reply.error(errno),
            };
            let kind = HandleKind::Snapshot(file);
            let fopen = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH;
            match this.core.handles.open(Handle::new(ino, flags, this.core.cluster.session(), kind))
            {
                Some(handle) => reply.opened(FileHandle(handle.fh), fopen),
                None => reply.error(Errno::ESTALE),
            }
        };
        self.open_file(caller, ino, opened);
    }

    /// Calls `opened` with the content of a file in a snapshot.
    pub(crate) fn open_file(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        opened: impl FnOnce(&Arc<Snapshots>, Result<SnapshotFile, Errno>) + Send + 'static,
    ) {
        if let Some((manifest, part)) = part(ino) {
            let Some(SnapshotInfo { of: snapshot, stream, .. }) = self.snapshot(manifest) else {
                return opened(self, Err(Errno::ESTALE));
            };
            if part != Part::Stream {
                return opened(self, Err(Errno::EISDIR));
            }
            // Root's OPEN was checked already, as was the descriptor of an earlier daemon.
            let guarded = stream.filter(|_| caller.uid != 0);
            let core = Arc::clone(&self.core);
            let open = move |store: &dyn SnapshotStore| {
                if guarded.is_some_and(|it| !core.may_read_streams(caller, &it)) {
                    return Err(rustix::io::Errno::ACCESS.into());
                }
                let source: Arc<dyn StreamSource> = Arc::from(store.open_stream(&snapshot)?);
                Ok(SnapshotFile { size: source.size(), source: Some(source), holes: Vec::new() })
            };
            return self.query_store(caller, open, opened);
        }
        let location = self.inodes.place(ino);
        let info = location.and_then(|(within, _)| self.snapshot(within.manifest));
        self.with_entry(caller, ino, move |this, entry| {
            let file = entry.and_then(|entry| {
                let (Some(info), Some(store)) = (&info, &this.store) else {
                    return Err(Errno::ESTALE);
                };
                if entry.kind != Kind::File {
                    return Err(Errno::EINVAL);
                }
                let open = || store.open(&info.of, entry).map(Arc::<dyn StreamSource>::from);
                let source = (entry.size > 0).then(open).transpose();
                let source = source.map_err(|error| errno::of_error(&error))?;
                Ok(SnapshotFile { source, size: entry.size, holes: entry.holes.clone() })
            });
            opened(this, file);
        });
    }

    /// Handles `SEEK_DATA` and `SEEK_HOLE` for a file in a snapshot.
    pub(crate) fn lseek(
        self: &Arc<Self>,
        ino: Ino,
        fh: u64,
        offset: u64,
        hole: bool,
        reply: ReplyLseek,
    ) {
        let answer = move |file: Result<&SnapshotFile, &Errno>| match file
            .map(|file| seek(file, offset, hole))
        {
            Ok(Some(offset)) => reply.offset(offset),
            Ok(None) => reply.error(Errno::ENXIO),
            Err(errno) => reply.error(*errno),
        };

        match self.core.handles.get(fh).as_deref().map(|handle| &handle.kind) {
            Some(HandleKind::Snapshot(file)) => answer(Ok(file)),
            // An earlier daemon has opened it.
            _ => self.open_file(Caller::KERNEL, ino, move |_, file| answer(file.as_ref())),
        }
    }
}

/// Returns the start of the next data, or of the next hole, at or after `offset`. Returns `None` if
/// there is none before the end.
fn seek(file: &SnapshotFile, offset: u64, hole: bool) -> Option<u64> {
    let next = file.holes.iter().find(|(_, end)| *end > offset);
    let found = match (next, hole) {
        (Some((start, end)), false) if *start <= offset => *end,
        (_, false) => offset,
        (Some((start, _)), true) => offset.max(*start),
        (None, true) => file.size,
    };
    (offset < file.size && (hole || found < file.size)).then_some(found)
}

fn snapshot_entry_attr(ino: Ino, entry: &SnapshotEntry) -> FileAttr {
    let (seconds, nanoseconds) = entry.modified;
    let time = attr::system_time(Time::new(seconds, nanoseconds));
    let holes: u64 = entry.holes.iter().map(|(start, end)| end - start).sum();
    FileAttr {
        ino: INodeNo(ino.0),
        size: entry.size,
        blocks: (entry.size - holes).div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: UNIX_EPOCH,
        kind: attr::file_type(entry.kind),
        perm: (entry.mode & 0o7777) as u16,
        nlink: entry.links,
        uid: entry.uid,
        gid: entry.gid,
        rdev: entry.device,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seek_finds_data_and_holes() {
        let file =
            SnapshotFile { source: None, size: 100, holes: vec![(0, 10), (50, 60), (90, 100)] };
        let data = [0, 9, 10, 49, 50, 60, 89, 90, 100].map(|at| seek(&file, at, false));
        let at = [10, 10, 10, 49, 60, 60, 89].map(Some);
        assert_eq!(data[..7], at);
        assert_eq!(data[7..], [None, None]);
        let holes = [0, 9, 10, 49, 50, 60, 89, 90, 100].map(|at| seek(&file, at, true));
        assert_eq!(holes[..8], [0, 9, 50, 50, 50, 90, 90, 90].map(Some));
        assert_eq!(holes[8], None);
        let plain = SnapshotFile { source: None, size: 5, holes: Vec::new() };
        assert_eq!([seek(&plain, 3, false), seek(&plain, 3, true)], [Some(3), Some(5)]);
    }
}
