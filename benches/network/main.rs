//! Measures write latency on high-latency and low-bandwidth links, relative to plain TCP.
//!
//! `cargo bench --bench network -- [ROUND_TRIP_MS [KILOBITS]]`. The low-bandwidth part needs root.
//! `KEEPFS_TEST_PROGRAM=PATH` measures another binary.

mod hosts;
#[path = "../../tests/support/mod.rs"]
mod support;

use hosts::{Endpoint, Hosts};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::{Duration, Instant};
use support::network::Network;
use support::{can_make_namespaces, delay, free_address};

const SMALL_WRITES: u64 = 50;
const LARGE_BYTES: usize = 1_000_000;

fn main() {
    let numbers: Vec<u32> = std::env::args().skip(1).flat_map(|arg| arg.parse()).collect();
    long_links(Duration::from_millis(numbers.first().copied().unwrap_or(20).into()));
    if can_make_namespaces() {
        slow_links(numbers.get(1).copied().unwrap_or(10_000));
    }
}

fn timed(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}

/// Returns the median time of one byte's echo through a delaying proxy.
fn echo_time(one_way: Duration) -> Duration {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = delay::proxy(&listener.local_addr().unwrap().to_string(), one_way);
    let mut client = TcpStream::connect(address).unwrap();
    let (server, _) = listener.accept().unwrap();
    thread::spawn(move || io::copy(&mut &server, &mut &server));
    let mut echo = || {
        client.write_all(&[0]).unwrap();
        client.read_exact(&mut [0]).unwrap();
    };
    median((0..30).map(|_| timed(&mut echo)).collect())
}

/// Measures small writes with three replicas and four observers. Every mount reads after each
/// write, except in the last row.
fn long_links(round_trip: Duration) {
    let endpoint = |_| {
        let listen = free_address();
        Endpoint { advertise: delay::proxy(&listen, round_trip / 2), listen, namespace: None }
    };
    let mut hosts = Hosts::start((0..3).map(endpoint).collect());
    let observers: Vec<usize> = (0..4).map(|_| hosts.add_observer()).collect();
    let leader = hosts.leader();
    let mut writers = vec![("the leader", leader), ("a follower", (leader + 1) % 3)];
    for (name, of_leader) in
        [("an observer of the leader", true), ("an observer of a follower", false)]
    {
        let fits = |host: &&usize| (hosts.followed_by(**host) == leader) == of_leader;
        writers.extend(observers.iter().find(fits).map(|host| (name, *host)));
    }
    let echo = echo_time(round_trip / 2);
    println!("a TCP round trip: {echo:.1?}");
    for (name, writer) in writers {
        let file = File::create(hosts.mount(writer).join(name)).unwrap();
        let write = |number: u64| {
            let time = timed(|| file.write_all_at(&number.to_le_bytes(), 0).unwrap());
            for reader in 0..hosts.count() {
                let read = fs::read(hosts.mount(reader).join(name)).unwrap();
                assert_eq!(read, number.to_le_bytes(), "host {reader} is stale");
            }
            time
        };
        let time = median((0..SMALL_WRITES).map(write).collect());
        println!("a write on {name}: {time:.1?}, {:.2} round trips", time.div_duration_f64(echo));
    }

    let file = File::create(hosts.mount(leader).join("unread")).unwrap();
    let write = |number: u64| {
        // A listing keeps each mount's lease.
        (0..hosts.count())
            .for_each(|host| drop(fs::read_dir(hosts.mount(host).join("lock")).unwrap()));
        timed(|| file.write_all_at(&number.to_le_bytes(), 0).unwrap())
    };
    let time = median((0..SMALL_WRITES).map(write).collect());
    println!(
        "a write that nobody reads: {time:.1?}, {:.2} round trips",
        time.div_duration_f64(echo)
    );
}

/// Measures a large write with three replicas, each limited to `kilobits` per second of egress.
fn slow_links(kilobits: u32) {
    let network = Network::new(3);
    let endpoint = |(address, namespace): (String, Option<String>)| Endpoint {
        listen: address.clone(),
        advertise: address,
        namespace,
    };
    let endpoints: Vec<Endpoint> = network.addresses().into_iter().map(endpoint).collect();
    let hosts = Hosts::start(endpoints.clone());
    (0..3).for_each(|host| network.limit_rate(host, kilobits));
    let (data, leader, term) = (vec![7; LARGE_BYTES], hosts.leader(), hosts.term());
    let plain = plain_transfer(&endpoints[0], &endpoints[1], &data);
    println!("1 MB by plain TCP at {kilobits} kbit/s: {plain:.2?}");
    // The leader sends a copy to each follower, and a follower first sends one to the leader.
    for (name, writer, copies) in [("the leader", leader, 2), ("a follower", (leader + 1) % 3, 3)] {
        let mut file = File::create(hosts.mount(writer).join(name)).unwrap();
        let time = timed(|| file.write_all(&data).unwrap());
        let ratio = time.div_duration_f64(plain * copies);
        println!("1 MB on {name}: {time:.2?}, {ratio:.2} times plain TCP for {copies} copies");
    }
    println!("elections: {}", hosts.term() - term);
}

/// Runs `create` in a host's network namespace, so that its sockets belong there.
fn in_namespace<T: Send>(endpoint: &Endpoint, create: impl FnOnce() -> T + Send) -> T {
    let namespace =
        File::open(format!("/run/netns/{}", endpoint.namespace.as_ref().unwrap())).unwrap();
    let enter = || {
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).unwrap();
        create()
    };
    thread::scope(|scope| scope.spawn(enter).join().unwrap())
}

fn plain_transfer(from: &Endpoint, to: &Endpoint, data: &[u8]) -> Duration {
    let (host, _) = to.listen.rsplit_once(':').unwrap();
    let listener = in_namespace(to, || TcpListener::bind((host, 0)).unwrap());
    let mut sender =
        in_namespace(from, || TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    let (mut receiver, _) = listener.accept().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || sender.write_all(data).unwrap());
        timed(|| receiver.read_exact(&mut vec![0; data.len()]).unwrap())
    })
}
