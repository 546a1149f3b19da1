//! The coordinator: starts the clients, injects the faults, and has the final state recorded.

use crate::faults::checkers::progress;
use crate::faults::history::{History, Host, Incident, InjectedFault, Recorder, Span, Stall, Time};
use crate::faults::injection::{Fault, Kind, Plan, Target};
use crate::faults::options::{Length, Options};
use crate::faults::testbed::{Testbed, WAIT_TIMEOUT};
use crate::faults::workloads::{self, Assignment, ClientProcess, Role, Stage};
use crate::support::needs::announce;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// A thread that wakes up later than this records a stall.
const STALL: Duration = Duration::from_millis(150);
/// The number of faults between two progress lines.
const REPORT_EVERY: usize = 50;

struct Run {
    /// Dropped before the clients: killing the daemons releases those that wait in a mount.
    testbed: Testbed,
    clients: Vec<ClientProcess>,
    stage: Stage,
    recorder: Recorder,
    interrupted: Arc<AtomicBool>,
}

/// Leaves the history and the logs in `directory`.
pub fn run(options: &Options, directory: &Path) {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [libc::SIGINT, libc::SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted)).unwrap();
    }
    let testbed = Testbed::start(&options.program, directory);
    testbed.cluster.sh(&workloads::setup_script(&options.program));
    let stage = Stage {
        seed: options.seed,
        began: Time::now(),
        pause_factor: options.pause_factor,
        program: options.program.clone(),
        test_program: std::env::current_exe().unwrap(),
        test_name: crate::support::test_name(),
        directory: directory.to_owned(),
        mounts: testbed.mounts(),
        namespaces: Host::all().map(|host| testbed.netns(host)).collect(),
        zookeepers: testbed.zookeepers(),
    };
    let recorder = Recorder::open(directory);
    let _stall_detector = record_stalls(Recorder::open(directory));
    let mut run = Run { testbed, clients: Vec::new(), stage, recorder, interrupted };
    for role in Role::ON_EVERY_HOST {
        Host::all().filter(|host| role.suits(*host)).for_each(|host| run.start_client(role, host));
    }
    Role::ON_ONE_HOST.into_iter().for_each(|role| run.start_client(role, Host(0)));
    if run.wait_for_progress() && run.inject_faults(options) {
        run.wait_for_progress();
    }
    // The final state can be judged only if every operation has been recorded.
    if run.stop_clients() && run.wait_for_recovery() {
        Host::all().for_each(|host| run.start_client(Role::Inspector, host));
        run.stop_clients();
    }
}

/// Records stalls of the machine until the returned value is dropped.
fn record_stalls(recorder: Recorder) -> Sender<()> {
    let (running, ended) = channel();
    thread::spawn(move || {
        let (nap, mut last) = (Duration::from_millis(50), Time::now());
        while ended.recv_timeout(nap) == Err(RecvTimeoutError::Timeout) {
            let span = Span::until_now(last);
            if span.length() > nap + STALL {
                recorder.record(Stall(span));
            }
            last = span.end;
        }
    });
    running
}

impl Run {
    fn start_client(&mut self, role: Role, host: Host) {
        let assignment = Assignment { stage: self.stage.clone(), role, host };
        self.clients.push(ClientProcess::start(&assignment));
    }

    /// Polls `holds`, and returns false if it is not true within [`WAIT_TIMEOUT`].
    fn wait_until(&mut self, pause: Duration, mut holds: impl FnMut(&mut Run) -> bool) -> bool {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            assert!(!self.interrupted.load(Ordering::Relaxed), "the run was interrupted");
            if holds(self) {
                return true;
            }
            if Instant::now() > deadline {
                return false;
            }
            sleep(pause);
        }
    }

    /// Returns false if the cluster did not recover from a round.
    fn inject_faults(&mut self, options: &Options) -> bool {
        let mut plan = Plan::new(options.seed, &options.kinds);
        let (began, mut count) = (Instant::now(), 0);
        loop {
            let remaining = match options.length {
                Length::Faults(wanted) => wanted - count,
                Length::Time(duration) if began.elapsed() < duration => usize::MAX,
                Length::Time(_) => 0,
            };
            if remaining == 0 {
                return true;
            }
            let mut round = plan.next_round();
            round.faults.truncate(remaining);
            sleep(round.calm);
            self.sample_memory();
            if !self.play(&round.faults) {
                return false;
            }
            count += round.faults.len();
            if count % REPORT_EVERY < round.faults.len() {
                let seconds = began.elapsed().as_secs();
                announce(&format!("seed {}: {count} faults in {seconds} s", options.seed));
            }
        }
    }

    /// Injects the faults of one round and heals them. Returns whether the cluster recovered.
    fn play(&mut self, faults: &[Fault]) -> bool {
        self.restart_exited();
        let needs_links =
            |kind: Kind| kind == Kind::Restart || kind.hits_one_disk() || kind.hits_all_disks();
        if faults.iter().any(|fault| needs_links(fault.kind)) && !self.wait_for_links() {
            return false;
        }

        let leader = self.testbed.leader();
        let (mut injected, mut effects) = (Vec::<InjectedFault>::new(), Vec::new());
        for fault in faults {
            let mut victim = match fault.target {
                Target::Leader => leader,
                Target::Host(host) => host,
            };
            if injected.iter().any(|earlier| earlier.victim == victim)
                || (fault.kind == Kind::Restart && !victim.has_persistent_mount())
            {
                victim = Host((victim.0 + 1) % fault.kind.victims());
            }
            let (span, at) = (Span::until_now(Time::now()), jiff::Timestamp::now().to_string());
            injected.push(InjectedFault { kind: fault.kind, victim, span, healed: span.end, at });
            effects.push(self.testbed.inject(fault.kind, victim, leader));
            sleep(fault.duration);
        }
        effects.into_iter().for_each(|effect| self.testbed.heal(effect));
        let healed = Time::now();
        let recovered = self.wait_for_recovery();
        for fault in injected {
            let span = Span::until_now(fault.span.start);
            self.recorder.record(InjectedFault { span, healed, ..fault });
        }
        recovered
    }

    /// Waits until the replicas hear each other. Writes recover without the link between the
    /// followers, but the promises about disks and restarts hold only if nothing else is broken.
    fn wait_for_links(&mut self) -> bool {
        let since = Time::now();
        let mut hosts = Vec::from_iter(Host::replicas());
        let recovered = self.wait_until(Duration::from_millis(100), |run| {
            hosts.retain(|host| !run.testbed.hears_all_replicas(*host));
            hosts.is_empty()
        });

        if !recovered {
            self.recorder.record(Incident::NoRecovery { hosts, since });
        }
        recovered
    }

    /// Waits until every host has written again (E1).
    fn wait_for_recovery(&mut self) -> bool {
        let (since, mut hosts) = (Time::now(), Vec::from_iter(Host::all()));
        let recovered = self.wait_until(Duration::from_millis(100), |run| {
            run.restart_exited();
            hosts.retain(|host| !run.testbed.can_write(*host, workloads::RECOVERY_FILE));
            hosts.is_empty()
        });
        if !recovered {
            self.recorder.record(Incident::NoRecovery { hosts, since });
        }
        recovered
    }

    /// Waits until every workload has completed another operation.
    fn wait_for_progress(&mut self) -> bool {
        self.sample_memory();
        let (since, position) = (Time::now(), self.recorder.position());
        self.wait_until(Duration::from_millis(500), |run| {
            let recent = History::load_from(&run.stage.directory, position);
            progress::idle_workloads(&recent, Span { start: since, end: Time::NEVER }).is_empty()
        })
    }

    /// Asks the clients to end, and returns whether all did so without an error.
    fn stop_clients(&mut self) -> bool {
        self.clients.iter_mut().for_each(ClientProcess::ask_to_stop);
        self.wait_until(Duration::from_millis(100), |run| {
            run.clients.iter_mut().all(|client| client.exit_status().is_some())
        });
        let mut incidents = Vec::new();
        for process in &mut self.clients {
            let client = process.name.clone();
            incidents.extend(match process.exit_status() {
                None => Some(Incident::ClientHung { client }),
                Some(status) if status.success() => None,
                Some(status) => Some(Incident::ClientFailed { client, status: status.to_string() }),
            });
        }
        let all_succeeded = incidents.is_empty();
        incidents.into_iter().for_each(|incident| self.recorder.record(incident));
        all_succeeded
    }

    fn restart_exited(&mut self) {
        self.testbed.restart_exited().into_iter().for_each(|it| self.recorder.record(it));
    }

    fn sample_memory(&self) {
        Host::all()
            .filter_map(|it| self.testbed.memory(it))
            .for_each(|it| self.recorder.record(it));
    }
}
