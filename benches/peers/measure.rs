//! Runs and times one turn of one workload on one system.

use super::cpu;
use super::system::{Contender, Creator, Read, SERVERS, System, WRITERS_MAX, Write};
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const CONTENDERS: usize = 8;
/// The pause between two reads on a host that reads what another replaces.
const READ_EVERY: Duration = Duration::from_millis(1);
/// The interval between write attempts after the leader is killed. Attempts overlap, so a request
/// that was lost with the leader does not delay the result.
const TRY_EVERY: Duration = Duration::from_millis(20);
const RECOVERED_WITHIN: Duration = Duration::from_secs(30);

/// The measurements of one turn.
pub struct Samples {
    /// Sorted latencies, in nanoseconds.
    nanos: Vec<u64>,
    operations: u64,
    elapsed: Duration,
    /// The CPU time of all servers.
    cpu_nanos: u64,
    /// The CPU time of this process, which generates the load.
    own_cpu_nanos: u64,
}

impl Samples {
    pub fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    pub fn median_millis(&self) -> f64 {
        self.percentile_millis(50)
    }

    pub fn percentile_millis(&self, percent: usize) -> f64 {
        let rank = self.nanos.len() * percent / 100;
        self.nanos.get(rank).map_or(f64::NAN, |nanos| *nanos as f64 / 1e6)
    }

    /// Returns the percentage of one core that generating the load took.
    pub fn generator_percent(&self) -> f64 {
        100.0 * self.own_cpu_nanos as f64 / self.elapsed.as_nanos() as f64
    }

    /// Returns the servers' CPU time per operation.
    pub fn cpu_micros(&self) -> f64 {
        self.cpu_nanos as f64 / 1e3 / self.operations as f64
    }
}

/// Runs `count` writers that keep their files open, all on the leader.
pub fn writers(system: &dyn System, count: usize, length: Duration) -> io::Result<Samples> {
    let leader = system.wait_for_leader();
    repeat(system, (0..count).map(|number| system.writer(leader, number)).collect(), length)
}

/// Repeats `read` on a file of a follower's mount.
pub fn reader(
    system: &dyn System,
    read: fn(&Path) -> io::Result<()>,
    length: Duration,
) -> io::Result<Samples> {
    let path = system.file(system.follower(), 0).ok_or(io::ErrorKind::Unsupported)?;
    repeat(system, vec![Box::new(move || read(&path))], length)
}

/// Runs `count` writers that replace their files, all on one follower. A client of each other
/// server reads those files in turn.
pub fn replacers(system: &dyn System, count: usize, length: Duration) -> io::Result<Samples> {
    let follower = system.follower();
    let others = (0..SERVERS).filter(|server| *server != follower);
    let readers = others.map(|server| system.reader(server)).collect::<io::Result<Vec<_>>>()?;
    let is_done = AtomicBool::new(false);
    let poll = |mut read: Read| -> io::Result<()> {
        for number in (0..count).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
            read(number)?;
            std::thread::sleep(READ_EVERY);
        }
        Ok(())
    };
    let writers = (0..count).map(|number| system.replacer(follower, number)).collect();
    std::thread::scope(|scope| {
        let readers: Vec<_> = readers.into_iter().map(|it| scope.spawn(move || poll(it))).collect();
        let samples = repeat(system, writers, length);
        is_done.store(true, Ordering::Relaxed);
        readers.into_iter().try_for_each(|reader| reader.join().expect("no panic"))?;
        samples
    })
}

/// Runs `count` creators, all on one follower. What they created is removed after the timed part,
/// so that no system grows from round to round.
pub fn creators(system: &dyn System, count: usize, length: Duration) -> io::Result<Samples> {
    let follower = system.follower();
    let start = |number| Ok((system.creator(follower, number)?, 0));
    let mut all = (0..count).map(start).collect::<io::Result<Vec<_>>>()?;
    let begin = Barrier::new(count + 1);
    let create = |(creator, created): &mut (Box<dyn Creator>, usize)| {
        begin.wait();
        time(length, || creator.create(*created).map(|()| *created += 1))
    };
    let samples = run_concurrently(system, all.iter_mut().collect(), create, &begin)?;
    let remove = |(mut creator, created): (Box<dyn Creator>, usize)| {
        begin.wait();
        (0..created).try_for_each(|serial| creator.remove(serial)).map(|()| Vec::new())
    };
    run_concurrently(system, all, remove, &begin)?;
    system.wait_for_cleanup();
    Ok(samples)
}

/// Repeats each write on a thread of its own. The first one connects, and is not timed.
pub fn repeat(system: &dyn System, writes: Vec<Write>, length: Duration) -> io::Result<Samples> {
    let begin = Barrier::new(writes.len() + 1);
    let write = |mut write: Write| {
        let connected = write();
        begin.wait();
        connected?;
        time(length, write)
    };
    run_concurrently(system, writes, write, &begin)
}

/// Repeats `operation` for `length`, and returns the nanoseconds that each call took.
fn time(length: Duration, mut operation: impl FnMut() -> io::Result<()>) -> io::Result<Vec<u64>> {
    let (start, mut nanos) = (Instant::now(), Vec::new());
    while start.elapsed() < length {
        let begun = Instant::now();
        operation()?;
        nanos.push(begun.elapsed().as_nanos() as u64);
    }
    Ok(nanos)
}

/// Runs eight contenders for one lock, spread over the servers. Each releases as soon as it
/// acquires.
///
/// A sample is the time from one contender's release call until the next one's acquire returns.
pub fn contenders(system: &dyn System, length: Duration) -> io::Result<Samples> {
    let begin = Barrier::new(CONTENDERS + 1);
    let (held, released) = (AtomicBool::new(false), Mutex::new(None::<(usize, Instant)>));
    let acquisitions = Mutex::new(0);
    let contend = |(number, mut contender): (usize, Box<dyn Contender>)| {
        begin.wait();
        let (start, mut nanos) = (Instant::now(), Vec::new());
        while start.elapsed() < length {
            contender.acquire()?;
            let now = Instant::now();
            if held.swap(true, Ordering::SeqCst) {
                return Err(io::Error::other("two contenders hold the lock at once"));
            }
            *acquisitions.lock() += 1;
            let before = released.lock().take().filter(|(by, _)| *by != number);
            nanos.extend(before.map(|(_, at)| (now - at).as_nanos() as u64));
            *released.lock() = Some((number, Instant::now()));
            held.store(false, Ordering::SeqCst);
            contender.release()?;
        }
        Ok(nanos)
    };
    let contender = |number| Ok((number, system.contender(number % SERVERS)?));
    let all = (0..CONTENDERS).map(contender).collect::<io::Result<Vec<_>>>()?;
    let mut samples = run_concurrently(system, all, contend, &begin)?;
    samples.operations = acquisitions.into_inner();
    Ok(samples)
}

/// Runs `work` on one thread per item of `all`. Measuring starts when all threads reach `begin`.
pub fn run_concurrently<T: Send>(
    system: &dyn System,
    all: Vec<T>,
    work: impl Fn(T) -> io::Result<Vec<u64>> + Sync,
    begin: &Barrier,
) -> io::Result<Samples> {
    let pids = system.pids();
    let used = || pids.iter().map(|pid| cpu::used(*pid)).sum::<io::Result<u64>>();
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = all.into_iter().map(|one| scope.spawn(move || work(one))).collect();
        begin.wait();
        let own_before = cpu::used(std::process::id());
        let (before, start) = (used(), Instant::now());
        let done = threads.into_iter().map(|thread| thread.join().expect("no panic"));
        let mut nanos = done.collect::<io::Result<Vec<_>>>()?.concat();
        let (elapsed, cpu_nanos) = (start.elapsed(), used()? - before?);
        let own_cpu_nanos = cpu::used(std::process::id())? - own_before?;

        nanos.sort_unstable();
        Ok(Samples { operations: nanos.len() as u64, nanos, elapsed, cpu_nanos, own_cpu_nanos })
    })
}

/// Kills the leader with SIGKILL and returns the time until another server acknowledges a write.
/// The leader has just served a read, so keepfs waits for its read lease.
pub fn failover(system: &mut dyn System) -> Duration {
    let leader = system.wait_for_leader();
    let (sender, receiver) = crossbeam_channel::unbounded();
    system.reader(leader).and_then(|mut read| read(0)).expect("the leader serves a read");

    system.kill(leader);
    let killed = Instant::now();
    let survivors = (0..SERVERS).filter(|server| *server != leader).cycle();
    let mut tries = Vec::new();
    let mut recovery_time = None;
    for (number, server) in survivors.enumerate() {
        let (mut write, sender) = (system.writer(server, number % WRITERS_MAX), sender.clone());
        tries.push(std::thread::spawn(move || {
            if write().is_ok() {
                let _ = sender.send(killed.elapsed());
            }
        }));
        recovery_time = receiver.recv_timeout(TRY_EVERY).ok();
        if recovery_time.is_some() || killed.elapsed() > RECOVERED_WITHIN {
            break;
        }
    }
    // Join the remaining attempts, so that their connections do not outlive the servers.
    tries.into_iter().for_each(|one| one.join().expect("no panic"));
    system.start(leader);
    system.wait_for_leader();
    recovery_time.unwrap_or_else(|| panic!("{}: no write in {RECOVERED_WITHIN:?}", system.name()))
}
