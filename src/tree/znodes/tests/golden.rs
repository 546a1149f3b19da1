//! Pins the encoding and the effects of every znode command.

use super::fixture::*;
use crate::tree::znodes::*;
use crate::tree::*;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/level3/znodes.txt");

fn use_every_command() -> Fixture {
    let mut zk = Fixture::new();
    let schemes = [Scheme::World, Scheme::Digest, Scheme::Ip, Scheme::X509, Scheme::Sasl];
    let identities = schemes.map(|scheme| Identity { scheme, id: scheme.name().into() });
    let entries = identities.map(|identity| AclEntry { permissions: Permissions::ALL, identity });
    zk.propose(&ZnodeCommand::Announce { replica: ReplicaId(1), address: Some("a:2181".into()) });
    zk.run([
        create("/l"),
        create(&format!("/{}", "long".repeat(70))),
        create_as("/c", Lifetime::Container, false),
        create_as("/c/t", Lifetime::Ttl { milliseconds: 1 }, false),
        create("/gone"),
        set("/c", "data"),
        Operation::Check { path: "/c".into(), version: 1 },
        Operation::SetAcl { path: "/c".into(), acl: AclList::new(entries.into()), version: 0 },
        delete("/gone"),
    ])
    .unwrap();
    zk.run([Operation::Fail(ZnodeError::OutOfOrder)]).unwrap_err();
    zk.propose(&ZnodeCommand::Sweep(vec![zk.get("/c/t").ino]));
    zk.set_role("/zk/l", "lock").unwrap();
    zk.enqueue("/zk/l/me").unwrap();
    zk.request(update(Namespace::BackupLock, [create_as("/e", Lifetime::Ephemeral, true)]));
    let (session, address) = (zk.client.session, "b:1".into());
    zk.propose(&ZnodeCommand::ResumeSession {
        session,
        password: PASSWORD,
        timeout_ms: 9,
        address,
    });
    let expired = zk.connect();
    zk.propose(&ZnodeCommand::ExpireSessions(vec![expired]));
    zk.client = zk.connect();
    zk.request(Request::Close);
    zk
}

#[test]
fn attendance_keeps_its_encoding() {
    let gateway = SessionId(1);
    let sessions = vec![Attachment { session: SessionId(3), epoch: 4 }];
    for (change, bytes) in [
        (Attendance::Absent { gateway }, &[8, 0, 1][..]),
        (Attendance::Waited { gateway, since: 2, milliseconds: 3 }, &[8, 1, 1, 2, 3][..]),
        (Attendance::Expire { gateway, since: 2, sessions }, &[8, 2, 1, 2, 1, 3, 4][..]),
        (Attendance::Present { serving_since: 2 }, &[8, 3, 2][..]),
    ] {
        let command = ZnodeCommand::Attendance(change).to_command();
        assert_eq!(command.envelope().unwrap().value, bytes);
        assert_eq!(command.level(), 4);
    }
}

/// U4: the file holds one entry per line, and then the snapshot with its state hash.
#[test]
fn znode_entries_and_snapshots_keep_their_encoding() {
    let zk = use_every_command();
    let text: String =
        zk.log.iter().chain([&zk.snapshot()]).map(|it| hex::encode(it) + "\n").collect();
    assert!(text == std::fs::read_to_string(GOLDEN).unwrap(), "{GOLDEN} differs");
}
