//! A light observer: writers wait for it as for a mount that has read the watched file.

use super::worker::{Arrivals, Census, Inspect};
use super::{SESSION_TIMEOUT, WATCHED};
use crate::support::node::defaults;
use keepfs::cluster::Cluster;
use keepfs::observer::{Observer, ObserverConfig, ObserverKind};
use keepfs::peers::identity::Token;
use keepfs::peers::redeem_mount;
use keepfs::tree::{Ino, Program};
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Enrolls a host, and waits until its observer has the tree.
pub fn enroll(name: &str, token: &str, kind: ObserverKind) -> Observer {
    let token: Token = token.trim().parse().expect("a token");
    let defaults = defaults();
    let config = ObserverConfig {
        certificate: Arc::new(redeem_mount(&token, name).expect("the host enrolls")),
        replicas: token.addresses,
        program: Program::this(),
        guest: kind,
        op_timeout: defaults.op_timeout.0,
        session_timeout: SESSION_TIMEOUT,
        visibility_timeout: defaults.visibility_timeout.0,
        cache: None,
        feeds: None,
        data: "/nowhere".into(),
    };

    let observer = Observer::start(config).expect("the observer starts");
    while !observer.wait_until_ready(Duration::from_secs(1)).expect("it is admitted") {}
    observer
}

/// Starts an observer and the thread that watches.
pub fn start(name: &str, token: &str, arrivals: Arc<Arrivals>) -> Inspect {
    let observer = enroll(name, token, ObserverKind::Mount);
    let session = observer.wait_for_session().expect("a session opens");

    let watcher = observer.clone();
    thread::spawn(move || watch(&watcher, &arrivals));
    Box::new(move || Census::of_one(observer.status().role, observer.session() != Some(session)))
}

fn watch(observer: &Observer, arrivals: &Arrivals) {
    let lookup = |parent, name: &str| observer.tree().lookup(parent, name.as_bytes()).unwrap();
    let ino = WATCHED.split('/').skip(1).fold(Ino::ROOT, lookup);

    let (done, registered) = crossbeam_channel::bounded(1);
    observer.follow(vec![ino], Box::new(move || done.send(()).unwrap()));
    registered.recv().unwrap();

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut known = None;
    loop {
        let tree = observer.tree();
        observer.wake_on_change(&waker);
        arrivals.record(&tree.read(ino, 0, 8).unwrap(), &mut known);
        drop(tree);
        thread::park();
    }
}
