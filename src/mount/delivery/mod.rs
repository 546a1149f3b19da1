//! `/backup/node/NAME/backup` as a directory: what is copied in becomes a snapshot, and leaves.
//!
//! Names, owners, modes and times are the tree's, as everywhere. Bytes never enter it: they lie on
//! this host's disk (`spool.rs`, `ops/spooled.rs`), so a file has any size and is written in any
//! order. When those who copy have ended (`state.rs`), a thread makes a tar of it all
//! (`archive.rs`), and takes the names away once that is a snapshot (`collector.rs`).

mod archive;
mod collector;
pub mod state;

use super::spool::Spooled;
use super::{Caller, Mount};
use crate::cluster::streams::StreamDone;
use crate::tree::{Command, Ino, NewNode, Refusal, Reply, Tree};
use parking_lot::Mutex;
use rustix::io::Errno;
use state::{AtWork, Delivery};
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Those of one mount, by directory.
pub struct Deliveries {
    /// Has `DIRECTORY.ZXID/` for each, by its inode and when it began.
    spool: Option<PathBuf>,
    under_way: Mutex<BTreeMap<Ino, Arc<Delivery>>>,
    /// Whether all that were stored since the last `commit` are whole.
    went_well: Mutex<BTreeMap<Ino, bool>>,
}

impl Deliveries {
    /// Mounts that share a `spool` keep to a directory each.
    pub fn new(spool: Option<&Path>, mountpoint: &Path) -> Deliveries {
        let own = format!("{:016x}", xxh3_64(mountpoint.as_os_str().as_bytes()));
        let spool = spool.map(|spool| spool.join(own));
        Deliveries { spool, under_way: Mutex::default(), went_well: Mutex::default() }
    }

    pub fn to(&self, directory: Ino) -> Option<Arc<Delivery>> {
        self.under_way.lock().get(&directory).cloned()
    }

    /// Of all that was copied since this was last asked: EIO if any is suspect, ENODATA if there is
    /// none.
    fn verdict(&self, directory: Ino) -> Result<(), Errno> {
        let went_well = self.went_well.lock().remove(&directory).ok_or(Errno::NODATA)?;
        if went_well { Ok(()) } else { Err(Errno::IO) }
    }

    /// The one that has this file.
    pub fn with(&self, file: &Spooled) -> Option<Arc<Delivery>> {
        self.under_way.lock().values().find(|it| file.path.starts_with(&it.spool)).cloned()
    }
}

/// A command under way that is part of a delivery.
pub struct Step {
    at_work: AtWork,
    makes_file: bool,
    /// What may lose its last name by it.
    unnames: Option<Ino>,
}

impl Step {
    /// It has taken effect.
    pub fn done(self, mount: &Mount, reply: &Reply) {
        if let (true, Reply::Created { ino, .. }) = (self.makes_file, reply) {
            mount.view.spooled.add(*ino, self.at_work.spool());
        }
        let is_gone =
            |ino: &Ino| mount.cluster.tree().attributes(*ino).is_none_or(|it| it.links == 0);
        mount.view.spooled.let_go(self.unnames.filter(is_gone));
    }
}

/// The directory `backup` that an inode is, or lies in.
pub fn destination(tree: &Tree, ino: Ino) -> Option<Ino> {
    let (mut below, mut node) = (None, ino);
    for above in tree.above(ino) {
        if above == Ino::BACKUP_NODE {
            let backup = tree.lookup(node, b"backup").ok().filter(|it| Some(*it) == below)?;
            return tree.attributes(backup)?.is_directory().then_some(backup);
        }
        (below, node) = (Some(node), above);
    }
    None
}

fn is_empty(tree: &Tree, directory: Ino) -> bool {
    tree.attributes(directory).is_none_or(|it| it.size == 0)
}

/// Whether a rename would take files into a directory `backup`, or out of one, without their bytes.
fn crosses(tree: &Tree, ends: [(Ino, &[u8]); 2]) -> bool {
    let is_backup = |(parent, name): &(Ino, &[u8])| {
        *name == b"backup" && tree.parent(*parent) == Some(Ino::BACKUP_NODE)
    };
    let has_files = |(parent, name): &(Ino, &[u8])| {
        tree.lookup(*parent, name).is_ok_and(|it| tree.parent(it).is_some() && !is_empty(tree, it))
    };
    destination(tree, ends[0].0) != destination(tree, ends[1].0)
        || ends.iter().any(is_backup) && ends.iter().any(has_files)
}

impl Mount {
    /// The delivery that a command is part of, if it is part of one: a new name begins it.
    ///
    /// # Errors
    /// `CrossDevice`, so that `mv` copies; `Busy` while another mount's files are there.
    pub(super) fn delivery_by(
        self: &Arc<Self>,
        by: Caller,
        command: &Command,
    ) -> Result<Option<Step>, Refusal> {
        let (place, adds) = match command {
            Command::Create(create) => (create.parent, true),
            Command::Link { parent, .. } | Command::Rename { to: parent, .. } => (*parent, true),
            Command::Unlink { parent, .. } | Command::RemoveDirectory { parent, .. } => {
                (*parent, false)
            }
            Command::SetAttributes { ino, .. } | Command::SetXattr { ino, .. } => (*ino, false),
            _ => return Ok(None),
        };
        let tree = self.cluster.tree();
        let directory = destination(&tree, place);
        let leaves_bytes = match command {
            Command::Link { ino, .. } => destination(&tree, *ino) != directory,
            Command::Rename { from, name, to, new_name, .. } => {
                crosses(&tree, [(*from, name), (*to, new_name)])
            }
            _ => false,
        };
        let unnames = match command {
            Command::Unlink { parent, name }
            | Command::Rename { to: parent, new_name: name, .. } => {
                directory.and_then(|_| tree.lookup(*parent, name).ok())
            }
            // Tickets, fences and the like could not be stored, or not be taken away.
            Command::SetXattr { name, .. }
                if directory.is_some() && name.starts_with(b"user.keepfs.") =>
            {
                return Err(Refusal::NotPermitted);
            }
            _ => None,
        };
        drop(tree);
        if leaves_bytes {
            return Err(Refusal::CrossDevice);
        }
        let at_work = match directory {
            Some(directory) if adds => Some(self.deliver(directory)?),
            Some(directory) => self.deliveries.to(directory).and_then(|it| it.work()),
            None => None,
        };
        if let Some(until_known) = at_work.as_ref().and_then(|it| it.0.work()) {
            self.waiting.aside.run(move || until_known.0.involve(by.pid));
        }
        let makes_file = matches!(command, Command::Create(it) if it.node == NewNode::File);
        Ok(at_work.map(|at_work| Step { at_work, makes_file, unnames }))
    }

    /// Somebody writes a node's `commit`: `done` runs when what was copied here is a snapshot. Not
    /// `fsync` of the directory, for the kernel would hold its lock meanwhile.
    ///
    /// # Errors
    /// EBUSY if it is another mount's; see [`Deliveries::verdict`].
    pub(super) fn commit_delivery(&self, node: &str, done: StreamDone<()>) {
        let tree = self.cluster.tree();
        let found = tree.at_path(format!("/backup/node/{node}/backup").as_bytes());
        let Some(directory) = found.and_then(|ino| destination(&tree, ino)) else {
            return done(Err(Errno::NOTDIR.into()));
        };
        drop(tree);
        if let Some(delivery) = self.deliveries.to(directory) {
            let mut state = delivery.state.lock();
            if !state.is_over {
                state.asked_at = Some(state.changes);
                return state.waiting.push(done);
            }
        } else if !is_empty(&self.cluster.tree(), directory) {
            return done(Err(Errno::BUSY.into()));
        }
        done(self.deliveries.verdict(directory).map_err(Into::into));
    }

    fn deliver(self: &Arc<Self>, directory: Ino) -> Result<AtWork, Refusal> {
        let mut under_way = self.deliveries.under_way.lock();
        let before = under_way.get(&directory);
        if let Some(at_work) = before.and_then(|delivery| delivery.work()) {
            return Ok(at_work);
        }
        let spool = self.deliveries.spool.as_ref().ok_or(Refusal::NotPermitted)?;
        let tree = self.cluster.tree();
        if before.is_none() && !is_empty(&tree, directory) {
            let path =
                String::from_utf8_lossy(&tree.path(directory).unwrap_or_default()).into_owned();
            log::warn!("{path} has files of another mount's: wait for it, or remove them");
            return Err(Refusal::Busy);
        }
        let spool = spool.join(format!("{}.{}", directory.0, tree.zxid()));
        drop(tree);
        let delivery = Delivery::new(directory, spool, None);
        let at_work = delivery.work().expect("it is new");
        collector::start(self, &delivery).map_err(|_| Refusal::Busy)?;
        under_way.insert(directory, delivery);
        Ok(at_work)
    }
}
