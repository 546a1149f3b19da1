//! Dials all known replicas concurrently, so that one that hangs does not delay the others.

use super::rejections::Rejections;
use super::shared::Shared;
use crate::peers::rpc::observer::{self, Rejection, ReplicaConnection};
use crate::util::threads::{self, Shutdown};
use crate::util::{host_names, random};
use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use std::io;
use std::net::{self, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Head start of each address over the next, so that a healthy first choice is the only one dialed.
const STAGGER: Duration = Duration::from_millis(150);
/// Bounds of the exponential backoff between two attempts at one address.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
pub const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Turns a connection that a replica has admitted into a result of the search.
pub type Check<T> = fn(ReplicaConnection, &Shutdown) -> io::Result<T>;

enum Outcome<T> {
    Admitted,
    Found(T),
    Failed(io::Error),
}

/// The socket of a thread, while that waits for a handshake.
pub(super) type Handshake = Mutex<Option<TcpStream>>;

/// One thread for each address, which retries until it succeeds or the search is dropped.
pub struct Search<T> {
    shared: Arc<Shared>,
    outcomes: Receiver<(String, Outcome<T>)>,
    /// Keeps `outcomes` connected after the last thread has ended.
    _sender: Sender<(String, Outcome<T>)>,
    _cancel: Sender<()>,
    handshakes: Vec<Arc<Handshake>>,
    pub rejections: Rejections,
}

/// Withdraws the other attempts, so that busy replicas skip them.
impl<T> Drop for Search<T> {
    fn drop(&mut self) {
        for socket in self.handshakes.iter().filter_map(|handshake| handshake.lock().take()) {
            let _ = socket.shutdown(net::Shutdown::Both);
        }
    }
}

impl<T: Send + 'static> Search<T> {
    /// Starts dialing `addresses`, in their order.
    pub fn start(
        shared: &Arc<Shared>,
        addresses: Vec<String>,
        check: Check<T>,
    ) -> io::Result<Search<T>> {
        let members =
            shared.tree.read().members().iter().map(|member| member.address.clone()).collect();
        let rejections = Rejections::new(addresses.len(), members, shared.config.op_timeout);
        let ((sender, outcomes), (cancel, cancellation)) = (unbounded(), Shutdown::channel());
        let mut handshakes = Vec::new();
        host_names::refresh(&addresses);

        for (position, address) in (0..).zip(addresses) {
            let (shared, sender) = (Arc::clone(shared), sender.clone());
            let cancellation = cancellation.clone();
            let handshake = Arc::<Handshake>::default();
            handshakes.push(Arc::clone(&handshake));

            threads::detach("dial", move || {
                let report = |outcome| drop(sender.send((address.clone(), outcome)));
                let (mut pause, mut backoff) = (STAGGER * position, BACKOFF_MIN);
                while cancellation.sleep(pause) {
                    let admitted =
                        dial(&shared, &address, &handshake).inspect(|_| report(Outcome::Admitted));
                    match admitted.and_then(|followed| check(followed, &cancellation)) {
                        Ok(found) => return report(Outcome::Found(found)),
                        Err(error) => report(Outcome::Failed(error)),
                    }

                    pause = jittered(backoff);
                    backoff = BACKOFF_MAX.min(2 * backoff);
                }
            })?;
        }
        Ok(Search {
            shared: Arc::clone(shared),
            outcomes,
            _sender: sender,
            _cancel: cancel,
            handshakes,
            rejections,
        })
    }

    /// Waits up to `time` for one outcome. Returns the address and its result if it was a success.
    /// Fails the observer if the cluster refuses it permanently.
    pub fn poll(&mut self, time: Duration) -> Option<(String, T)> {
        match self.outcomes.recv_timeout(time).ok()? {
            (address, Outcome::Found(found)) => return Some((address, found)),
            (address, Outcome::Admitted) => self.rejections.record_success(&address),
            (address, Outcome::Failed(error)) => {
                self.rejections.record_failure(&address, &error, Instant::now());
                // Decide only on a fresh rejection, so that a replica that has recovered gets its
                // chance.
                if Rejection::of(&error).is_some()
                    && let Some(reason) = self.rejections.verdict(Instant::now())
                {
                    self.shared.fail(reason);
                }
            }
        }
        None
    }
}

/// Connects to the replica at `address`, and checks that the local tree belongs to its cluster.
pub(super) fn dial(
    shared: &Shared,
    address: &str,
    handshake: &Handshake,
) -> io::Result<ReplicaConnection> {
    let on_connect = |socket: &TcpStream| *handshake.lock() = socket.try_clone().ok();
    let connection = observer::follow_with(address, &shared.config.certificate, &on_connect);
    *handshake.lock() = None;

    let connection = connection?;
    let own = shared.tree.read().cluster();
    match (connection.welcome.cluster, own) {
        (None, _) => Err(io::Error::other("its cluster is still bootstrapping")),
        (Some(theirs), Some(own)) if theirs != own => Err(io::Error::other(Rejection::OtherTree)),
        _ => Ok(connection),
    }
}

/// Returns a random time from half of `pause` to all of it, so that observers which have failed
/// together do not retry together.
pub fn jittered(pause: Duration) -> Duration {
    let [share] = random::bytes().unwrap_or([0]);
    pause - pause / 2 * u32::from(share) / u32::from(u8::MAX)
}

/// Shuffles addresses, so that the observers of a failed replica spread over the others.
pub fn shuffled(mut addresses: Vec<String>) -> Vec<String> {
    addresses.sort_by_cached_key(|_| random::bytes().map_or(0, u64::from_le_bytes));
    addresses
}
