//! Commands that change an inode's mode, owner, times, size and xattrs.

use crate::limits::{XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX, XATTRS_BYTES_MAX};
use crate::tree::inode::content::Content;
use crate::tree::inode::set_id::SET_ID;
use crate::tree::inode::{Body, Inode, InodeExt};
use crate::tree::txn::Txn;
use crate::tree::{Change, Ino, Name, Refusal, Reply, SetAttributes, Tree, XattrMode};

/// The only xattr namespace that users can store.
const USER_PREFIX: &[u8] = b"user.";
/// The namespace reserved for keepfs. [`Txn::set_control_xattr`] handles the settable names.
const RESERVED_PREFIX: &[u8] = b"user.keepfs.";

impl Txn<'_> {
    pub fn set_attributes(&mut self, ino: Ino, set: &SetAttributes) -> Result<Reply, Refusal> {
        self.check_not_reserved(ino)?;
        let inode = self.inode(ino)?;
        let old_mode = inode.mode();
        let resized = match (set.size, &inode.body) {
            (Some(_), _) if self.tree.is_server_list(ino) => return Err(Refusal::NotPermitted),
            (Some(size), Body::File(content)) => {
                self.check_growth(content.size(), 0, size)?;
                let growth = Content::min_stored(size).saturating_sub(content.stored());
                self.check_space(ino, 0, growth)?;
                Some((content.size(), size))
            }
            (Some(_), Body::Directory(_)) => return Err(Refusal::IsADirectory),
            (Some(_), Body::Stream(_)) | (None, _) => None,
            (Some(_), _) => return Err(Refusal::Invalid),
        };
        if let Some((_, size)) = resized {
            self.check_znode_length(ino, size)?;
        }
        let (zxid, stamp, now) = (self.zxid(), self.stamp(), self.now());
        self.update_inode(ino, |inode| {
            if let (Some((_, size)), Body::File(content)) = (resized, &mut inode.body) {
                content.resize(size);
                inode.touch_data(zxid, now);
            }
            set_owner_and_mode(inode, set);
            if let Some(atime) = set.atime {
                inode.atime = atime.resolve(stamp);
            }
            if let Some(mtime) = set.mtime {
                inode.mtime = mtime.resolve(stamp);
            }
            inode.ctime = now;
        });
        if let Some((old, new)) = resized
            && old != new
        {
            let offset = old.min(new);
            self.emit(Change::Data { ino, offset, length: old.max(new) - offset });
        }
        if set.mode.or(set.uid).or(set.gid).is_some() {
            self.note_access_change(ino);
        }
        self.emit(Change::Attributes { ino });
        if resized.is_some() {
            self.track_write(ino);
        }
        self.track_chmod(ino, old_mode);
        Ok(Reply::Done)
    }

    /// Clears the set-id bits in `bits` and leaves the rest of the mode unchanged.
    pub fn drop_set_id(&mut self, ino: Ino, bits: u32) -> Result<Reply, Refusal> {
        let inode = self.inode(ino)?;
        if inode.is_directory() {
            return Err(Refusal::IsADirectory);
        }
        let mode = Some(inode.mode() & !(bits & SET_ID));
        self.set_attributes(ino, &SetAttributes { mode, ..SetAttributes::default() })
    }

    pub fn set_xattr(
        &mut self,
        ino: Ino,
        name: &Name,
        value: &[u8],
        mode: XattrMode,
    ) -> Result<Reply, Refusal> {
        if let Some(result) = self.set_control_xattr(ino, name, Some(value)) {
            return result;
        }
        let inode = self.inode_for_xattr(ino, name)?;
        if name.len() > XATTR_NAME_BYTES_MAX || value.len() > XATTR_VALUE_BYTES_MAX {
            return Err(Refusal::XattrTooBig);
        }
        let ext = inode.ext.as_deref();
        let old = ext.and_then(|rare| rare.xattrs.get(name));
        match mode {
            XattrMode::Create if old.is_some() => return Err(Refusal::AlreadyExists),
            XattrMode::Replace if old.is_none() => return Err(Refusal::NoXattr),
            _ => {}
        }
        let before = old.map_or(0, |old| name.len() + old.len()) as u64;
        let after = (name.len() + value.len()) as u64;
        if !self.tree.xattr_fits(ino, name, value) {
            return Err(Refusal::XattrTooBig);
        }
        self.check_space(ino, 0, after.saturating_sub(before))?;
        self.update_inode(ino, |inode| {
            inode.update_ext(|rare| rare.xattrs.insert(name.clone(), value.into()))
        });
        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }

    pub fn remove_xattr(&mut self, ino: Ino, name: &Name) -> Result<Reply, Refusal> {
        if let Some(result) = self.set_control_xattr(ino, name, None) {
            return result;
        }
        let ext = self.inode_for_xattr(ino, name)?.ext.as_deref();
        if !ext.is_some_and(|rare| rare.xattrs.contains_key(name)) {
            return Err(Refusal::NoXattr);
        }
        self.update_inode(ino, |inode| inode.update_ext(|rare| rare.xattrs.remove(name)));
        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }

    /// Returns the inode if it can store the xattr `name`. Only regular files, streams and
    /// directories have xattrs, and only in the `user.` namespace.
    fn inode_for_xattr(&self, ino: Ino, name: &[u8]) -> Result<&Inode, Refusal> {
        self.check_not_reserved(ino)?;
        let inode = self.inode(ino)?;
        let supports_xattrs =
            matches!(inode.body, Body::File(_) | Body::Directory(_) | Body::Stream(_));
        let is_user_xattr = name.starts_with(USER_PREFIX);
        if *name == *USER_PREFIX {
            return Err(Refusal::Invalid);
        }
        if !supports_xattrs
            || !is_user_xattr
            || name.starts_with(RESERVED_PREFIX)
            || name.contains(&0)
        {
            return Err(Refusal::NotPermitted);
        }
        Ok(inode)
    }

    /// Records a change of an xattr, including a control xattr: updates `aversion` and `ctime`.
    pub fn touch_xattrs(&mut self, ino: Ino) {
        let now = self.now();
        if let Some(inode) = self.tree.inodes.get_mut(ino) {
            inode.aversion = inode.aversion.saturating_add(1);
            inode.ctime = now;
        }
        self.note_access_change(ino);
        self.emit(Change::Attributes { ino });
    }

    fn note_access_change(&mut self, ino: Ino) {
        if self.inode(ino).is_ok_and(Inode::is_directory) {
            self.tree.access_changes.push(ino);
        }
    }
}

impl Tree {
    /// Returns whether an xattr is within the limits on its own size and on those of one inode.
    pub(crate) fn xattr_fits(&self, ino: Ino, name: &[u8], value: &[u8]) -> bool {
        let ext = self.inodes.get(ino).and_then(|inode| inode.ext.as_deref());
        let old = ext.and_then(|rare| rare.xattrs.get(name));
        let replaced = old.map_or(0, |old| name.len() + old.len());
        let others = ext.map_or(0, InodeExt::xattr_bytes) as usize - replaced;

        name.len() <= XATTR_NAME_BYTES_MAX
            && value.len() <= XATTR_VALUE_BYTES_MAX
            && others + name.len() + value.len() <= XATTRS_BYTES_MAX
    }
}

fn set_owner_and_mode(inode: &mut Inode, set: &SetAttributes) {
    let chowned = set.uid.is_some() || set.gid.is_some();
    if set.clear_set_id && !inode.is_directory() && (chowned || set.size.is_some()) {
        inode.clear_set_id();
    }
    inode.uid = set.uid.unwrap_or(inode.uid);
    inode.gid = set.gid.unwrap_or(inode.gid);
    if let Some(mode) = set.mode {
        inode.set_mode(mode);
    }
    if chowned || set.mode.is_some() {
        inode.aversion = inode.aversion.saturating_add(1);
    }
}
