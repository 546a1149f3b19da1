//! Takes a lock on a host without a mount: `cargo run --example lock TOKEN STATE_DIRECTORY PATH`

use keepfs::client::{Files, LockRequest, Locks, Owner};
use keepfs::observer::{Observer, ObserverConfig, ObserverKind, state::State};
use keepfs::{peers::identity::Token, tree::Program};
use std::{error::Error, path::Path, sync::Arc, sync::mpsc, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [token, state, path] = &arguments[..] else { return Err("expected 3 arguments".into()) };
    run(&token.parse()?, state.as_ref(), path.as_ref(), &|it| println!("fencing token {it}"))
}

/// Enrolls with a token from `keepfs token --role observer`, and does `job` with `at` locked.
#[rustfmt::skip]
pub fn run(token: &Token, dir: &Path, at: &Path, job: &dyn Fn(u64)) -> Result<(), Box<dyn Error>> {
    let observer = Observer::start(ObserverConfig {
        certificate: Arc::new(State::visit(dir, Some(token), "example")?.0),
        replicas: token.addresses.clone(), program: Program::this(), data: dir.into(),
        guest: ObserverKind::Process, cache: None, feeds: None,
        op_timeout: TIMEOUT, session_timeout: TIMEOUT, visibility_timeout: Duration::from_secs(1),
    })?;
    while !observer.wait_until_ready(TIMEOUT)? {}

    let files = Files::new(Arc::new(observer), Owner { uid: 0, gid: 0, umask: 0o022 });
    let locks = Locks::start(files.clone())?;
    let (sender, granted) = mpsc::channel();
    locks.lock(LockRequest {
        target: files.target(at)?, owner: 1, shared: false, waits: true,
        pid: std::process::id(), uid: 0, command: b"example".into(),
    }, Box::new(move |result| drop(sender.send(result))));
    granted.recv()??;

    job(locks.token(1).ok_or("the lock is lost")?);
    locks.unlock(1);
    Ok(())
}
