//! The in-memory inode. Its layout is compact because a tree may hold millions.

pub(crate) mod content;
pub(crate) mod directory;
pub(crate) mod parent_hint;
pub(crate) mod set_id;

use super::data_mark::{DATA_XATTR, DataMark};
use super::types::version::Version;
use super::{Attributes, Ino, Kind, Name, NewNode, Role, SessionId, Time, Zxid};
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use content::Content;
use directory::Directory;
use parent_hint::ParentHint;
use set_id::set_id_lost;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Permission bits, set-id and sticky.
pub(super) const MODE_BITS: u32 = 0o7777;

/// A file, directory or other object in the tree. The field order is the snapshot encoding.
#[derive(Clone, Encode, Decode)]
pub(super) struct Inode {
    pub body: Body,
    /// Rarely used fields, allocated on demand.
    pub ext: Option<Arc<InodeExt>>,
    /// The location of one of the inode's directory entries.
    pub parent_hint: ParentHint,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub version: Version,
    pub aversion: u32,
    pub uid: u32,
    pub gid: u32,
    /// The link count; 0 for an orphan.
    pub links: u32,
    /// The mode, limited to [`MODE_BITS`].
    pub mode: u16,
}

/// A million inodes, including data and names, must fit into 350 MB.
const _: () = assert!(size_of::<Inode>() <= 104);

/// The part of an inode that depends on its kind.
#[derive(Clone, Encode, Decode)]
pub(super) enum Body {
    File(Content),
    Directory(Arc<Directory>),
    Symlink(Arc<[u8]>),
    Fifo,
    Socket,
    CharDevice { rdev: u32 },
    BlockDevice { rdev: u32 },
    Stream(Arc<Stream>),
}

/// The fields that most inodes do not need.
#[derive(Clone, Default, PartialEq, Encode, Decode)]
pub(super) struct InodeExt {
    /// The session that owns an ephemeral entry or a ticket.
    pub owner: Option<SessionId>,
    pub xattrs: BTreeMap<Name, Box<[u8]>>,
    /// The path of the lock that is required to modify the inode.
    pub fence: Option<Box<[u8]>>,
    /// The queue that the inode was claimed from, and its name there.
    pub claimed: Option<Box<(Ino, Name)>>,
    /// The encrypted secret of a backup directory, which only replicas can decrypt.
    pub sealed: Option<Box<[u8]>>,
    /// The locations of the inode's other hard links, at most `LINKS_MAX`. Derived from the
    /// directory entries.
    pub extra_hints: Unencoded<Vec<ParentHint>>,
    /// The number of appends since the last other data change. A deferred `O_TRUNC` uses it.
    /// In an atomic directory, every write in place counts, because readers must see it.
    pub appends: Unencoded<u64>,
}

/// A field that is omitted from the inode's snapshot record and decodes to its default.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Unencoded<T>(pub T);

impl<T> Encode for Unencoded<T> {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<T: Default, Context> Decode<Context> for Unencoded<T> {
    fn decode<D: Decoder<Context = Context>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Unencoded::default())
    }
}

bincode::impl_borrow_decode!(Unencoded<Vec<ParentHint>>);
bincode::impl_borrow_decode!(Unencoded<u64>);

/// The file `/backup/node/NAME/backup`, whose data is stored outside the tree.
#[derive(Clone, Default, Encode, Decode)]
pub(super) struct Stream {
    pub size: u64,
    /// The newest snapshot's name.
    pub latest: Option<Name>,
}

impl Body {
    /// Returns the body of a new inode. `directory` is called only to build a directory, which
    /// needs its parent and role.
    pub fn new(node: &NewNode, directory: impl FnOnce() -> Directory) -> Body {
        match node {
            NewNode::File => Body::File(Content::empty()),
            NewNode::Directory => Body::Directory(Arc::new(directory())),
            NewNode::Symlink { target } => Body::Symlink(target[..].into()),
            NewNode::Fifo => Body::Fifo,
            NewNode::Socket => Body::Socket,
            NewNode::CharDevice { rdev } => Body::CharDevice { rdev: *rdev },
            NewNode::BlockDevice { rdev } => Body::BlockDevice { rdev: *rdev },
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Body::File(_) => Kind::File,
            Body::Directory(_) => Kind::Directory,
            Body::Symlink(_) => Kind::Symlink,
            Body::Fifo => Kind::Fifo,
            Body::Socket => Kind::Socket,
            Body::CharDevice { .. } => Kind::CharDevice,
            Body::BlockDevice { .. } => Kind::BlockDevice,
            Body::Stream(_) => Kind::Stream,
        }
    }

    fn size(&self) -> u64 {
        match self {
            Body::File(content) => content.size(),
            Body::Directory(directory) => directory.entries.len() as u64,
            Body::Symlink(target) => target.len() as u64,
            Body::Stream(stream) => stream.size,
            Body::Fifo | Body::Socket | Body::CharDevice { .. } | Body::BlockDevice { .. } => 0,
        }
    }

    /// Returns the size without holes.
    fn allocated_size(&self) -> u64 {
        match self {
            Body::File(content) => content.stored(),
            _ => self.size(),
        }
    }

    fn rdev(&self) -> u32 {
        match self {
            Body::CharDevice { rdev } | Body::BlockDevice { rdev } => *rdev,
            _ => 0,
        }
    }
}

impl Inode {
    pub fn new(body: Body, mode: u32, uid: u32, gid: u32, zxid: Zxid, now: Time) -> Inode {
        Inode {
            links: if matches!(body, Body::Directory(_)) { 2 } else { 1 },
            body,
            ext: None,
            parent_hint: ParentHint::NONE,
            atime: now,
            mtime: now,
            ctime: now,
            czxid: zxid,
            mzxid: zxid,
            version: Version::default(),
            aversion: 0,
            uid,
            gid,
            mode: (mode & MODE_BITS) as u16,
        }
    }

    pub fn mode(&self) -> u32 {
        u32::from(self.mode)
    }

    pub fn set_mode(&mut self, mode: u32) {
        self.mode = (mode & MODE_BITS) as u16;
    }

    /// Clears the set-id bits that an unprivileged write removes even for a member of the file's
    /// group.
    pub fn clear_set_id(&mut self) {
        self.set_mode(self.mode() & !set_id_lost(self.mode(), || true));
    }

    /// Records a data change: updates the version and times, and resets the append count.
    pub fn touch_data(&mut self, zxid: Zxid, now: Time) {
        self.version = self.version.next();
        self.mzxid = zxid;
        self.mtime = now;
        self.ctime = now;
        if self.appends() > 0 {
            self.update_ext(|rare| rare.appends.0 = 0);
        }
    }

    /// Like [`Inode::touch_data`], for a change that may add to the append count instead.
    pub fn touch_in_place(&mut self, zxid: Zxid, now: Time, counts_as_append: bool) {
        let appends = self.appends();
        self.touch_data(zxid, now);

        if counts_as_append {
            self.update_ext(|rare| rare.appends.0 = appends.saturating_add(1));
        }
    }

    /// Returns the number of appends since the last other data change.
    pub fn appends(&self) -> u64 {
        self.ext.as_ref().map_or(0, |rare| rare.appends.0)
    }

    pub fn is_directory(&self) -> bool {
        matches!(self.body, Body::Directory(_))
    }

    pub fn directory(&self) -> Option<&Directory> {
        match &self.body {
            Body::Directory(directory) => Some(directory),
            _ => None,
        }
    }

    pub fn directory_mut(&mut self) -> Option<&mut Directory> {
        match &mut self.body {
            Body::Directory(directory) => Some(Arc::make_mut(directory)),
            _ => None,
        }
    }

    pub fn owner(&self) -> SessionId {
        self.ext.as_ref().and_then(|rare| rare.owner).unwrap_or(SessionId::NONE)
    }

    /// Sets the owning session. A change of owner clears the claim.
    pub fn set_owner(&mut self, owner: SessionId) {
        if owner == self.owner() {
            return;
        }
        self.update_ext(|rare| {
            rare.owner = (owner != SessionId::NONE).then_some(owner);
            rare.claimed = None;
        });
    }

    /// Records that the inode has a directory entry at `hint`.
    pub fn add_parent_hint(&mut self, hint: ParentHint) {
        if self.parent_hint == ParentHint::NONE {
            self.parent_hint = hint;
        } else if hint != ParentHint::NONE {
            self.update_ext(|rare| rare.extra_hints.0.push(hint));
        }
    }

    /// Returns the hints of all the inode's names. The first may be [`ParentHint::NONE`].
    pub fn parent_hints(&self) -> impl Iterator<Item = ParentHint> {
        let others = self.ext.as_ref().map_or(&[][..], |rare| &rare.extra_hints.0);
        std::iter::once(self.parent_hint).chain(others.iter().copied())
    }

    /// Removes all hints.
    pub fn clear_parent_hints(&mut self) {
        self.parent_hint = ParentHint::NONE;
        if self.ext.as_ref().is_some_and(|rare| !rare.extra_hints.0.is_empty()) {
            self.update_ext(|rare| rare.extra_hints.0.clear());
        }
    }

    /// Removes the hint of one directory entry.
    pub fn remove_parent_hint(&mut self, hint: ParentHint) {
        let others = self.ext.as_ref().map_or(&[][..], |rare| &rare.extra_hints.0);
        if let Some(index) = others.iter().rposition(|other| *other == hint) {
            self.update_ext(|rare| rare.extra_hints.0.swap_remove(index));
        } else if self.parent_hint == hint {
            let last = others.len().checked_sub(1);
            self.parent_hint = last
                .and_then(|_| self.update_ext(|rare| rare.extra_hints.0.pop()))
                .unwrap_or(ParentHint::NONE);
        }
    }

    /// Runs `change` on the extension, allocating it first and dropping it again if it is empty.
    pub fn update_ext<T>(&mut self, change: impl FnOnce(&mut InodeExt) -> T) -> T {
        let ext = Arc::make_mut(self.ext.get_or_insert_default());
        let result = change(ext);
        if *ext == InodeExt::default() {
            self.ext = None;
        }
        result
    }

    /// Returns the bytes of data and xattrs that count toward the tree's size limit.
    pub fn stored(&self) -> u64 {
        let body = match &self.body {
            Body::File(content) => content.stored(),
            Body::Symlink(target) => target.len() as u64,
            _ => 0,
        };
        body + self.ext.as_ref().map_or(0, |rare| rare.bytes())
    }

    pub fn attributes(&self, ino: Ino) -> Attributes {
        let directory = self.directory().map(|directory| &directory.state);
        Attributes {
            ino,
            kind: self.body.kind(),
            mode: self.mode(),
            uid: self.uid,
            gid: self.gid,
            links: self.links,
            size: self.body.size(),
            stored: self.body.allocated_size(),
            rdev: self.body.rdev(),
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            czxid: self.czxid,
            mzxid: self.mzxid,
            pzxid: directory.map_or(0, |directory| directory.pzxid),
            version: self.version.get(),
            cversion: directory.map_or(0, |directory| directory.cversion),
            aversion: u64::from(self.aversion),
            owner: self.owner(),
            role: directory.map_or(Role::Plain, |directory| directory.role),
            marked_size: self.data_mark().map(|mark| mark.size()),
        }
    }

    /// A file with contents in the tree has no valid mark.
    pub(super) fn data_mark(&self) -> Option<DataMark> {
        let ext = self.ext.as_deref().filter(|_| matches!(self.body, Body::File(_)))?;
        DataMark::decode(ext.xattrs.get(DATA_XATTR).filter(|_| self.body.size() == 0)?)
    }
}

impl InodeExt {
    fn bytes(&self) -> u64 {
        let others = [&self.fence, &self.sealed].into_iter().flatten();
        self.xattr_bytes() + others.map(|bytes| bytes.len() as u64).sum::<u64>()
    }

    pub fn xattr_bytes(&self) -> u64 {
        self.xattrs.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum()
    }
}
