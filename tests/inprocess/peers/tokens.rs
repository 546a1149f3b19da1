//! Join tokens: redemption, revocation, and the rights of a mount's certificate.

use super::bulk::FakeStore;
use super::unauthorized::{Hello, RawPeer};
use super::*;
use keepfs::peers::identity::MountCertificate;
use keepfs::peers::redeem_mount;
use keepfs::peers::rpc::bulk::fetch_as_mount;

#[test]
fn a_token_yields_the_key_only_if_the_cluster_accepts_it() {
    let (one, _two) = pair(identity(1), identity(2));
    let at = vec![one.peers.address().to_string()];
    let token = |keyring: &Keyring| Token::new(keyring, at.clone(), Role::Replica).unwrap();
    let redeem = |token: &Token, name: &str, joiner| keepfs::peers::redeem(token, name, joiner);
    let own = token(&keyring());
    assert_eq!(redeem(&own, "new", 1).unwrap(), keyring());
    assert_eq!(redeem(&own, "new", 1).unwrap(), keyring(), "a retry should succeed");
    let second = redeem(&own, "new", 2).unwrap_err().to_string();
    assert!(second.contains("used up"), "{second}");
    // The client does not reveal another cluster's token to this cluster. The server rejects a
    // forged token.
    let foreign = Keyring::new(Secret::generate().unwrap(), None);
    let stranger = redeem(&token(&foreign), "new", 3).unwrap_err().to_string();
    assert!(stranger.contains("do both have the same key?"), "{stranger}");
    let forged = Token { fingerprint: own.fingerprint, ..token(&foreign) };
    assert!(redeem(&forged, "new", 3).is_err());
    assert_eq!(one.events.redeemed.lock().len(), 1);
}

#[test]
fn a_deferred_redemption_is_retried_and_does_not_hide_a_refusal() {
    let (one, two) = pair(identity(1), identity(2));
    let at = vec![one.peers.address().to_string(), two.peers.address().to_string()];
    let token = Token::new(&keyring(), at, Role::Replica).unwrap();
    one.events.deferrals.store(1, Ordering::Relaxed);
    two.events.deferrals.store(1, Ordering::Relaxed);
    assert_eq!(keepfs::peers::redeem(&token, "new", 1).unwrap(), keyring());
    // A refusal from one replica takes precedence over a deferral from the other.
    two.events.deferrals.store(i64::MAX, Ordering::Relaxed);
    let refused = keepfs::peers::redeem(&token, "new", 2).unwrap_err().to_string();
    assert!(refused.contains("used up"), "{refused}");
}

/// Returns a mount token for `host`. The test handler records it when it is redeemed.
fn mount_token(host: &Host) -> Token {
    Token::new(&keyring(), vec![host.peers.address().to_string()], Role::Mount).unwrap()
}

fn fetch(at: &Host, mount: &MountCertificate) -> io::Result<Vec<u8>> {
    let at = at.peers.address().to_string();
    let (_, mut data) = fetch_as_mount(&at, mount, "shelf", "some", 0, 5)?;
    let mut bytes = Vec::new();
    data.read_to_end(&mut bytes)?;
    Ok(bytes)
}

const PURPOSES: [u32; 3] = [0, 1, 2];
const BULK: u32 = PURPOSES[1];
const BULK_REQUEST: u8 = 16;

#[test]
fn a_mount_may_fetch_but_not_push_or_act_as_a_replica() {
    let (one, two) = pair(identity(1), identity(2));
    let store = Arc::new(FakeStore::default());
    two.peers.bulk().serve("shelf", store.clone());
    let mount = redeem_mount(&mount_token(&two), "web1").unwrap();
    assert_eq!((mount.subject().role, &*mount.subject().name), (Role::Mount, "web1"));
    assert_eq!(fetch(&two, &mount).unwrap().len(), 5);
    // Another replica may not know the token yet.
    let early = fetch(&one, &mount).unwrap_err().to_string();
    assert!(early.contains("does not know"), "{early}");
    let at = two.peers.address();
    for purpose in PURPOSES.into_iter().filter(|purpose| *purpose != BULK) {
        for from in [0, 1, 50] {
            let claim = Hello::from((purpose, Some(7), 0, from, 4242, 2, 0));
            let reason = RawPeer::connect_as(at, mount.client()).handshake(claim).unwrap_err();
            assert!(reason.contains("is a mount and cannot connect as a replica"), "{reason}");
        }
    }
    let mut pusher = RawPeer::connect_as(at, mount.client());
    pusher.handshake((BULK, Some(7), 0, 1, 4242, 2, 0)).unwrap();
    let push = bincode::encode_to_vec((0u32, "shelf", "x", 0u64), bincode::config::standard());
    pusher.send(BULK_REQUEST, &push.unwrap()).unwrap();
    assert!(pusher.is_closed(Duration::from_secs(5)));
    assert!(store.0.lock().is_empty(), "the push was stored");
    assert!(two.events.messages.lock().iter().all(|(from, _)| *from == ReplicaId(1)));
}

#[test]
fn a_mount_is_disconnected_when_its_token_is_revoked() {
    let (_one, two) = pair(identity(1), identity(2));
    two.peers.bulk().serve("shelf", Arc::new(FakeStore::default()));
    let token = mount_token(&two);
    let mount = redeem_mount(&token, "web1").unwrap();
    let mut idle = RawPeer::connect_as(two.peers.address(), mount.client());
    idle.handshake((BULK, Some(7), 0, 0, 0, 2, 0)).unwrap();
    let review = || two.peers.review_mounts(|token| two.events.admits_mounts(token));
    review();
    assert!(fetch(&two, &mount).is_ok() && !idle.is_closed(Duration::from_millis(100)));
    two.events.revoked.lock().insert(token.sealed.claims.id);
    review();
    assert!(idle.is_closed(Duration::from_secs(5)));
    let refused = fetch(&two, &mount).unwrap_err().to_string();
    assert!(refused.contains("revoked") && refused.contains("keepfs token"), "{refused}");
}

#[test]
fn a_review_during_its_handshake_does_not_keep_the_reason_from_a_revoked_mount() {
    let (_one, two) = pair(identity(1), identity(2));
    let token = mount_token(&two);
    let mount = redeem_mount(&token, "web1").unwrap();

    let refused = std::thread::scope(|scope| {
        // The handshake waits for this lock.
        let mut revoked = two.events.revoked.lock();
        revoked.insert(token.sealed.claims.id);
        let fetching = scope.spawn(|| fetch(&two, &mount).unwrap_err().to_string());
        crate::inprocess::eventually("the handshake has begun", || {
            two.events.token_checks.load(Ordering::Relaxed) > 0
        });

        two.peers.review_mounts(|_| false);
        drop(revoked);
        fetching.join().unwrap()
    });

    assert!(refused.contains("revoked"), "{refused}");
}

#[test]
fn a_mount_does_not_crowd_out_replicas() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let descriptors = Rlimit { current: Some(1024), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, descriptors).unwrap();

    let (one, two) = pair(identity(1), identity(2));
    let mount = redeem_mount(&mount_token(&two), "web1").unwrap();
    let connect = || {
        let mut peer = RawPeer::connect_as(two.peers.address(), mount.client());
        peer.handshake((BULK, Some(7), 0, 0, 0, 2, 0)).is_ok().then_some(peer)
    };
    let open: Vec<RawPeer> = (0..270).map_while(|_| connect()).collect();
    assert_eq!(open.len(), 96);
    wait_connected(&one, &two, 2);
    drop(open);
    eventually("a new connection is accepted", || connect().is_some());
}

#[test]
fn a_token_is_bound_to_its_role_and_its_joiners_key() {
    let (one, _two) = pair(identity(1), identity(2));
    let at = vec![one.peers.address().to_string()];
    let replica = Token::new(&keyring(), at, Role::Replica).unwrap();
    let refused = redeem_mount(&replica, "web1").err().unwrap().to_string();
    assert!(refused.contains("--role observer"), "{refused}");
    let mount = mount_token(&one);
    let refused = keepfs::peers::redeem(&mount, "r3", 5).unwrap_err().to_string();
    assert!(refused.contains("--role replica"), "{refused}");
    assert!(redeem_mount(&mount, "no/name").is_err());
    assert!(one.events.redeemed.lock().is_empty(), "a token was redeemed");
    redeem_mount(&mount, "web1").unwrap();
    assert!(redeem_mount(&mount, "web1").is_err(), "a new key should count as a new joiner");
}
