//! Tests of the reaper on a tree without a cluster. The fixture's client has a timeout of 4 s.

use super::*;
use crate::tree::znodes::Lifetime;
use crate::tree::znodes::tests::fixture::{Fixture, PASSWORD, create_as};
use crate::tree::{Command, LEVEL, Refusal};

const TICK: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(4);
const PULSE_VALIDITY_MIN: Duration = Duration::from_millis(1500);

/// Three replicas' reapers on one tree.
struct Replicas {
    zk: Fixture,
    reapers: [Reaper; 3],
    leader: Option<usize>,
    silent: Vec<SessionId>,
    now: Duration,
}

impl Replicas {
    fn new(zk: Fixture) -> Replicas {
        let reapers = Default::default();
        Replicas { zk, reapers, leader: Some(0), silent: Vec::new(), now: Duration::ZERO }
    }

    fn with_silent_gateway() -> Replicas {
        let mut replicas = Replicas::new(Fixture::new().at_level_4());
        replicas.silent = vec![replicas.zk.gateway];
        replicas
    }

    /// Advances the clock, and returns the leader's commands.
    fn count(&mut self) -> Vec<ZnodeCommand> {
        self.now += TICK;
        for reaper in &mut self.reapers {
            reaper.count(&self.zk.tree, self.leader.is_some(), self.now);
        }
        let due = |leader: usize| self.reapers[leader].due_commands(&self.zk.tree, &self.silent);
        self.leader.map(due).unwrap_or_default()
    }

    fn commit(&mut self, commands: Vec<ZnodeCommand>) {
        for command in commands {
            self.zk.apply(self.zk.mount, command.to_command()).unwrap();
        }
    }

    fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            let commands = self.count();
            self.commit(commands);
        }
    }

    fn is_alive(&self) -> bool {
        self.zk.tree.znodes().session(self.zk.client.session).is_some()
    }

    /// Returns the time until the session expires. `disturb` runs before each tick.
    fn time_to_expiry(&mut self, mut disturb: impl FnMut(&mut Replicas, usize)) -> Duration {
        let started = self.now;
        for tick in 0..1000 {
            disturb(self, tick);
            self.wait(TICK);
            if !self.is_alive() {
                return self.now - started;
            }
        }
        panic!("the session never expires");
    }

    fn report_presence(&mut self, serving_since: Zxid) {
        self.zk.propose(&ZnodeCommand::Attendance(Attendance::Present { serving_since }));
    }

    fn resume(&mut self, timeout_ms: u32) {
        let session = self.zk.client.session;
        let address = String::new();
        let password = PASSWORD;
        self.zk.propose(&ZnodeCommand::ResumeSession { session, password, timeout_ms, address });
    }
}

#[test]
fn a_silent_gateways_session_lasts_for_a_pulse_and_its_timeout() {
    let took = Replicas::with_silent_gateway().time_to_expiry(|_, _| ());
    // One tick begins the absence, and the next sees it.
    assert_eq!(took, PULSE_VALIDITY_MIN + TIMEOUT + 2 * TICK);
}

#[test]
fn a_long_timeout_has_a_longer_pulse() {
    let mut replicas = Replicas::with_silent_gateway();
    replicas.resume(40_000);
    assert_eq!(replicas.time_to_expiry(|_, _| ()), Duration::from_secs(44) + 2 * TICK);
}

/// The gateway may be cut off with a valid pulse when its keepfs session is ended by force.
#[test]
fn an_ended_gateways_session_lasts_for_a_pulse_and_its_timeout() {
    let mut replicas = Replicas::new(Fixture::new().at_level_4());
    replicas.wait(3 * TIMEOUT);

    let sessions = vec![replicas.zk.gateway];
    replicas.zk.apply(SessionId::NONE, Command::ExpireSessions { sessions }).unwrap();
    assert_eq!(replicas.time_to_expiry(|_, _| ()), PULSE_VALIDITY_MIN + TIMEOUT + TICK);
}

#[test]
fn a_log_of_level_3_records_no_absence() {
    let mut zk = Fixture::new();
    let absent = ZnodeCommand::Attendance(Attendance::Absent { gateway: zk.gateway });
    assert_eq!(zk.apply(zk.gateway, absent.to_command()), Err(Refusal::TooNew));
}

#[test]
fn elections_pause_the_count_but_do_not_restart_it() {
    // Each leader has four ticks, three of which follow a tick with a quorum.
    let took = Replicas::with_silent_gateway()
        .time_to_expiry(|all, tick| all.leader = (tick % 6 < 4).then_some(tick / 6 % 3));
    let counted = PULSE_VALIDITY_MIN + TIMEOUT;
    assert!((2 * counted - 2 * TICK..=2 * counted + 6 * TICK).contains(&took), "{took:?}");
}

#[test]
fn time_without_a_quorum_does_not_count() {
    let mut replicas = Replicas::with_silent_gateway();
    replicas.wait(TIMEOUT);
    replicas.leader = None;
    replicas.wait(10 * TIMEOUT);
    replicas.leader = Some(1);
    assert!(replicas.time_to_expiry(|_, _| ()) > PULSE_VALIDITY_MIN);
}

#[test]
fn the_count_survives_a_restart_of_all_replicas_every_second() {
    let took = Replicas::with_silent_gateway().time_to_expiry(|all, tick| {
        if tick % 10 == 0 {
            all.reapers = Default::default();
            all.zk.tree = Tree::read_snapshot(&mut &all.zk.snapshot()[..], LEVEL).unwrap();
        }
    });
    assert!((PULSE_VALIDITY_MIN + TIMEOUT..2 * TIMEOUT).contains(&took), "{took:?}");
}

#[test]
fn a_gateway_that_keeps_restarting_does_not_keep_its_predecessors_session() {
    let took = Replicas::with_silent_gateway().time_to_expiry(|all, tick| {
        if tick % 30 == 29 {
            all.report_presence(all.zk.tree.zxid());
        }
    });
    let least = PULSE_VALIDITY_MIN + TIMEOUT;
    assert!((least..least + 10 * TICK).contains(&took), "{took:?}");
}

#[test]
fn an_expiry_in_transit_is_void_once_the_gateway_or_the_client_is_back() {
    let returns: [fn(&mut Replicas); 2] = [|all| all.report_presence(0), |all| all.resume(4000)];
    for come_back in returns {
        let mut replicas = Replicas::with_silent_gateway();
        replicas.wait(PULSE_VALIDITY_MIN + TIMEOUT + TICK);
        let in_transit = replicas.count();
        assert!(matches!(in_transit[0], ZnodeCommand::Attendance(Attendance::Expire { .. })));

        // A new absence begins before any reaper has seen the end of the first.
        come_back(&mut replicas);
        let gateway = replicas.zk.gateway;
        replicas.commit(vec![ZnodeCommand::Attendance(Attendance::Absent { gateway })]);
        replicas.commit(in_transit);
        assert_eq!(replicas.time_to_expiry(|_, _| ()), PULSE_VALIDITY_MIN + TIMEOUT + TICK);
    }
}

#[test]
fn a_long_timeout_costs_few_entries() {
    let mut replicas = Replicas::with_silent_gateway();
    replicas.resume(3_600_000);
    let before = replicas.zk.tree.zxid();
    replicas.wait(Duration::from_secs(600));
    assert!(replicas.is_alive() && replicas.zk.tree.zxid() - before < 40);
}

#[test]
fn large_sessions_expire_one_round_at_a_time() {
    let mut replicas = Replicas::with_silent_gateway();
    replicas.zk.checks_invariants = false;
    replicas.zk.run(vec![create_as("/e", Lifetime::Ephemeral, true); 2000]).unwrap();
    replicas.zk.connect();

    replicas.time_to_expiry(|_, _| ());
    assert_eq!(replicas.zk.tree.znodes().session_count(), 1);
    replicas.wait(TICK);
    assert_eq!(replicas.zk.tree.znodes().session_count(), 0);
}
