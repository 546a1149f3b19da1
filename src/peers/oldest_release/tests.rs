//! Tests against a stand-in for a replica of an earlier release, on loopback.

use super::*;
use crate::peers::handshake::{Hello, Purpose, connect_as_non_member};
use crate::peers::identity::{Credentials, Keyring, Secret, Subject};
use crate::peers::rpc::bulk::{RemoteError, Request};
use crate::peers::rpc::call::Call;
use crate::peers::wire::framed::kind;
use crate::peers::{
    EnrollError, Listener, PeerHandler, Peers, PeersConfig, TurnedAway, Welcome, replica_subject,
};
use crate::replica::PeerMessage;
use crate::tree::{Incarnation, Level, Member, ReplicaId, Zxid};
use rustls::{ClientConfig, ServerConnection};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const NEW: ReplicaId = ReplicaId(1);
const OLD: ReplicaId = ReplicaId(2);
const REFUSAL: &str = "old runs a keepfs older than 0.1.9, which cannot work with this release: \
                       upgrade all hosts to 0.1.9 first";

/// How a release behaves. The replies are those of its daemon.
#[derive(Clone, Copy, Debug)]
struct Release {
    protocols: &'static [&'static [u8]],
    reply: &'static str,
    /// The number of calls that it refuses because it is still starting.
    early_calls: u32,
}

const V0_1_8: Release = Release {
    protocols: &[b"keepfs-pieces"],
    reply: concat!(
        r#"{"version":1,"error":"this daemon does not support the request \"backup.host\"; "#,
        r#"it may be another version"}"#
    ),
    early_calls: 0,
};
const V0_1_5: Release = Release { protocols: &[], ..V0_1_8 };
const V0_1_9: Release = Release {
    reply: r#"{"version":1,"error":"invalid arguments: invalid type: integer `0`"}"#,
    ..V0_1_8
};

/// Each release, and whether it is refused.
const CASES: [(Release, bool); 6] = [
    (V0_1_5, true),
    (V0_1_8, true),
    (Release { early_calls: 3, ..V0_1_8 }, true),
    (V0_1_9, false),
    (Release { early_calls: 3, ..V0_1_9 }, false),
    // This release is not asked.
    (Release { protocols: &[PROTOCOL], ..V0_1_8 }, false),
];

fn credentials(keyring: &Keyring, name: &str) -> Credentials {
    Credentials::new(keyring.clone(), replica_subject(name, 1, None)).unwrap()
}

impl Release {
    /// Starts to listen as the replica `old`, and returns the address.
    fn listen(self, keyring: &Keyring) -> String {
        let mut server = (*credentials(keyring, "old").server()).clone();
        server.alpn_protocols = self.protocols.iter().map(|it| it.to_vec()).collect();
        let server = Arc::new(server);

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let calls = Arc::new(AtomicU32::new(0));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let tls = ServerConnection::new(server.clone()).unwrap();
                let calls = calls.clone();
                std::thread::spawn(move || self.serve(stream, tls, &calls));
            }
        });
        address
    }

    fn serve(
        self,
        mut stream: TcpStream,
        mut tls: ServerConnection,
        calls: &AtomicU32,
    ) -> io::Result<()> {
        tls.complete_io(&mut stream)?;
        let mut frames = Frames::new(TlsStream::accepted(stream, tls));
        let _: Hello = frames.expect(kind::HELLO)?;
        let welcome = Welcome { id: OLD, cluster: None, remembered: 0 };
        frames.send(kind::WELCOME, &Ok::<_, TurnedAway>(welcome))?;

        // Any other connection waits here until the dialer closes it.
        let _: Request = frames.expect(kind::BULK_REQUEST)?;
        if calls.fetch_add(1, Ordering::Relaxed) < self.early_calls {
            let text = "this replica has no `control` service".into();
            let error = RemoteError { errno: None, not_found: false, text };
            return frames.send(kind::BULK_ERROR, &error);
        }

        frames.send(kind::BULK_READY, &0u64)?;
        let mut call = BufReader::new(Call::new(frames)?);
        call.read_line(&mut String::new())?;
        call.get_mut().write_all(format!("{}\n", self.reply).as_bytes())
    }

    /// Dials the replica `new` as the member `old`, and returns its answer.
    fn dial(self, keyring: &Keyring, new: &Peers) -> Result<Welcome, TurnedAway> {
        let mut client: ClientConfig = (*credentials(keyring, "old").client()).clone();
        client.alpn_protocols = self.protocols.iter().map(|it| it.to_vec()).collect();
        let stream = TcpStream::connect(new.address()).unwrap();
        let mut frames =
            Frames::new(TlsStream::dial(stream, client.into(), PROBE_TIMEOUT).unwrap());

        let hello = Hello { from: OLD, start: 2, ..new.shared.hello(NEW, Purpose::Messages) };
        frames.send(kind::HELLO, &hello).unwrap();
        frames.expect(kind::WELCOME).unwrap()
    }
}

/// A replica that has nothing to do with what it hears.
struct Idle;

impl PeerHandler for Idle {
    fn received(&self, _: ReplicaId, _: Vec<PeerMessage>) {}
    fn unreachable(&self, _: ReplicaId) {}
    fn deserted(&self, _: ReplicaId) {}
    fn is_copy(&self, _: &str) {}
    fn turned_away(&self, _: ReplicaId, _: &TurnedAway) {}

    fn applied(&self) -> Zxid {
        0
    }

    fn join(&self, _: &str, _: &str, _: Incarnation, _: Level) -> Result<Vec<Member>, String> {
        unreachable!("no host joins")
    }

    fn redeem(&self, _: u64, _: &str, _: u64) -> Result<(), EnrollError> {
        unreachable!("no host has a token")
    }

    fn admits_mounts(&self, _: u64) -> bool {
        false
    }

    fn observe(self: Arc<Self>, _: &Subject, _: u64, _: Frames) -> io::Result<()> {
        unreachable!("no observer is admitted")
    }

    fn meet(&self, _: ReplicaId, _: Incarnation, _: u64) -> Result<(), String> {
        Ok(())
    }

    fn remembered(&self, _: ReplicaId) -> u64 {
        0
    }

    fn has_lived_through(&self, _: u64) -> bool {
        true
    }
}

/// Starts the replica `new`, whose only peer is at `address`.
fn start_replica(keyring: &Keyring, address: String) -> Peers {
    let old = Member { id: OLD, name: "old".into(), address, learner: false, incarnation: 1 };
    let config = PeersConfig {
        id: NEW,
        name: "new".into(),
        incarnation: 1,
        start: 1,
        bootstrap: 0,
        cluster: None,
        members: vec![old],
        keyring: keyring.clone(),
    };

    let peers = Peers::new(Listener::bind("127.0.0.1:0").unwrap(), config).unwrap();
    peers.run(Arc::new(Idle)).unwrap();
    peers
}

/// U4: neither side of a pair of replicas can connect, and each learns why.
#[test]
fn a_replica_refuses_a_member_older_than_0_1_9() {
    let keyring = Keyring::new(Secret::generate().unwrap(), None);

    for (release, is_refused) in CASES {
        let new = start_replica(&keyring, release.listen(&keyring));
        let deadline = Instant::now() + Duration::from_secs(30);
        while !new.can_send_to(OLD) && new.release_refusal(OLD).is_none() {
            assert!(Instant::now() < deadline, "{release:?} is neither accepted nor refused");
            std::thread::sleep(PROBE_INTERVAL);
        }

        let expected = is_refused.then(|| REFUSAL.to_owned());
        assert_eq!(new.release_refusal(OLD).map(|it| it.to_string()), expected, "{release:?}");
        assert_eq!(new.shared.connect(OLD, Purpose::Bulk).is_err(), is_refused, "{release:?}");
        assert_eq!(release.dial(&keyring, &new).err().map(|it| it.text), expected, "{release:?}");
        new.stop();
    }
}

#[test]
fn a_host_up_to_0_1_5_is_refused_without_a_dial() {
    let keyring = Keyring::new(Secret::generate().unwrap(), None);
    let new = start_replica(&keyring, V0_1_9.listen(&keyring));

    assert_eq!(V0_1_5.dial(&keyring, &new).unwrap_err().text, REFUSAL);
    new.stop();
}

#[test]
fn an_observer_follows_no_replica_older_than_0_1_9() {
    let keyring = Keyring::new(Secret::generate().unwrap(), None);
    let never_answers = Release { early_calls: u32::MAX, ..V0_1_9 };

    for (release, is_refused) in CASES.into_iter().chain([(never_answers, false)]) {
        let client = credentials(&keyring, "new").client();
        let connected = connect_as_non_member(&release.listen(&keyring), client, Purpose::Observe);

        let expected = is_refused.then(|| REFUSAL.to_owned());
        assert_eq!(connected.err().map(|it| it.to_string()), expected, "{release:?}");
    }
}
