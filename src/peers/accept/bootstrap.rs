//! Tells a replica that another cluster counts it as a member, before and after its bootstrap.

use super::preauth::{FirstFrame, InboundConnection};
use crate::peers::handshake::Purpose;
use crate::peers::identity::Role;
use crate::peers::{PeerHandler, Shared};
use std::io;
use std::time::{Duration, Instant};

/// How long a connection waits for the bootstrap of a sole initial member. Its dialer waits longer.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Reports a call from another cluster, and returns whether the connection is to be answered.
///
/// While a sole initial member listens for such calls, other connections wait, so that a replica
/// that starts just after it can join.
pub(super) fn screen(
    shared: &Shared,
    handler: &dyn PeerHandler,
    inbound: &InboundConnection,
) -> io::Result<bool> {
    if let Some((caller, theirs)) = calling_member(inbound)? {
        let is_alone = shared.is_bootstrapping_alone();
        let own = *shared.cluster.lock();

        if own.map_or(is_alone, |own| own != theirs) {
            handler.called_by_other_cluster(&caller, theirs);
            return Ok(own.is_some());
        }
    }

    let deadline = Instant::now() + BOOTSTRAP_WAIT;
    while shared.is_bootstrapping_alone() && Instant::now() < deadline {
        if shared.stopping() {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

/// Returns the name and cluster of a replica that dials a fellow member. It has the key, and has
/// found that member's name in this replica's certificate.
fn calling_member(inbound: &InboundConnection) -> io::Result<Option<(String, u128)>> {
    let FirstFrame::Hello(hello) = &inbound.first else { return Ok(None) };
    let subject = inbound.wire.subject()?;

    let is_member = subject.role == Role::Replica && hello.purpose == Purpose::Messages;
    Ok(hello.cluster.filter(|_| is_member).map(|cluster| (subject.name, cluster)))
}
