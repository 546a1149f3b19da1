//! A TCP proxy on loopback that delays both directions. It needs no root and no `netem`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The round trip between the servers of each cluster or ensemble that this process starts.
pub static SERVERS_ROUND_TRIP: OnceLock<Duration> = OnceLock::new();

/// Returns the address through which other servers reach `listen`, if there is to be a delay.
pub fn between_servers(listen: &str) -> Option<String> {
    SERVERS_ROUND_TRIP.get().map(|round_trip| proxy(listen, *round_trip / 2))
}

/// Returns the address of a new proxy for `target`. It runs until the process ends.
pub fn proxy(target: &str, one_way: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, target) = (listener.local_addr().unwrap().to_string(), target.to_owned());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&target) else { continue };
            forward(client.try_clone().unwrap(), server.try_clone().unwrap(), one_way);
            forward(server, client, one_way);
        }
    });
    address
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    to.set_nodelay(true).unwrap();
    let (queue, queued) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && queue.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        let _ = queued.iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}
