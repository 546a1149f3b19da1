//! Decides what a host may do with backups through a replica's network services.
//!
//! The services of mounts, of consoles and of `keepfs backup` all ask [`decide`]. Changes to the
//! tree do not pass through them; the state machine checks those.

use super::catalog::{SNAPSHOTS, text_files};
use super::ingest::writer::Writer;
use super::model::manifest::Manifest;
use super::run::requests::forwarded::{CANCEL, DRILL, PRUNE, RUN};
use crate::backup_api::readers::named_readers;
use crate::backup_api::streams::RESTORE;
use crate::peers::identity::Role;
use crate::peers::rpc::call::Call;
use crate::tree::{Attributes, Ino, ObserverId, Reach, Tree, is_tree_node_name};
use rustix::io::Errno;
use std::io;

/// The other end of a call, as its certificate identifies it.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub name: String,
    /// The number of its certificate.
    pub key: u64,
    /// The token with which it enrolled, or `None` if it has the cluster key.
    pub token: Option<u64>,
}

impl Caller {
    pub fn of(call: &Call) -> io::Result<Caller> {
        let subject = call.subject()?;
        let token = (subject.role == Role::Mount).then_some(subject.incarnation);
        Ok(Caller { name: subject.name, key: call.key()?, token })
    }

    /// Returns `None` for a host with the cluster key.
    pub fn observer(&self) -> Option<ObserverId<'_>> {
        self.token.map(|_| ObserverId { name: &self.name, key: self.key })
    }
}

/// What a caller wants to do with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeAction<'a> {
    /// Read a snapshot as the node's `backup` file would return it.
    ReadStream,
    /// Read, list, search or compare the files in snapshots.
    ReadFiles,
    /// The same for a snapshot of the `backup` directory, without what only root may read.
    ReadDirectory,
    WriteStream,
    /// Mark a snapshot as suspect. `is_writer` tells whether the caller wrote it.
    MarkSuspect {
        is_writer: bool,
    },
    /// Write `text` to one of the node's control files.
    Control {
        file: &'a str,
        text: &'a str,
    },
    /// Accept a suspect snapshot.
    Accept,
}

/// What a caller wants to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    /// Read what the tree shows to every host: status, strategies and manifests.
    Inspect,
    /// The same, of one node.
    InspectNode(&'a str),
    OnNode(&'a str, NodeAction<'a>),
    BreakLock(Ino),
    /// Anything else, such as reading keys or changing the members.
    Administer,
}

/// The reason why a caller may not do something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("this command requires root on a replica's host")]
    ReplicasOnly,
    #[error("permission denied: this command requires root on a replica's host (root_squash)")]
    Squashed,
    #[error("these backups can be read only on their own host (key = host)")]
    Private,
    #[error("the backups of other hosts depend on this: run the command on a replica")]
    OtherHost,
    #[error("permission denied: the token of this host does not let it write there")]
    OutOfScope,
    #[error(
        "permission denied: the token of this host lets it read only parts of the tree; name a \
         node there if the command takes one, or run the command on a replica"
    )]
    Unreadable,
}

impl From<Denial> for io::Error {
    fn from(denial: Denial) -> io::Error {
        io::Error::from(match denial {
            Denial::ReplicasOnly => Errno::NOTSUP,
            Denial::Private => Errno::NOKEY,
            Denial::Squashed | Denial::OtherHost | Denial::OutOfScope | Denial::Unreadable => {
                Errno::ACCESS
            }
        })
    }
}

impl Action<'_> {
    /// Returns the node whose data the action reveals.
    pub(super) fn node_to_read(&self) -> Option<&str> {
        match *self {
            Action::OnNode(
                node,
                NodeAction::ReadStream | NodeAction::ReadFiles | NodeAction::ReadDirectory,
            ) => Some(node),
            _ => None,
        }
    }
}

/// Decides whether `caller` may do `action`. `is_private` tells whether only the host of
/// [`Action::node_to_read`] has its key.
pub(super) fn decide(
    tree: &Tree,
    caller: &Caller,
    action: Action<'_>,
    is_private: bool,
) -> Result<(), Denial> {
    let require = |holds: bool, denial| if holds { Ok(()) } else { Err(denial) };
    let observer = caller.observer();
    let is_squashed = caller.token.map_or(tree.squashes_root(), |it| tree.token_squashes_root(it));
    let may_write = |ino| caller.token.is_none_or(|token| tree.token_may_write(token, ino));

    require(may_read(tree, caller, action), Denial::Unreadable)?;

    let (name, action) = match action {
        Action::Inspect | Action::InspectNode(_) => return Ok(()),
        Action::Administer => return Err(Denial::ReplicasOnly),
        Action::OnNode(_, NodeAction::Control { file: RESTORE, .. }) => {
            return Err(Denial::ReplicasOnly);
        }
        Action::BreakLock(ino) => {
            require(!is_squashed, Denial::Squashed)?;
            require(may_write(ino), Denial::OutOfScope)?;
            let is_admitted = observer.is_none_or(|it| tree.backups_admit(it, ino));
            return require(is_admitted, Denial::OtherHost);
        }
        Action::OnNode(name, action) => (name, action),
    };
    require(!is_private, Denial::Private)?;

    // The service reports an unknown node.
    let Ok(node) = tree.lookup(Ino::BACKUP_NODE, name.as_bytes()) else {
        return require(!is_squashed, Denial::Squashed);
    };
    require(!is_squashed || needs_no_root(tree, observer, node, action), Denial::Squashed)?;
    let reads = matches!(
        action,
        NodeAction::ReadStream | NodeAction::ReadFiles | NodeAction::ReadDirectory
    );
    require(reads || may_write(node), Denial::OutOfScope)?;

    let is_open_to_all = match action {
        NodeAction::ReadStream | NodeAction::ReadFiles | NodeAction::ReadDirectory => true,
        NodeAction::WriteStream => !is_tree_node_name(name.as_bytes()),
        NodeAction::MarkSuspect { is_writer } => is_writer,
        NodeAction::Control { file: RUN, text } => text.trim() != CANCEL && keeps_all(tree, node),
        NodeAction::Control { file: DRILL, text } => text.trim() != CANCEL,
        NodeAction::Control { file: PRUNE, text } => text.trim() == "plan",
        NodeAction::Control { file, .. } => file == "verify",
        NodeAction::Accept => false,
    };
    let manages = observer.is_none_or(|it| tree.manages_node(it, node));
    require(is_open_to_all || manages, Denial::OtherHost)
}

/// Returns whether the caller's token lets it read what `action` is about, if that exists.
fn may_read(tree: &Tree, caller: &Caller, action: Action<'_>) -> bool {
    let Some(subtrees) = caller.token.and_then(|token| tree.token_subtrees(token)) else {
        return true;
    };

    let path = match action {
        Action::InspectNode(node) | Action::OnNode(node, _) => format!("/backup/node/{node}"),
        Action::Inspect => "/backup".into(),
        Action::BreakLock(_) | Action::Administer => return true,
    };
    subtrees.reach(path.as_bytes()) == Reach::Inside
}

/// Returns whether no new snapshot of a run displaces an old one.
fn keeps_all(tree: &Tree, node: Ino) -> bool {
    let tasks = text_files::tasks(tree, &text_files::reviewed_strategy(tree, node));
    tasks.iter().all(|task| task.strategy.keep.is_none())
}

/// Returns whether the observer has written what the node's `backup` file reads as.
fn has_written_latest(tree: &Tree, node: Ino, observer: ObserverId<'_>) -> bool {
    let Some(json) = latest_manifest(tree, node) else { return false };
    let Ok(manifest) = Manifest::from_json(&json) else { return false };

    // Its name may have passed to another host since.
    let is_by_certificate = match manifest.certificate {
        Some(number) => number == observer.key,
        None => manifest.separate_writer() == Some(observer.name),
    };
    is_by_certificate || manifest.writer == Writer::name_of(tree, observer)
}

fn latest_manifest(tree: &Tree, node: Ino) -> Option<Vec<u8>> {
    let name = tree.stream_latest(tree.lookup(node, b"backup").ok()?)?;
    let file = tree.lookup(tree.lookup(node, SNAPSHOTS.as_bytes()).ok()?, &name).ok()?;
    text_files::content(tree, file).ok()
}

/// Returns whether an observer whose root is squashed may do `action`: an ordinary user could, or
/// the observer reads what it has backed up itself. It reads another host's data only in a `backup`
/// directory that it may write.
fn needs_no_root(
    tree: &Tree,
    observer: Option<ObserverId<'_>>,
    node: Ino,
    action: NodeAction<'_>,
) -> bool {
    let stream = tree.lookup(node, b"backup").ok().and_then(|ino| tree.attributes(ino));
    let runs_node =
        observer.is_some_and(|it| tree.binding(it.name).is_some() && tree.is_host_of(it, node));

    match action {
        NodeAction::ReadFiles => runs_node,
        // The files that it writes there are read from the snapshots.
        NodeAction::ReadDirectory => {
            observer.is_some_and(|it| tree.manages_node(it, node))
                && stream.is_some_and(|it| it.is_directory() && tree.opens_for_users(it.ino, true))
        }
        // The mode of a `backup` directory says nothing about who may read its former contents.
        NodeAction::ReadStream => {
            // Root there can become any user, including the owner and the named readers.
            let is_own = |it: ObserverId<'_>| {
                tree.manages_node(it, node) || has_written_latest(tree, node, it)
            };
            let is_for_users = |file: Attributes| match named_readers(tree, node).is_empty() {
                true => file.uid != 0 && tree.opens_for_users(file.ino, false),
                false => tree.opens_for_users(node, false),
            };
            runs_node
                || observer.is_none_or(is_own)
                    && stream.is_some_and(|it| !it.is_directory() && is_for_users(it))
        }
        NodeAction::WriteStream | NodeAction::MarkSuspect { .. } => {
            stream.is_some_and(|it| tree.opens_for_users(it.ino, true))
        }
        NodeAction::Control { .. } | NodeAction::Accept => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Denial::*;
    use super::NodeAction::*;
    use super::*;
    use crate::tree::backup_node_tests::{WEB8, nodes, set_xattr};
    use crate::tree::{NewNode, TREE_NODE, TRUST_XATTR};

    const OK: Option<Denial> = None;
    const OTHER: Option<Denial> = Some(OtherHost);
    const SQUASHED: Option<Denial> = Some(Squashed);
    const NEVER: Option<Denial> = Some(ReplicasOnly);

    fn control<'a>(node: &'a str, file: &'a str, text: &'a str) -> Action<'a> {
        Action::OnNode(node, Control { file, text })
    }

    /// Each action, with web8's verdicts: by default, if it is trusted, and under `root_squash`.
    fn table() -> Vec<(Action<'static>, [Option<Denial>; 3])> {
        let on = Action::OnNode;
        vec![
            (Action::Inspect, [OK, OK, OK]),
            (Action::Administer, [NEVER, NEVER, NEVER]),
            (Action::BreakLock(Ino::LOCK), [OK, OK, SQUASHED]),
            (Action::BreakLock(Ino::BACKUP_LOCK), [OTHER, OK, SQUASHED]),
            (on("db", ReadFiles), [OK, OK, SQUASHED]),
            (on("own", ReadFiles), [OK, OK, OK]),
            (on("unknown", ReadFiles), [OK, OK, SQUASHED]),
            (on("db", ReadStream), [OK, OK, SQUASHED]),
            (on("web7", ReadStream), [OK, OK, SQUASHED]),
            (on("db", WriteStream), [OK, OK, SQUASHED]),
            (on("web7", WriteStream), [OK, OK, OK]),
            (on(TREE_NODE, WriteStream), [OTHER, OK, SQUASHED]),
            (on("db", MarkSuspect { is_writer: true }), [OK, OK, SQUASHED]),
            (on("db", MarkSuspect { is_writer: false }), [OTHER, OK, SQUASHED]),
            (on("db", Accept), [OTHER, OK, SQUASHED]),
            (on("own", Accept), [OK, OK, SQUASHED]),
            (control("db", "run", "full\n"), [OK, OK, SQUASHED]),
            (control("db", "run", " cancel\n"), [OTHER, OK, SQUASHED]),
            (control("own", "run", "cancel"), [OK, OK, SQUASHED]),
            (control("db", "drill", "yes"), [OK, OK, SQUASHED]),
            (control("db", "drill", "cancel"), [OTHER, OK, SQUASHED]),
            (control("db", "verify", ""), [OK, OK, SQUASHED]),
            (control("db", "prune", "plan\n"), [OK, OK, SQUASHED]),
            (control("db", "prune", "yes"), [OTHER, OK, SQUASHED]),
            (control("web7", "hold", "release latest"), [OTHER, OK, SQUASHED]),
            (control("own", "hold", "latest"), [OK, OK, SQUASHED]),
            (control("own", "restore", "/etc"), [NEVER, NEVER, NEVER]),
        ]
    }

    /// B28, B30, B53
    #[test]
    fn verdicts_follow_the_table() {
        let web8 = Caller { name: WEB8.name.into(), key: WEB8.key, token: Some(1) };
        let replica = Caller { name: "a".into(), key: 0, token: None };
        let settings = [
            ("/", "user.note", ""),
            ("/backup/node", TRUST_XATTR, "web8"),
            ("/", "user.keepfs.root_squash", "1"),
        ];

        for (column, (path, name, value)) in settings.into_iter().enumerate() {
            let mut it = nodes(4);
            it.make("/backup/node/.keepfs-tree", NewNode::Directory, 0o700).unwrap();
            it.make("/backup/node/web7/backup", NewNode::Directory, 0o777).unwrap();
            set_xattr(&mut it, path, name, value).unwrap();

            for (action, verdicts) in table() {
                let verdict =
                    |caller, is_private| decide(&it.tree, caller, action, is_private).err();
                assert_eq!(verdict(&web8, false), verdicts[column], "{action:?} with {name}");
                assert_ne!(verdict(&replica, false), OTHER, "{action:?}");
                if action.node_to_read().is_some() {
                    assert_eq!(verdict(&web8, true), Some(Private), "{action:?}");
                }
            }
        }
    }
}
