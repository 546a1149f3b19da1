//! Hard and soft quotas, and the totals from which they are decided.

use super::fixture::*;
use super::random::{Dice, read_all, step};
use crate::tree::level::QUOTA_LEVEL;
use crate::tree::znodes::*;
use crate::tree::*;

const EXCEEDED: Result<(), ZnodeError> = Err(ZnodeError::QuotaExceeded);

fn with_quota(limits: &str) -> Fixture {
    let mut zk = Fixture::new();
    zk.tree.level = QUOTA_LEVEL;
    zk.run([create("/a")]).unwrap();
    add_quota(&mut zk, "/a", limits);
    zk
}

fn add_quota(zk: &mut Fixture, subject: &str, limits: &str) {
    let quota = format!("/zookeeper/quota{subject}");
    let [limit, stats] = ["limits", "stats"].map(|name| format!("{quota}/zookeeper_{name}"));
    zk.run([create(&quota), create(&limit), set(&limit, limits), create(&stats)]).unwrap();
}

fn within_quotas(operations: impl Into<Vec<Operation>>) -> Request {
    let credentials = Credentials::default();
    Request::UpdateWithinQuotas { credentials, operations: operations.into() }
}

fn run_checked(zk: &mut Fixture, operations: impl Into<Vec<Operation>>) -> Result<(), ZnodeError> {
    match zk.request(within_quotas(operations)) {
        ZnodeReply::Updated { .. } => Ok(()),
        ZnodeReply::Aborted { error, .. } => Err(error),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_steps_of_a_multi_count_together() {
    let mut zk = with_quota("countHardLimit=3;byteHardLimit=5");
    assert_eq!(run_checked(&mut zk, [create("/a/1"), create("/a/2"), create("/a/3")]), EXCEEDED);
    assert_eq!(run_checked(&mut zk, [create("/a/1"), create("/a/2")]), Ok(()));
    assert_eq!(run_checked(&mut zk, [delete("/a/2"), create("/a/3")]), Ok(()));

    assert_eq!(run_checked(&mut zk, [set("/a/1", "123"), set("/a", "123")]), EXCEEDED);
    assert_eq!(run_checked(&mut zk, [set("/a/1", "123"), set("/a/1", "12345")]), Ok(()));
    assert_eq!(run_checked(&mut zk, [create("/ab"), set("/ab", "elsewhere")]), Ok(()));
}

#[test]
fn a_mount_is_counted_but_not_refused() {
    let mut zk = with_quota("countHardLimit=3;byteHardLimit=5");
    run_checked(&mut zk, [create("/a/1")]).unwrap();
    run_checked(&mut zk, [set("/a/1", "1")]).unwrap();
    for path in ["/zk/a/2", "/zk/a/3"] {
        zk.make(path, NewNode::File, 0o666).unwrap();
        zk.write(path, "123").unwrap();
    }
    assert_eq!(run_checked(&mut zk, [create("/a/4")]), EXCEEDED);
    assert_eq!(run_checked(&mut zk, [set("/a/1", "12")]), EXCEEDED);

    assert_eq!(run_checked(&mut zk, [delete("/a/2")]), Ok(()));
    zk.remove("/zk/a/3").unwrap();
    assert_eq!(run_checked(&mut zk, [create("/a/4"), set("/a/4", "1234")]), Ok(()));
}

#[test]
fn only_the_innermost_quota_is_checked_and_a_soft_one_warns() {
    let mut zk = with_quota("countHardLimit=3");
    add_quota(&mut zk, "/a/b", "count=2,bytes=-1");
    run_checked(&mut zk, [create("/a/b"), create("/a/b/1"), create("/a/b/2")]).unwrap();

    let last = zk.tree.znodes().events_after(zk.tree.zxid() - 1).unwrap().last().unwrap();
    let subject = "/a/b".into();
    let warning = EventKind::OverQuota { subject, limit: 2, unit: "znodes", is_hard: false };
    assert_eq!(last.kind, warning);
    assert_eq!(run_checked(&mut zk, [create("/a/c")]), EXCEEDED);
}

#[test]
fn a_checked_update_keeps_its_encoding_and_needs_level_4() {
    let mut zk = Fixture::new();
    let from = zk.client;
    let command = |request| ZnodeCommand::Request { from, sequence: 0, request }.to_command();
    let checked = command(within_quotas([delete("/a")]));
    let bytes = bincode::encode_to_vec(&checked, bincode::config::standard()).unwrap();

    assert_eq!(hex::encode(bytes), "0d00027a6b0d050404000200000101022f610100");
    assert_eq!(command(update(Namespace::Main, [delete("/a")])).level(), 3);
    assert_eq!(checked.level(), 4);
    assert_eq!(zk.apply(zk.gateway, checked), Err(Refusal::TooNew));
}

/// The fixture compares each total with a new count after every entry.
#[test]
fn totals_follow_every_kind_of_change() {
    let seeds = crate::seeds::variable("SEEDS").unwrap_or(4).min(1000);
    crate::seeds::each(1..=seeds, |seed| {
        let mut zk = Fixture::new();
        let mut dice = Dice(seed);

        for _ in 0..400 {
            let state = read_all(&zk);
            state.keys().for_each(|path| zk.tree.keep_total(path));
            step(&mut zk, &mut dice, &state);
        }
        assert!(zk.tree.znodes.totals.len() > 2);
    });
}
