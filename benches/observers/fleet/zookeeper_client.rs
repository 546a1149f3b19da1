//! A ZooKeeper session that behaves like one of the Java client: it pings after a third of its
//! timeout, reads the watched znode after each event, and tries the next server after a failure.

use super::worker::{Arrivals, Census, Inspect};
use super::{SESSION_TIMEOUT, WATCHED};
use crate::support::zookeeper::{Client, Handshake, Request};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// Opens a session, and starts the thread that keeps it.
pub fn start(addresses: Vec<String>, number: usize, arrivals: Arc<Arrivals>) -> Inspect {
    let mut addresses = addresses.into_iter().cycle().skip(number);
    let first = addresses.next().expect("there is a server");
    let mut client = Client::connect_with(&first, &Handshake::with_timeout(SESSION_TIMEOUT));
    client.sync();

    let census = Arc::new(Mutex::new(Census::of_one(first, false)));
    let state = Arc::clone(&census);
    thread::spawn(move || {
        let mut known = None;
        loop {
            let Err(_) = watch(&mut client, &arrivals, &mut known);
            *state.lock() = Census::of_one("none".to_owned(), true);

            let handshake = client.resumption();
            let resume = |address: String| {
                thread::sleep(RECONNECT_PAUSE);
                Some((Client::try_connect(&address, &handshake).ok()?, address))
            };
            let (resumed, address) = addresses.find_map(resume).expect("the cycle has no end");
            if resumed.session.id != client.session.id {
                return;
            }

            client = resumed;
            *state.lock() = Census::of_one(address, false);
        }
    });
    Box::new(move || census.lock().clone())
}

fn watch(
    client: &mut Client,
    arrivals: &Arrivals,
    known: &mut Option<u64>,
) -> io::Result<Infallible> {
    client.socket().set_read_timeout(Some(SESSION_TIMEOUT / 3))?;
    loop {
        let data = client.try_call(&Request::get(WATCHED).watched())?.data;
        arrivals.record(&data.unwrap_or_default(), known);

        while let Err(error) = client.next_event() {
            if error.kind() != ErrorKind::WouldBlock {
                return Err(error);
            }
            client.try_call(&Request::Ping)?;
        }
    }
}
