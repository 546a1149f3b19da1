//! The life of sessions: handshakes, moves, expiry and the loss of the quorum.

use super::host::*;
use crate::cluster::Failure;
use crate::tree::SessionId;
use crate::tree::znodes::tests::fixture;
use crate::tree::znodes::{Attendance, ZnodeCommand};
use crate::util::rules::Rule;
use crate::zookeeper::gateway::{ConnectionId, Context, Gateway, TICK, takeover_wait};
use crate::zookeeper::reaper::Reaper;
use crate::zookeeper::settings::Settings;
use std::time::Duration;

#[test]
fn a_session_lasts_for_its_timeout_after_the_last_packet() {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.wait(3000);
    host.call(id, ping());
    host.gateway.disconnect(id);
    host.wait(4000);
    assert!(host.is_alive(session));
    host.wait(100);
    let again = host.greet(session, 0);
    assert_eq!(host.finish_handshake(again), SessionId::NONE);
    assert!(!host.is_open(again));
}

#[test]
fn a_session_expires_although_its_handshake_was_not_answered() {
    let mut host = Host::new();
    let id = host.greet(SessionId::NONE, 0);
    let (call, _) = host.commit().pop().unwrap();
    let session = SessionId(host.cluster.tree.zxid());
    host.answer([(call, Err(Failure::Unknown))]);
    host.wait(100);
    assert!(!host.is_open(id) && host.is_alive(session));
    host.wait(4100);
    assert!(!host.is_alive(session));
}

#[test]
fn a_lost_quorum_closes_connections_but_expires_no_session() {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.has_quorum = false;
    host.wait(1000);
    assert!(host.is_open(id));
    host.wait(10_000);
    assert!(!host.is_open(id));
    host.has_quorum = true;

    // The gateway gives the session up, and the reaper times it from here on.
    let mut reaper = Reaper::default();
    let mut wait = |host: &mut Host, time: Duration| {
        let end = host.now + time;
        while host.now < end {
            host.wait(1);
            reaper.count(&host.cluster.tree, true, host.now);
            for command in reaper.due_commands(&host.cluster.tree, &[]) {
                host.cluster.apply(host.cluster.mount, command.to_command()).unwrap();
            }
        }
    };

    wait(&mut host, takeover_wait(Duration::from_secs(4)));
    assert!(host.is_alive(session));
    wait(&mut host, 3 * TICK);
    assert!(!host.is_alive(session));
}

#[test]
fn elections_pause_a_sessions_timer_but_do_not_restart_it() {
    let mut host = Host::new();
    let (_, session) = host.open();
    for _ in 0..5 {
        assert!(host.is_alive(session));
        host.has_quorum = false;
        host.wait(500);
        host.has_quorum = true;
        host.wait(900);
    }
    assert!(!host.is_alive(session));
}

#[test]
fn nothing_is_sent_without_a_recent_pulse() {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.call(id, read(EXISTS, "/a", true));
    host.answers_pulses = false;
    host.wait(1400);
    assert_eq!(host.call(id, ping()).error, 0);

    host.wait(100);
    host.cluster.client = host.cluster.connect();
    host.cluster.run([fixture::create("/a")]).unwrap();
    host.send(id, &[ping()]);
    host.wait(10_000);
    assert!(host.receive(id).is_empty() && host.is_alive(session));

    host.answers_pulses = true;
    host.wait(300);
    assert_eq!(host.xids(id), [EVENT, PING]);
}

/// Returns a host whose pulses are answered, but too late to be valid, and a client of it.
fn slow_host() -> (Host, ConnectionId, SessionId) {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.pulse_delay = Duration::from_millis(1700);
    host.wait(2500);

    host.send(id, &[ping()]);
    assert!(host.receive(id).is_empty());
    (host, id, session)
}

#[test]
fn a_slow_gateway_expires_a_silent_session_after_its_timeout() {
    let (mut host, id, session) = slow_host();
    host.wait(4000);
    assert!(host.is_alive(session));

    host.now += TICK;
    let context = Context { tree: &host.cluster.tree, lease: host.lease, now: host.now };
    host.gateway.tick(context, true);
    assert!(!host.is_open(id) && host.is_alive(session), "the connection closes first");
    host.settle();
    assert!(!host.is_alive(session));
}

#[test]
fn a_slow_gateway_keeps_the_session_of_a_client_that_pings() {
    let (mut host, id, session) = slow_host();
    for _ in 0..10 {
        host.wait(1300);
        host.send(id, &[ping()]);
        assert!(host.receive(id).is_empty() && host.is_alive(session));
    }
}

#[test]
fn the_timeout_counts_from_when_a_held_response_is_sent() {
    let (mut host, id, session) = slow_host();
    host.pulse_delay = Duration::ZERO;
    host.wait(2000);
    assert_eq!(host.xids(id), [PING]);

    host.wait(4000);
    assert!(host.is_alive(session));
    host.wait(100);
    assert!(!host.is_alive(session));
}

#[test]
fn events_do_not_keep_a_silent_session() {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.call(id, read(EXISTS, "/a", true));
    host.wait(3000);
    host.cluster.client = host.cluster.connect();
    host.cluster.run([fixture::create("/a")]).unwrap();
    assert_eq!(host.xids(id), [EVENT]);

    host.wait(1100);
    assert!(!host.is_alive(session));
}

#[test]
fn a_gateway_without_answers_leaves_its_sessions_to_the_reaper() {
    let mut host = Host::new();
    host.open();
    host.wait(600);
    host.answers_pulses = false;
    host.wait(1500);

    let gateway = host.cluster.gateway;
    let keep_alives = host.keep_alives;
    host.cluster.propose(&ZnodeCommand::Attendance(Attendance::Absent { gateway }));
    let absence = |host: &Host| host.cluster.tree.znodes().absence(gateway).map(|it| it.since);
    let begun = absence(&host);
    let newcomer = host.greet(SessionId::NONE, 0);
    host.wait(5000);
    assert!(begun.is_some() && absence(&host) == begun);
    assert_eq!(host.keep_alives, keep_alives);

    host.answers_pulses = true;
    host.wait(600);
    assert!(absence(&host).is_none() && host.keep_alives > keep_alives);
    assert_ne!(host.finish_handshake(newcomer), SessionId::NONE);
}

/// The former gateway may answer the client for 1.5 s after the resume. Packets that were sent with
/// the handshake are as old as it is.
#[test]
fn a_resumed_session_lasts_for_a_pulse_and_its_timeout() {
    let mut host = Host::new();
    let (_, session) = host.open();
    let late = host.greet(session, 0);
    host.send(late, &[ping()]);
    host.gateway.receive(late, &[]);
    host.settle();

    host.wait(5400);
    assert!(host.is_alive(session));
    host.wait(100);
    assert!(!host.is_alive(session));
}

/// Returns a session of 10 s that was resumed at a server which grants `seconds`.
fn resume_at_server_granting(seconds: u64) -> (Host, SessionId) {
    let granting = |seconds| {
        let min_session_timeout = Duration::from_secs(seconds);
        Gateway::new(Settings { min_session_timeout, ..Settings::default() }, None, CONNECTIONS_MAX)
    };

    let mut host = Host::new();
    host.gateway = granting(10);
    let (_, session) = host.open();

    host.gateway = granting(seconds);
    let late = host.greet(session, 0);
    host.finish_handshake(late);
    (host, session)
}

#[test]
fn a_resume_at_a_server_with_other_settings_can_only_lengthen_the_timeout() {
    for (other, lasts) in [(4, 11_400), (20, 21_900)] {
        let (mut host, session) = resume_at_server_granting(other);

        host.wait(lasts);
        assert!(host.is_alive(session), "{other}");
        host.wait(300);
        assert!(!host.is_alive(session), "{other}");
    }
}

/// The simulator's seeds rarely meet this schedule.
#[test]
fn without_its_rule_a_resume_lets_the_session_expire_early() {
    let (mut host, session) = Rule::ResumeKeepsTimeout.without(|| resume_at_server_granting(4));

    host.wait(9_000);
    assert!(!host.is_alive(session));
}

#[test]
fn a_gateway_with_only_long_timeouts_keeps_itself_present_between_late_answers() {
    let mut host = Host::new();
    let settings = Settings { min_session_timeout: Duration::from_secs(40), ..Settings::default() };
    host.gateway = Gateway::new(settings, None, CONNECTIONS_MAX);
    // The gateway gives up the fixture's session, whose timeout is short.
    host.open();
    host.wait(600);
    host.answers_pulses = false;

    for (pause, sends_keep_alives) in [(2500, true), (1000, false)] {
        host.wait(pause);
        let before = host.keep_alives;
        host.wait(1000);
        assert_eq!(host.keep_alives > before, sends_keep_alives);
    }
}

#[test]
fn a_resume_adds_nothing_to_a_later_silence() {
    let mut host = Host::new();
    let (_, session) = host.open();
    let id = host.greet(session, 0);
    host.finish_handshake(id);
    host.wait(2000);
    host.call(id, ping());

    host.wait(4100);
    assert!(!host.is_alive(session));
}

#[test]
fn a_pulse_lasts_for_a_tenth_of_a_long_timeout() {
    let mut host = Host::new();
    let settings = Settings { min_session_timeout: Duration::from_secs(40), ..Settings::default() };
    host.gateway = Gateway::new(settings, None, CONNECTIONS_MAX);
    let (id, _) = host.open();
    host.answers_pulses = false;
    host.wait(3900);
    assert_eq!(host.call(id, ping()).error, 0);

    host.wait(100);
    host.send(id, &[ping()]);
    assert!(host.receive(id).is_empty());
}

#[test]
fn an_absent_gateway_sends_nothing_until_it_has_reported_back() {
    let mut host = Host::new();
    let (id, _) = host.open();
    host.wait(100);

    let gateway = host.cluster.gateway;
    host.cluster.propose(&ZnodeCommand::Attendance(Attendance::Absent { gateway }));
    host.send(id, &[ping()]);
    assert!(host.receive(id).is_empty());
    host.wait(100);
    assert_eq!(host.xids(id), [PING]);
}

#[test]
fn a_gateway_gives_up_only_the_sessions_that_it_inherits() {
    let mut host = Host::new();
    let inherited = host.cluster.client.session;
    let (_, own) = host.open();
    host.wait(4200);

    let znodes = host.cluster.tree.znodes();
    assert!(znodes.absence(znodes.session(inherited).unwrap().gateway).is_some());
    assert!(!host.is_alive(own));
}

#[test]
fn a_gateway_that_has_a_lease_but_does_not_serve_gives_up_its_sessions() {
    let mut host = Host::new();
    let (id, session) = host.open();
    let is_given_up = |host: &Host| {
        let znodes = host.cluster.tree.znodes();
        znodes.absence(znodes.session(session).unwrap().gateway).is_some()
    };

    host.has_quorum = false;
    host.wait(2000);
    assert!(host.is_open(id) && !is_given_up(&host));
    host.wait(100);
    assert!(!host.is_open(id) && is_given_up(&host));

    let zxid = host.cluster.tree.zxid();
    host.wait(1000);
    assert_eq!(host.cluster.tree.zxid(), zxid);
}

#[test]
fn a_pause_of_the_host_expires_no_session() {
    let mut host = Host::new();
    let (id, _) = host.open();
    host.now += Duration::from_secs(5);
    host.wait(1000);
    assert_eq!(host.call(id, ping()).error, 0);
}

#[test]
fn nothing_is_answered_without_the_lease() {
    let mut host = Host::new();
    let (id, _) = host.open();
    host.lease = None;
    host.send(id, &[ping()]);
    assert!(host.receive(id).is_empty() && !host.is_open(id));
}

#[test]
fn resuming_closes_the_earlier_connection() {
    let mut host = Host::new();
    let (old, session) = host.open();
    let new = host.greet(session, 0);
    assert_eq!(host.finish_handshake(new), session);
    assert!(!host.is_open(old) && host.is_open(new));
}

#[test]
fn a_client_that_is_ahead_is_served_only_if_the_tree_catches_up() {
    let mut host = Host::new();
    let zxid = host.cluster.tree.zxid();
    let [near, far] = [1, 100].map(|lead| host.greet(SessionId::NONE, zxid + lead));
    let barriers = host.commit();
    host.cluster.run([fixture::create("/a")]).unwrap();
    host.answer(barriers);
    assert_ne!(host.finish_handshake(near), SessionId::NONE);
    assert!(!host.is_open(far));
}

#[test]
fn requests_before_the_end_of_the_input_are_served() {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.send(id, &[set("/", b""), ping(), request(CLOSE_SESSION, |out| out), ping()]);
    host.gateway.receive(id, &[]);
    assert_eq!(host.xids(id), [SET_DATA, PING, CLOSE_SESSION]);
    assert!(!host.is_open(id) && !host.is_alive(session));
}
