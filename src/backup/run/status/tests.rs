//! Tests which strategies may drive a prune.

use super::files::{BackupDir, Node, new_file};
use super::strategy_errors::WriteMode;
use crate::backup::recovery::offline::OfflineCluster;
use crate::backup::strategy::Fault;
use crate::tree::{Command, Create, Ino, NewNode, SetAttributes, Tree};
use std::sync::Arc;

/// Registers the node `web` with one valid task that has a `keep` rule.
fn node_with_rule() -> (BackupDir, Node) {
    let backup_dir = BackupDir::new(Arc::new(OfflineCluster::new(Tree::new(), 1)));
    let create = Create { node: NewNode::Directory, ..new_file(Ino::BACKUP_NODE, "web", 0o755) };
    backup_dir.submit(Command::Create(create)).unwrap();
    let node = backup_dir.node("web").unwrap();
    backup_dir.put(node.directory, "strategy", b"full path=/srv keep='daily 7'\n").unwrap();
    assert_eq!(backup_dir.retention_rules(&node).len(), 1);
    (backup_dir, node)
}

#[test]
fn a_strategy_of_an_untrusted_user_has_no_retention_rules() {
    let (backup_dir, node) = node_with_rule();
    let ino = backup_dir.0.tree().lookup(node.directory, b"strategy").unwrap();
    let other_user = rustix::process::geteuid().as_raw() + 1;
    let set = SetAttributes { uid: Some(other_user), ..Default::default() };
    backup_dir.submit(Command::SetAttributes { ino, set }).unwrap();
    assert!(backup_dir.retention_rules(&node).is_empty());
}

#[test]
fn a_strategy_that_lacks_an_appended_line_has_no_retention_rules() {
    let (backup_dir, node) = node_with_rule();
    let path = "/backup/node/web/strategy";
    let reject = |mode: WriteMode| {
        let rejection = mode.rejection(path, Fault::new(2, "unknown setting"));
        backup_dir.record_rejection(path, Some(rejection)).unwrap();
    };
    // A rejected rewrite leaves the previous strategy complete.
    reject(WriteMode::Whole);
    assert_eq!(backup_dir.retention_rules(&node).len(), 1);
    reject(WriteMode::Appended);
    assert!(backup_dir.retention_rules(&node).is_empty());
    backup_dir.record_rejection(path, None).unwrap();
    assert_eq!(backup_dir.retention_rules(&node).len(), 1);
}

#[test]
fn a_rejection_is_an_append_by_its_record_unless_an_older_replica_has_written_since() {
    let (backup_dir, node) = node_with_rule();
    let path = "/backup/node/web/strategy";
    let append = WriteMode::Appended.rejection(path, Fault::new(2, "unknown setting"));

    // The reason quotes the user's text, which can be anything.
    let quoting = WriteMode::Whole.rejection(path, append.fault());
    backup_dir.record_rejection(path, Some(quoting)).unwrap();
    assert_eq!(backup_dir.retention_rules(&node).len(), 1);

    backup_dir.put(Ino::BACKUP_STRATEGY, ".errors", append.encode().as_bytes()).unwrap();
    assert!(backup_dir.retention_rules(&node).is_empty());
}
