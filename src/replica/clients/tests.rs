//! Tests of the client table.

use super::*;
use crate::session::LeaseAction;

#[test]
fn staggered_sessions_share_keep_alive_messages() {
    const INTERVAL: u64 = 1000;
    let mut clients = Clients::default();
    for now in 0..INTERVAL {
        let mut client = Client::new(b"a"[..].into(), b""[..].into(), 8 * INTERVAL, now);
        let Some(LeaseAction::Open { nonce }) = client.need(now) else {
            panic!("a new client must open a session")
        };
        assert!(client.opened(SessionId(now + 1), nonce));
        clients.insert(ClientId(now), client);
        clients.keep_alive(now);
    }
    let messages = (INTERVAL..2 * INTERVAL).map(|now| clients.keep_alive(now));
    let messages: Vec<_> = messages.filter(|sessions| !sessions.is_empty()).collect();
    assert_eq!(BTreeSet::from_iter(messages.concat()).len(), clients.by_id.len());
    assert!(messages.len() <= 2, "{} messages", messages.len());
}
