//! Golden frames of every kind and feature level. Each must decode, and encode to the same bytes
//! again.
//!
//! `KEEPFS_MAKE_GOLDEN=1 cargo test --lib golden` generates the frames of a new level next to the
//! older ones. It refuses to overwrite a released level.

use super::handshake::{Hello, Purpose, Reason, TurnedAway, Welcome};
use super::identity::{Credentials, JoinerKey, Keyring, Role, Secret, Token};
use super::replica_subject;
use super::rpc::bulk::{RemoteError, Request};
use super::rpc::enroll::{EnrollError, Enrollee, Grant, Granted, Redeem};
use super::rpc::observer::{self, Standing, Update};
use super::wire::frame;
use super::wire::framed::{append, decode, kind};
use crate::replica::PeerMessage;
use crate::tree::projection::{KnownBlocks, Wanted};
use crate::tree::{Command, Ino, LEVEL, Level, Member, Proposal, ReplicaId, SessionId};
use bincode::error::{AllowedEnumVariants, DecodeError};
use bincode::{Decode, Encode};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::path::PathBuf;

fn golden_directory(level: Level) -> PathBuf {
    PathBuf::from(format!("{}/tests/golden/level{level}", env!("CARGO_MANIFEST_DIR")))
}

/// An encoded frame and its `Debug` text.
type Framed = (Vec<u8>, String);

fn framed<T: Encode + Debug>(kind: u8, value: &T) -> Framed {
    let mut bytes = Vec::new();
    append(&mut bytes, kind, value).unwrap();
    (bytes, format!("{kind}: {value:?}\n"))
}

fn reencode<T: Encode + Decode<()> + Debug>(kind: u8, payload: &[u8]) -> Framed {
    framed(kind, &decode::<T>(payload).expect("a golden frame decodes"))
}

fn read(kind: u8, payload: &[u8]) -> Framed {
    match kind {
        kind::HELLO => reencode::<Hello>(kind, payload),
        kind::WELCOME => reencode::<Result<Welcome, TurnedAway>>(kind, payload),
        kind::MESSAGE => reencode::<PeerMessage>(kind, payload),
        kind::REDEEM => reencode::<Redeem>(kind, payload),
        kind::GRANT => reencode::<Grant>(kind, payload),
        kind::REQUEST => reencode::<observer::Request>(kind, payload),
        kind::UPDATE => reencode::<Update>(kind, payload),
        kind::BULK_REQUEST => reencode::<Request>(kind, payload),
        kind::BULK_DATA | kind::BULK_RECEIPT | kind::CALL => reencode::<Vec<u8>>(kind, payload),
        kind::WANTED_PATHS => reencode::<Wanted>(kind, payload),
        kind::KNOWN_BLOCKS => reencode::<KnownBlocks>(kind, payload),
        kind::BULK_READY => reencode::<u64>(kind, payload),
        kind::BULK_ERROR => reencode::<RemoteError>(kind, payload),
        other => panic!("unknown frame kind {other}"),
    }
}

/// Returns the number of variants of an enum, taken from the decoder's error for an invalid tag.
fn variant_count<T: Decode<()>>() -> u64 {
    let invalid_tag = bincode::encode_to_vec(u32::MAX, bincode::config::standard()).unwrap();
    match bincode::decode_from_slice::<T, _>(&invalid_tag, bincode::config::standard()) {
        Err(DecodeError::UnexpectedVariant {
            allowed: AllowedEnumVariants::Range { max, .. },
            ..
        }) => u64::from(*max) + 1,
        _ => panic!("the type is not an enum"),
    }
}

fn messages() -> Vec<PeerMessage> {
    let (member, session, id) = (ReplicaId(3), SessionId(9), 77);
    let named = |learner| Member {
        id: member,
        name: "c".into(),
        address: "c:7411".into(),
        learner,
        incarnation: u64::MAX,
    };
    let command = Command::CloseSession;
    let close = Proposal { session, sequence: 300, acknowledged: 2, command };
    let (name, address, incarnation) = ("d".to_owned(), "d:7411".to_owned(), 5);
    vec![
        PeerMessage::Raft(vec![8, 5, 16, 2]),
        PeerMessage::Snapshot { index: 1 << 40, term: 3, message: vec![8, 7] },
        PeerMessage::Forward(vec![close.clone(), close]),
        PeerMessage::KeepAlive { sessions: vec![session], sent: u64::MAX },
        PeerMessage::KeepAliveAck { sessions: vec![session], sent: 70_000 },
        PeerMessage::Visible { zxid: 251 },
        PeerMessage::Digest { zxid: 5, digest: u64::MAX },
        PeerMessage::Join { id, name, address, incarnation, level: 1 },
        PeerMessage::Leave { id, member },
        PeerMessage::MemberAnswer { id, result: Ok(vec![named(false), named(true)]) },
        PeerMessage::MemberAnswer { id, result: Err("no".into()) },
        PeerMessage::Removed,
        PeerMessage::MayStop { applied: 12 },
        PeerMessage::Clock { wall: 1_700_000_000_000_000_000 },
        PeerMessage::Lead { id, member },
        PeerMessage::AskLog { process: 1 << 63 },
        PeerMessage::Log { process: 1 << 63, term: 2, log_term: 1, index: 9 },
        PeerMessage::LeaderLost { term: 2, log_term: 1, index: 9 },
        PeerMessage::Pledge { term: 2, zxid: 9 },
        PeerMessage::Stand { term: 2, zxid: 9, file: Ino(16) },
        PeerMessage::Recall { term: 2, zxid: 9 },
        PeerMessage::Discharge { term: 2, zxid: 9, end: 300, filler: vec![0; 3] },
    ]
}

fn handshake_frames() -> Vec<Framed> {
    let hello = |purpose| Hello {
        purpose,
        cluster: Some(7),
        bootstrap: 1 << 32,
        from: ReplicaId(1),
        start: u64::MAX,
        to: ReplicaId(2),
        remembered: 0,
    };
    let welcome = Welcome { id: ReplicaId(2), cluster: None, remembered: 5 };
    let rejection = |reason| TurnedAway { reason, text: "it is another".into(), speaker: 1 };
    let answers = [
        Ok(welcome),
        Err(rejection(Reason::Forgotten)),
        Err(rejection(Reason::Cluster)),
        Err(rejection(Reason::Other)),
    ];
    let purposes = [Purpose::Messages, Purpose::Bulk, Purpose::Join, Purpose::Observe];
    let hellos = purposes.map(|purpose| framed(kind::HELLO, &hello(purpose)));
    hellos.into_iter().chain(answers.map(|answer| framed(kind::WELCOME, &answer))).collect()
}

fn enrollment_frames() -> Vec<Framed> {
    let keyring = Keyring::new(Secret::generate().unwrap(), None);
    let token = Token::new(&keyring, vec!["a:7411".into()], Role::Mount).unwrap();
    let key = JoinerKey::generate().unwrap().request(&token.sealed, "m").unwrap();
    let credentials = Credentials::new(keyring, replica_subject("a", 1, Some(7))).unwrap();
    let certificate = credentials.certify_mount(9, "m", &key).unwrap();
    let redeem = |joiner| {
        let (sealed, name) = (token.sealed.clone(), "m".to_owned());
        framed(kind::REDEEM, &Redeem { sealed, name, joiner })
    };
    let grants: [Grant; 4] = [
        Ok(Granted::Key("0123\n".into())),
        Ok(Granted::Certificate(certificate)),
        Err(EnrollError::Refused("it is used up".into())),
        Err(EnrollError::Later("no leader".into())),
    ];
    let redeems = [redeem(Enrollee::Replica(5)), redeem(Enrollee::Mount(key))];
    redeems.into_iter().chain(grants.map(|grant| framed(kind::GRANT, &grant))).collect()
}

fn bulk_frames() -> Vec<Framed> {
    let (transfer_kind, name) = ("snapshot".to_owned(), "5-2".to_owned());
    let fetch =
        Request::Fetch { kind: transfer_kind.clone(), name: name.clone(), offset: 4, length: 9 };
    let error = RemoteError { errno: Some(28), not_found: false, text: "full".into() };
    vec![
        framed(kind::BULK_REQUEST, &Request::Push { kind: transfer_kind, name, length: 1 << 33 }),
        framed(kind::BULK_REQUEST, &fetch),
        framed(kind::BULK_DATA, &vec![1_u8, 2, 255]),
        framed(kind::BULK_READY, &(1_u64 << 33)),
        framed(kind::BULK_RECEIPT, &b"receipt".to_vec()),
        framed(kind::BULK_ERROR, &error),
    ]
}

fn observer_frames() -> Vec<Framed> {
    let (session, sent) = (SessionId(9), u64::MAX);
    let command = Command::CloseSession;
    let close = Proposal { session, sequence: 300, acknowledged: 2, command };
    let requests = [
        observer::Request::Follow { after: 251, session: Some(session), relaxed: true },
        observer::Request::Propose(vec![close.clone(), close]),
        observer::Request::KeepAlive { session, sent },
        observer::Request::Visible { zxid: 5 },
        observer::Request::Barrier { id: 77 },
        observer::Request::Interest { id: 78, as_of: Some(251), marks: vec![0, 300, u16::MAX] },
    ];
    let standing = Standing {
        term: 3,
        leader: Some(ReplicaId(2)),
        quorum: false,
        reason: Some("b is missing".into()),
        applied: 70_000,
    };
    let updates = [
        Update::Entries { first: 7, entries: vec![Vec::new(), vec![1, 2, 255]] },
        Update::SnapshotNeeded,
        Update::KeptAlive { session, sent },
        Update::Shown { zxid: 5 },
        Update::Barrier { id: 77, zxid: Some(1 << 40) },
        Update::Standing(standing),
        Update::Awaited { zxid: 251 },
        Update::Interest { id: 78, as_of: None },
    ];
    let requests = requests.map(|request| framed(kind::REQUEST, &request));
    requests.into_iter().chain(updates.map(|update| framed(kind::UPDATE, &update))).collect()
}

fn call_and_relay_frames() -> Vec<Framed> {
    let address = "127.0.0.1:7412".to_owned();
    let offer = observer::Offer { feeder: 300, address: address.clone(), tier: 1, load: 7 };
    vec![
        framed(kind::BULK_REQUEST, &Request::Call { service: "control".into() }),
        framed(kind::CALL, &b"{}".to_vec()),
        framed(
            kind::WANTED_PATHS,
            &Wanted { paths: vec!["/config".into()], client: (*b"m").into() },
        ),
        framed(kind::REQUEST, &observer::Request::Feeds { address }),
        framed(kind::REQUEST, &observer::Request::FedBy { feeder: 300 }),
        framed(kind::REQUEST, &observer::Request::Unfed { from: 251 }),
        framed(kind::UPDATE, &Update::Feeders(vec![offer])),
        framed(kind::UPDATE, &Update::Announced { first: 251, digest: [7; 32] }),
        framed(
            kind::KNOWN_BLOCKS,
            &KnownBlocks { seed: 7, block_bits: 10, hashes: vec![u64::MAX] },
        ),
    ]
}

fn generate(level: Level) {
    let released =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/released/golden.sha256"));
    let is_released = released.contains(&format!("  level{level}/"));
    assert!(!is_released, "level {level} is released: a change of format needs a new level");
    let messages = messages();
    let message_frames = messages.iter().map(|message| framed(kind::MESSAGE, message));
    let all = handshake_frames()
        .into_iter()
        .chain(message_frames)
        .chain(enrollment_frames())
        .chain(bulk_frames());
    let all: Vec<Framed> = all.chain(observer_frames()).chain(call_and_relay_frames()).collect();
    let bytes: Vec<u8> = all.iter().flat_map(|(bytes, _)| bytes.clone()).collect();
    let text: String = all.into_iter().map(|(_, text)| text).collect();
    fs::create_dir_all(golden_directory(level)).unwrap();
    fs::write(golden_directory(level).join("frames"), bytes).unwrap();
    fs::write(golden_directory(level).join("frames.txt"), text).unwrap();
}

/// U4: frames of other versions are understood, so that versions can run side by side.
#[test]
fn golden_frames_round_trip() {
    if std::env::var_os("KEEPFS_MAKE_GOLDEN").is_some() {
        generate(LEVEL);
    }
    let (mut kinds, mut messages) = (BTreeSet::new(), BTreeSet::new());
    let (mut requests, mut updates) = (BTreeSet::new(), BTreeSet::new());
    for level in 1..=LEVEL {
        let golden = fs::read(golden_directory(level).join("frames")).unwrap();
        let text = fs::read_to_string(golden_directory(level).join("frames.txt")).unwrap();
        let (mut rest, mut lines) = (&golden[..], text.lines());
        while let Some(frame) = frame::parse(rest).unwrap() {
            let encoded = &rest[..frame.encoded_bytes()];
            let (written, debug_text) = read(frame.kind, frame.payload);
            assert_eq!(Some(debug_text.trim_end()), lines.next(), "level {level}");
            assert_eq!(written, encoded, "level {level}: {debug_text}");
            kinds.insert(frame.kind);
            let variants = match frame.kind {
                kind::MESSAGE => Some(&mut messages),
                kind::REQUEST => Some(&mut requests),
                kind::UPDATE => Some(&mut updates),
                _ => None,
            };
            variants.map(|variants| variants.insert(u64::from(frame.payload[0])));
            rest = &rest[encoded.len()..];
        }
        assert_eq!((rest.len(), lines.next()), (0, None), "level {level}");
    }
    let all = (0..=u8::MAX).filter(|kind| kind::bytes_max(*kind) > 0);
    assert_eq!(kinds, all.collect(), "a frame kind has no golden frame");
    assert_eq!(
        messages,
        (0..variant_count::<PeerMessage>()).collect(),
        "a message has no golden frame"
    );
    assert_eq!(requests, (0..variant_count::<observer::Request>()).collect());
    assert_eq!(updates, (0..variant_count::<Update>()).collect());
}
