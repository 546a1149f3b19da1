//! Cut-overs from the logs of stopped members.

use super::fixture::MockReplica;
use crate::tree::Zxid;
use crate::zookeeper::follow::cut_over::Options;
use crate::zookeeper::follow::learner::tests::leader::{EPOCH, transaction, zxid};
use crate::zookeeper::protocol::jute::Writer;
use std::fs;
use tempfile::TempDir;

const NEXT_EPOCH: Zxid = (EPOCH + 1) << 32;

/// Returns the `dataDir` of a member that has logged the transactions 1 to `last`, then `later`.
fn data(id: u64, last: u64, later: &[Zxid]) -> TempDir {
    let mut log = [&b"ZKLG\0\0\0\x02"[..], &[0; 8]].concat();
    for zxid in (1..=last).map(zxid).chain(later.iter().copied()) {
        let record = transaction(zxid).bytes;
        Writer::new(&mut log).long(adler2::adler32_slice(&record).into()).buffer(Some(&record));
        log.push(b'B');
    }

    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("version-2")).unwrap();
    fs::write(dir.path().join(format!("version-2/log.{:x}", zxid(1))), log).unwrap();
    fs::write(dir.path().join("myid"), id.to_string()).unwrap();
    dir
}

/// Names each member's own `zoo.cfg`.
fn reading(dirs: &[&TempDir]) -> Options {
    let config = |dir: &&TempDir| {
        let path = dir.path().join("zoo.cfg");
        fs::write(&path, format!("dataDir={}\nclientPort=2181\n", dir.path().display())).unwrap();
        path
    };
    Options { logs: dirs.iter().map(config).collect(), ..Options::default() }
}

#[test]
fn a_copy_of_unknown_age_needs_force() {
    let replica = MockReplica::new();
    let own = data(1, 6, &[]);
    let copy = data(2, 7, &[]);
    let mut options = reading(&[&own]);
    options.logs.push(copy.path().to_owned());

    replica.assert_refuses(&options, "may be a copy from before it stopped");
    assert_eq!(replica.accept(&Options { force: true, ..options }), [zxid(6), zxid(7)]);
}

#[test]
fn the_longest_log_of_a_majority_is_applied() {
    let replica = MockReplica::new();
    let short = data(1, 8, &[]);
    let long = data(2, 6, &[NEXT_EPOCH + 1]);

    replica.assert_refuses(&reading(&[&long]), "--logs for 1 of server.1");
    replica.assert_refuses(&reading(&[&long, &long]), "--logs for 1 of server.1");
    assert_eq!(replica.accept(&reading(&[&short, &long])), [zxid(6), NEXT_EPOCH + 1]);

    // A log that ends before the tree counts only if it is the member's own, on this host.
    let behind = data(3, 2, &[]);
    replica.assert_refuses(&reading(&[&long, &behind]), "--logs for 1 of server.1");
    replica.change(|it| it.members[2].config = Some(behind.path().display().to_string()));
    assert_eq!(replica.accept(&reading(&[&long])), [zxid(6), NEXT_EPOCH + 1]);
}

#[test]
fn logs_that_do_not_continue_the_tree_are_refused() {
    let replica = MockReplica::new();
    let refuses = |dir: TempDir, expected| {
        replica.assert_refuses(&reading(&[&data(1, 3, &[]), &dir]), expected);
    };
    refuses(data(2, 4, &[]), "--logs for 2 of server.1");
    refuses(data(9, 6, &[]), "no myid file that names a member");
    refuses(data(2, 6, &[zxid(8)]), "do not lead from zxid 0x300000006 to 0x300000008");
    refuses(data(2, 4, &[NEXT_EPOCH + 1]), "do not lead from zxid 0x300000005 to 0x400000001");

    // A member that got a snapshot from its leader never logged the transactions in it.
    for later in [&[][..], &[NEXT_EPOCH + 1]] {
        let dir = data(2, 6, later);
        fs::write(dir.path().join(format!("version-2/snapshot.{:x}", zxid(9))), "").unwrap();
        refuses(dir, "do not lead from zxid 0x300000006");
    }

    let dir = data(2, 6, &[]);
    fs::remove_file(dir.path().join(format!("version-2/log.{:x}", zxid(1)))).unwrap();
    refuses(dir, "has no transaction log");
}

#[test]
fn logs_that_may_lack_a_whole_epoch_are_refused() {
    let replica = MockReplica::new();
    replica.change(|it| it.zxid = Some(zxid(0)));
    let purged = [1, 2].map(|id| data(id, 0, &[NEXT_EPOCH + 1]));
    let options = reading(&purged.each_ref());
    replica.assert_refuses(&options, "do not lead from zxid 0x300000000 to 0x400000001");

    for dir in &purged {
        fs::write(dir.path().join("version-2/snapshot.200000007"), "").unwrap();
    }
    assert_eq!(replica.accept(&options), [NEXT_EPOCH + 1]);
}

#[test]
fn force_uses_the_logs_of_this_host_if_they_are_intact() {
    let replica = MockReplica::new();
    let force = Options { force: true, ..Options::default() };
    for (later, applied) in [(zxid(7), vec![zxid(6), zxid(7)]), (zxid(8), Vec::new())] {
        let dir = data(2, 6, &[later]);
        let config = reading(&[&dir]).logs.remove(0);
        replica.change(|it| it.members[0].config = Some(config.display().to_string()));
        assert_eq!(replica.accept(&force), applied);
    }
}
