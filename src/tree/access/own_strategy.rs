//! Lets an observer edit the `strategy` of the backup nodes that it hosts, from feature level 3 on.
//!
//! Several certificates can have one name, so a replica binds the name to the first that offers to
//! run backups. The binding is a file in `/backup/strategy`, which no observer can change.
//!
//! An observer's first edit creates the node's [`UNREVIEWED`] file, which only replicas can remove.
//! It holds the observer's name on one line, and then the strategy as it was before.

use super::ObserverId;
use crate::tree::inode::Body;
use crate::tree::inode::content::Content;
use crate::tree::txn::Txn;
use crate::tree::{Command, Ino, Level, Refusal, SessionId, Tree, Write};

/// The feature level from which observers run backups.
pub(crate) const OBSERVER_BACKUPS_LEVEL: Level = 3;
/// The file in a node's directory that marks its strategy as edited by an observer.
pub(crate) const UNREVIEWED: &str = ".unreviewed";
/// How an observer gets another name.
pub(crate) const ENROLL_AGAIN: &str = "enroll this host with another --name and a fresh token";
pub(super) const STRATEGY: &[u8] = b"strategy";

/// The observer that runs backups under a name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Binding {
    /// The number of its certificate.
    pub key: u64,
    /// The user that runs its commands.
    pub uid: u32,
}

impl Binding {
    /// Returns the name of the binding's file in `/backup/strategy`.
    pub fn file_name(observer: &str) -> String {
        format!(".observer-{observer}")
    }

    pub fn to_text(self) -> String {
        format!("{:016x} {}\n", self.key, self.uid)
    }

    /// Returns the advice for a host whose `name` is bound to another certificate.
    pub fn remedy(name: &str) -> String {
        let file = Binding::file_name(name);
        format!(
            "{ENROLL_AGAIN}; if this host replaces the other, remove /backup/strategy/{file} on a \
             replica"
        )
    }

    pub fn parse(text: &[u8]) -> Option<Binding> {
        let (key, uid) = str::from_utf8(text).ok()?.trim_end().split_once(' ')?;
        Some(Binding { key: u64::from_str_radix(key, 16).ok()?, uid: uid.parse().ok()? })
    }
}

/// The content of a node's [`UNREVIEWED`] file.
pub(crate) struct Unreviewed {
    /// The observer that has edited the strategy.
    pub author: String,
    /// The strategy before its first edit.
    pub reviewed: Vec<u8>,
}

impl Tree {
    /// Returns whether `name` selects a replica when it is written into a node's `host`.
    pub(crate) fn is_replica_name(&self, name: &str) -> bool {
        self.members().iter().any(|member| member.name.eq_ignore_ascii_case(name))
    }

    /// Returns the observer that runs backups as `name`. A replica of that name takes precedence.
    pub(crate) fn binding(&self, name: &str) -> Option<Binding> {
        if self.level < OBSERVER_BACKUPS_LEVEL || self.is_replica_name(name) {
            return None;
        }
        Binding::parse(&self.policy_text(Ino::BACKUP_STRATEGY, Binding::file_name(name))?)
    }

    /// Returns `None` unless an observer has edited the node's strategy since its last review.
    pub(crate) fn unreviewed(&self, node: Ino) -> Option<Unreviewed> {
        let text = self.policy_text(node, UNREVIEWED)?;
        let mut parts = text.splitn(2, |byte| *byte == b'\n');
        let author = String::from_utf8_lossy(parts.next()?).into_owned();
        let reviewed = parts.next().unwrap_or_default().to_vec();
        (self.level >= OBSERVER_BACKUPS_LEVEL).then_some(Unreviewed { author, reviewed })
    }

    /// Returns whether the observer `name`, whose certificate is `key`, may edit a node's strategy.
    pub(crate) fn may_edit_strategy(&self, node: Ino, name: &str, key: u64) -> bool {
        let is_unmarked = self.lookup(node, UNREVIEWED.as_bytes()).is_err();
        self.binding(name).is_some_and(|binding| binding.key == key)
            && self.policy_text(node, "host").is_some_and(|it| it.trim_ascii() == name.as_bytes())
            && (is_unmarked || self.unreviewed(node).is_some_and(|mark| mark.author == name))
    }

    /// Returns the node whose strategy `command` edits, if the observer's `session` may edit it.
    pub(super) fn own_node(&self, session: SessionId, command: &Command) -> Option<Ino> {
        let node = match command {
            Command::Create(create) => create.parent,
            Command::Unlink { parent, .. } => *parent,
            Command::Rename { to, new_name, .. } if new_name[..] == *STRATEGY => *to,
            Command::Rename { from, .. } => *from,
            Command::Write(Write { ino, .. })
            | Command::SetAttributes { ino, .. }
            | Command::Allocate { ino, .. }
            | Command::DropSetId { ino, .. } => self.parents(*ino).next()?,
            _ => return None,
        };
        let ObserverId { name, key } = self.observer_of(session)?;
        self.may_edit_strategy(node, name, key).then_some(node)
    }

    pub(super) fn policy_text(&self, directory: Ino, name: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        let ino = self.lookup(directory, name.as_ref()).ok()?;
        self.read(ino, 0, self.attributes(ino)?.size as usize).ok()
    }
}

impl Txn<'_> {
    /// Runs `edit`, and marks the node's strategy as edited by the proposer if that succeeds.
    pub(crate) fn edit_own_strategy<T>(
        &mut self,
        node: Ino,
        edit: impl FnOnce(&mut Self) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if self.tree.lookup(node, UNREVIEWED.as_bytes()).is_ok() {
            return edit(self);
        }
        let author = self.tree.host_of(self.session).ok_or(Refusal::SessionExpired)?;
        let reviewed = self.tree.policy_text(node, STRATEGY).unwrap_or_default();
        let text = [&author[..], b"\n", &reviewed].concat();
        self.check_space(node, 1, text.len() as u64)?;
        let reply = edit(self)?;
        let mut content = Content::empty();
        content.write(0, &text);
        self.add_system_inode(node, UNREVIEWED.as_bytes(), Body::File(content), 0o600);
        Ok(reply)
    }
}
