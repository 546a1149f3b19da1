//! A minimal FUSE filesystem: an in-memory tree behind one lock. Its latency is the lower bound for
//! any FUSE filesystem.

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use keepfs::error::Error;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The first argument that makes the benchmark serve this filesystem. The second is the mount
/// point.
pub const VERB: &str = "null-fs";

/// Serves the filesystem at `dir` until standard input closes, so it never outlives its parent.
pub fn serve(dir: &Path) -> Result<(), Error> {
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("keepfs-null".into())];
    let mounted =
        fuser::spawn_mount(NullFs::default(), dir, &config).map_err(Error::file("mount", dir))?;
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    mounted.umount_and_join().map_err(Error::file("unmount", dir))
}

/// Effectively infinite: the tree changes only through this mount.
const TTL: Duration = Duration::from_secs(3600);

struct Node {
    attributes: FileAttr,
    data: Vec<u8>,
    /// A directory's entries, keyed by readdir offset.
    entries: BTreeMap<u64, (OsString, INodeNo)>,
    positions: HashMap<OsString, u64>,
}

struct Nodes {
    nodes: HashMap<INodeNo, Node>,
    /// The last number allocated, as an inode number or a readdir offset.
    last: u64,
}

struct NullFs(Mutex<Nodes>);

impl Default for NullFs {
    fn default() -> NullFs {
        let mut nodes = Nodes { nodes: HashMap::new(), last: INodeNo::ROOT.0 };
        nodes.insert(INodeNo::ROOT, FileType::Directory, 0o755);
        NullFs(Mutex::new(nodes))
    }
}

impl Nodes {
    fn insert(&mut self, ino: INodeNo, kind: FileType, perm: u16) -> FileAttr {
        let now = SystemTime::now();
        let attributes = FileAttr {
            ino,
            size: 0,
            blocks: 0,
            atime: now,
            mtime: now,
            ctime: now,
            crtime: now,
            kind,
            perm,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        let (entries, positions) = (BTreeMap::new(), HashMap::new());
        self.nodes.insert(ino, Node { attributes, data: Vec::new(), entries, positions });
        attributes
    }

    fn create(&mut self, parent: INodeNo, name: &OsStr, kind: FileType, mode: Mode) -> FileAttr {
        self.last += 1;
        let attributes = self.insert(INodeNo(self.last), kind, mode.bits());
        self.link(parent, name, attributes.ino);
        attributes
    }

    fn link(&mut self, parent: INodeNo, name: &OsStr, ino: INodeNo) {
        self.last += 1;
        let position = self.last;
        let directory = self.nodes.get_mut(&parent).expect("the kernel looked it up");
        directory.entries.insert(position, (name.to_owned(), ino));
        directory.positions.insert(name.to_owned(), position);
    }

    fn unlink(&mut self, parent: INodeNo, name: &OsStr) -> Option<INodeNo> {
        let directory = self.nodes.get_mut(&parent)?;
        let position = directory.positions.remove(name)?;
        directory.entries.remove(&position).map(|(_, ino)| ino)
    }

    fn find(&self, parent: INodeNo, name: &OsStr) -> Option<FileAttr> {
        let directory = self.nodes.get(&parent)?;
        let (_, ino) = directory.entries.get(directory.positions.get(name)?)?;
        Some(self.nodes.get(ino)?.attributes)
    }

    /// Returns the offset, name and attributes of each entry after the offset `after`.
    fn list(&self, ino: INodeNo, after: u64) -> impl Iterator<Item = (u64, &OsStr, &FileAttr)> {
        let rest = (Bound::Excluded(after), Bound::Unbounded);
        let entries =
            self.nodes.get(&ino).into_iter().flat_map(move |node| node.entries.range(rest));
        entries.map(|(position, (name, ino))| {
            (*position, name.as_os_str(), &self.nodes[ino].attributes)
        })
    }
}

fn kept() -> FopenFlags {
    FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH
}

impl Filesystem for NullFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let flags = InitFlags::FUSE_DO_READDIRPLUS | InitFlags::FUSE_READDIRPLUS_AUTO;
        config.add_capabilities(flags).map_err(|_| io::ErrorKind::Unsupported.into())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.0.lock().find(parent, name) {
            Some(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.0.lock().nodes.get(&ino) {
            Some(node) => reply.attr(&TTL, &node.attributes),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid, gid, size, mtime, .. } = changes;
        let mut nodes = self.0.lock();
        let Some(node) = nodes.nodes.get_mut(&ino) else { return reply.error(Errno::ENOENT) };
        let attributes = &mut node.attributes;
        attributes.perm = mode.map_or(attributes.perm, |mode| mode.bits());
        attributes.uid = uid.unwrap_or(attributes.uid);
        attributes.gid = gid.unwrap_or(attributes.gid);
        attributes.mtime = match mtime {
            Some(TimeOrNow::SpecificTime(time)) => time,
            Some(TimeOrNow::Now) => SystemTime::now(),
            None => attributes.mtime,
        };
        if let Some(size) = size {
            node.data.resize(size as usize, 0);
            attributes.size = size;
        }
        reply.attr(&TTL, attributes);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let attributes = self.0.lock().create(parent, name, FileType::Directory, mode);
        reply.entry(&TTL, &attributes, Generation(0));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let attributes = self.0.lock().create(parent, name, FileType::RegularFile, mode);
        reply.created(&TTL, &attributes, Generation(0), FileHandle(0), kept());
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        match self.0.lock().unlink(parent, name) {
            Some(_) => reply.ok(),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut nodes = self.0.lock();
        match nodes.find(parent, name) {
            Some(found) if nodes.nodes[&found.ino].entries.is_empty() => {
                nodes.unlink(parent, name);
                reply.ok();
            }
            Some(_) => reply.error(Errno::ENOTEMPTY),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut nodes = self.0.lock();
        let Some(ino) = nodes.unlink(parent, name) else { return reply.error(Errno::ENOENT) };
        nodes.unlink(new_parent, new_name);
        nodes.link(new_parent, new_name, ino);
        reply.ok();
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), kept());
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let nodes = self.0.lock();
        let data = nodes.nodes.get(&ino).map_or(&[][..], |node| &node.data);
        let start = data.len().min(offset as usize);
        reply.data(&data[start..data.len().min(start + size as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut nodes = self.0.lock();
        let Some(node) = nodes.nodes.get_mut(&ino) else { return reply.error(Errno::ENOENT) };
        let (start, end) = (offset as usize, offset as usize + data.len());
        node.data.resize(node.data.len().max(end), 0);
        node.data[start..end].copy_from_slice(data);
        node.attributes.size = node.data.len() as u64;
        reply.written(data.len() as u32);
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        for (position, name, entry) in self.0.lock().list(ino, offset) {
            if reply.add(entry.ino, position, entry.kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn readdirplus(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        for (position, name, entry) in self.0.lock().list(ino, offset) {
            if reply.add(position, name, &TTL, entry, Generation(0)) {
                break;
            }
        }
        reply.ok();
    }
}
