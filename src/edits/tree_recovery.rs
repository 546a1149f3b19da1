//! What a restore into a running cluster does besides copying entries, if that cluster replaces a
//! lost one: it raises the zxids, and puts the lost cluster's safeguards in force.

use super::graft::{current_tree, explain};
use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::tree::{
    Command, Create, HELD, Ino, Kind, LOST_HISTORY, LOST_TREE, NewNode, Refusal, Reply,
    SQUASH_XATTR, SkipZxids, TOKEN_LIFE_MAX, TREE_NODE, TokenTerms, Tree, TreeLimits, Write,
    WritePosition, XattrMode, Zxid, zxid_at,
};
use crate::util::clock::wall_clock;
use crate::util::escape;

/// How far beyond the clock a running cluster may skip. Replicas ignore messages far beyond it.
const SKIP_AHEAD_MAX: Zxid = 1 << 39;

/// Makes the cluster's zxids, and so its fencing tokens, continue at `to` or above.
pub(crate) fn raise_zxids(cluster: &dyn Cluster, to: Zxid) -> Result<(), Error> {
    let failed = |why: &str| Error::Other(format!("cannot raise the fencing tokens: {why}"));
    if to > zxid_at(wall_clock()) + SKIP_AHEAD_MAX {
        return Err(failed(
            "the backup is ahead of this host's clock; use `keepfs recover --from`",
        ));
    }

    match submit(cluster, SkipZxids { to }.to_command()) {
        _ if cluster.tree().zxid() >= to => Ok(()),
        Err(failure) => Err(failed(&format!("{}; run the command again", explain(failure)))),
        Ok(_) => Err(failed("the cluster has ignored the request")),
    }
}

/// Replaces the content of a file of root, which is created if necessary.
pub(crate) fn put_file(
    cluster: &dyn Cluster,
    parent: Ino,
    name: &[u8],
    content: &[u8],
) -> Result<(), Failure> {
    let found = cluster.tree().lookup(parent, name);
    let ino = match found {
        Ok(ino) => ino,
        Err(_) => {
            let create = Create {
                parent,
                name: name.into(),
                node: NewNode::File,
                mode: 0o644,
                uid: 0,
                gid: 0,
                ticket: None,
                wait: false,
            };
            let Reply::Created { ino, .. } = submit(cluster, Command::Create(create))? else {
                return Err(Failure::Refused(Refusal::Invalid));
            };
            ino
        }
    };

    let place = WritePosition::Replace(0);
    let write = Write { ino, place, data: content.into(), clear_set_id: false };
    submit(cluster, Command::Write(write)).map(drop)
}

pub(crate) fn submit(cluster: &dyn Cluster, command: Command) -> Result<Reply, Failure> {
    cluster.submit_and_wait(cluster.wait_for_session()?, command)
}

/// A restore from the tree of a lost cluster.
pub(super) struct TreeRecovery<'a> {
    cluster: &'a dyn Cluster,
    lost: &'a Tree,
    /// The limits that hold while entries are copied. Existing data may exceed the lost cluster's.
    roomy: TreeLimits,
}

impl<'a> TreeRecovery<'a> {
    /// Returns `None` if the restore from `saved` is an ordinary one. Changes nothing.
    ///
    /// # Errors
    /// Fails if all of `saved` is to be restored in place of a lost tree, but it is this cluster's.
    pub fn of(
        cluster: &'a dyn Cluster,
        saved: &'a Tree,
        is_whole: bool,
    ) -> Result<Option<TreeRecovery<'a>>, Error> {
        let tree = current_tree(cluster).map_err(failed)?;
        let Some(snapshot) = tree.lost_tree() else { return Ok(None) };
        if saved.cluster() == tree.cluster() && is_whole {
            return Err(Error::Other(format!(
                "this copy is of the new cluster's own tree, and the lost tree is {}: restore \
                 that one, or remove /backup/{LOST_TREE} if you need nothing more of it",
                escape::message(snapshot)
            )));
        }

        // A copy of a subtree names no cluster, and has none of its safeguards.
        let is_lost = saved.cluster().is_some() && saved.cluster() != tree.cluster();
        let now = tree.usage();
        let then = saved.usage();
        let roomy = TreeLimits {
            file_bytes: crate::limits::FILE_BYTES_MAX,
            tree_bytes: then.limits.tree_bytes.max(then.bytes).saturating_add(now.bytes),
            inodes: then.limits.inodes.max(then.inodes).saturating_add(now.inodes),
        };
        Ok(is_lost.then_some(TreeRecovery { cluster, lost: saved, roomy }))
    }

    /// Runs `copy` with the lost cluster's safeguards in force. If it restores the whole tree in
    /// its place, the recovery is over.
    pub fn run<T>(
        &self,
        is_final: bool,
        copy: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.cluster.tree().zxid() <= self.lost.zxid() {
            raise_zxids(self.cluster, self.lost.successor_zxid(wall_clock()))?;
        }
        self.restore_safeguards().map_err(failed)?;

        let copied = copy();
        let limited = self.set_limits(self.lost.usage().limits).map_err(failed);
        let copied = copied?;
        limited?;

        if is_final {
            let name = LOST_TREE.as_bytes().into();
            submit(self.cluster, Command::Unlink { parent: Ino::BACKUP, name }).map_err(failed)?;
        }
        Ok(copied)
    }

    fn restore_safeguards(&self) -> Result<(), Failure> {
        if self.lost.squashes_root() {
            let name = SQUASH_XATTR.into();
            let value = b"1"[..].into();
            let squash = Command::SetXattr { ino: Ino::ROOT, name, value, how: XattrMode::Set };
            submit(self.cluster, squash)?;
        }
        self.copy_revocations()?;
        self.copy_node_records()?;
        self.set_limits(self.roomy)
    }

    /// Revokes logins to the console again. Unlike a token, a login is valid without a record.
    fn copy_revocations(&self) -> Result<(), Failure> {
        let now = wall_clock();
        let logins = self.lost.tokens().filter(|it| it.terms.name.as_deref() == Some("(console)"));
        for record in logins.filter(|it| it.revoked && it.expires > now) {
            let token = record.id;
            if self.cluster.tree().token(token).is_none() {
                let life = (record.expires - now).min(TOKEN_LIFE_MAX);
                let terms = TokenTerms { life, ..record.terms.clone() };
                submit(self.cluster, Command::IssueToken { token, terms })?;
            }
            submit(self.cluster, Command::RevokeToken { token })?;
        }
        Ok(())
    }

    /// Copies what must be there before a node's strategy is: its pause, and the hidden records,
    /// such as the disks that a run expects to be mounted.
    fn copy_node_records(&self) -> Result<(), Failure> {
        let nodes = self.lost.saved_entries(Ino::BACKUP_NODE);
        for (node, old) in nodes.into_iter().filter(|(name, _)| *name != TREE_NODE.as_bytes()) {
            let Ok(new) = self.cluster.tree().lookup(Ino::BACKUP_NODE, node) else { continue };
            let is_missing = |name: &[u8]| self.cluster.tree().lookup(new, name).is_err();
            if !old.is_directory() || !is_missing(b"strategy") {
                continue;
            }

            let mut records = Vec::new();
            let listed = self.lost.list(old.ino, 0, &mut |entry| {
                if entry.name.starts_with(b".") || entry.name == b"paused" {
                    records.extend(self.lost.attributes(entry.ino).zip(Some(entry.name.to_vec())));
                }
                true
            });
            listed.map_err(Failure::Refused)?;

            for (file, name) in records {
                let name = if name == b".history" { LOST_HISTORY.into() } else { name };
                let existing = self.cluster.tree().lookup(new, &name);
                let is_hold = existing.is_ok_and(|it| self.cluster.tree().is_hold(it));

                if file.kind == Kind::File && (is_missing(&name) || is_hold) {
                    let content = self.lost.read(file.ino, 0, file.size as usize);
                    let mut content = content.map_err(Failure::Refused)?;
                    // The rebuild of the catalog has held the node. The pause comes first.
                    if is_hold && !self.lost.is_hold(file.ino) {
                        content.extend(format!("\n{HELD}\n").bytes());
                    }
                    put_file(self.cluster, new, &name, &content)?;
                }
            }
        }
        Ok(())
    }

    fn set_limits(&self, limits: TreeLimits) -> Result<(), Failure> {
        let command = Command::SetLimits {
            file_bytes: Some(limits.file_bytes),
            tree_bytes: Some(limits.tree_bytes),
            inodes: Some(limits.inodes),
        };
        submit(self.cluster, command).map(drop)
    }
}

fn failed(failure: Failure) -> Error {
    Error::Other(format!("cannot restore the tree: {}", explain(failure)))
}
