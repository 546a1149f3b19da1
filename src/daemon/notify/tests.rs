//! Plays problems against the rule with a supplied clock, and checks the words of messages.

use super::message::{Event, Item, Message, Recipient};
use super::notices;
use super::rule::{Moment, Notice, Rule, View};
use crate::cluster::notifications::{Facts, Urgency};
use crate::report::problems::cases::{self, Case};
use serde_json::{Value, json};
use std::time::Duration;

/// A sender whose clock advances by whole seconds.
#[derive(Default)]
struct Play {
    rule: Rule,
    second: u64,
    sent: Vec<(u64, Message)>,
}

impl Play {
    fn run(&mut self, seconds: u64, view: &View, is_taken: bool) {
        for _ in 0..seconds {
            let now = Moment { uptime: Duration::from_secs(self.second), unix: self.second as i64 };
            self.rule.observe(now, view);

            for message in self.rule.due(now, view) {
                self.rule.finish(now, &message, is_taken);
                self.sent.push((self.second, message));
            }
            self.second += 1;
        }
    }

    /// Continues in another process, which has only what was stored.
    fn restart(&mut self) {
        let stored = serde_json::to_string(&self.rule.entries()).unwrap();
        self.rule = Rule::default();
        let started = Moment { uptime: Duration::from_secs(self.second - 1), unix: 0 };
        self.rule.observe(started, &View::default());
        self.rule.restore(serde_json::from_str(&stored).unwrap());
    }

    /// Lists the attempts: `+` for a beginning or `-` for an end, and the second.
    fn attempts(&self) -> String {
        let sign = |it: &Message| if it.items[0].event == Event::Problem { '+' } else { '-' };
        Vec::from_iter(self.sent.iter().map(|(at, it)| format!("{}{at}", sign(it)))).join(" ")
    }
}

fn notice(key: &str, urgency: Urgency, recipient: Recipient) -> Notice {
    let facts = Facts { key: key.into(), host: Some("b".into()), ..Facts::default() };
    Notice { facts, urgency, recipient }
}

/// Each step is a state and its seconds. With `!` the command fails.
#[test]
fn messages_follow_the_table() {
    let task = Recipient::Task { node: "db".into(), id: "full".into() };
    let view = |state| {
        let one = |urgency, to: &Recipient| View::new([notice("key", urgency, to.clone())]);
        let tasks = [task.clone()].into();
        match state {
            "ok" => View { tasks, ..View::default() },
            "problem" => one(Urgency::AfterAMinute, &Recipient::Operator),
            "failure" => one(Urgency::AtOnce, &Recipient::Operator),
            "explained" => one(Urgency::Explained, &Recipient::Operator),
            "away" => View { absent_hosts: ["b".into()].into(), ..View::default() },
            "alarm" => View { tasks, ..one(Urgency::AtOnce, &task) },
            "unsubscribed" => View::default(),
            _ => panic!("{state}"),
        }
    };

    for (steps, expected) in [
        ("problem 60, ok 100", ""),
        ("problem 61, ok 100", "+60 -90"),
        ("problem 9000", "+60"),
        ("failure 1, ok 100", "+0 -30"),
        ("explained 100, problem 50, ok 100", ""),
        ("problem 61, explained 100, ok 100", "+60 -190"),
        ("problem 61, away 100, ok 100", "+60 -190"),
        // Flapping
        ("problem 50, ok 30, problem 50", ""),
        ("problem 50, ok 5, problem 50", "+65"),
        ("problem 61, ok 29, problem 100", "+60"),
        ("failure 1, ok 99, failure 1, ok 99, problem 99, ok 9000", "+0 -30"),
        ("failure 1, ok 99, failure 9000", "+0 -30 +3600"),
        // Retries
        ("failure 20!, failure 100", "+0 +5 +15 +35"),
        ("failure 1!, ok 40!, ok 100", "+0 +5 +15 +35 +75 -76"),
        ("failure 1, ok 30!, ok 100", "+0 -30 -35"),
        ("failure 2200!", "+0 +5 +15 +35 +75 +155 +315 +635 +1275 +2175"),
        // Another sender
        ("problem 61, restart 0, ok 20, problem 100", "+60"),
        ("problem 61, restart 0, ok 100", "+60 -90"),
        ("failure 1!, restart 0, ok 100", "+0 +1 -30"),
        ("failure 1, ok 99, restart 0, failure 100", "+0 -30"),
        // The command of a strategy
        ("alarm 100, ok 100", "+0"),
        ("alarm 1, ok 99, alarm 9000", "+0 +3600"),
        ("alarm 1!, restart 0, unsubscribed 20, ok 100", "+0 +21"),
        ("alarm 1!, unsubscribed 30, ok 100", "+0"),
    ] {
        let mut play = Play::default();
        for step in steps.split(", ") {
            match step.trim_end_matches('!').split_once(' ').unwrap() {
                ("restart", _) => play.restart(),
                (state, secs) => {
                    play.run(secs.parse().unwrap(), &view(state), !step.ends_with('!'))
                }
            }
        }
        assert_eq!(play.attempts(), expected, "{steps}");
    }
}

#[test]
fn a_command_that_hangs_is_reported_and_delays_no_other_message() {
    let view = |keys: &[&str]| {
        View::new(keys.iter().map(|key| notice(key, Urgency::AtOnce, Recipient::Operator)))
    };
    let mut play = Play::default();
    let hanging = play.rule.due(Moment { uptime: Duration::ZERO, unix: 0 }, &view(&["a"]));
    assert_eq!(hanging.len(), 1);

    play.run(61, &view(&["a", "b"]), true);
    assert_eq!((&*play.attempts(), play.rule.failing().count()), ("+0", 0));
    play.run(1, &view(&["a", "b"]), true);
    assert_eq!(play.rule.failing().count(), 1);
}

#[test]
fn a_thousand_problems_share_few_messages() {
    for per_second in [1000, 5] {
        let mut play = Play::default();
        for count in (per_second..=1000).step_by(per_second) {
            let one = |key: usize| notice(&key.to_string(), Urgency::AtOnce, Recipient::Operator);
            play.run(1, &View::new((0..count).map(one)), true);
        }
        play.run(200, &View::default(), true);

        let items = play.sent.iter().flat_map(|(_, message)| &message.items);
        assert_eq!(items.count(), 2000);
        assert!(play.sent.len() <= 70, "{}", play.sent.len());
    }
}

/// Each day, every replica and an observer restart, the sender among them, and one interrupts a
/// backup. On the last day a replica stays down.
#[test]
fn a_healthy_week_with_planned_restarts_sends_nothing() {
    let view = |changes: &[(&str, Value)]| notices::of_cluster(&cases::with(changes));
    let down = |index| view(&[(&format!("members/{index}/reachable"), json!(false))]);
    let missing = json!([{"host": "g", "path": "/k", "record": "/r"}]);
    let postponed = json!([{"message": "m", "remedy": "r", "lost": false, "urgency": "explained"}]);
    let day = [
        (45, down(0)),
        (20, view(&[("members/0/behind", json!(20_000))])),
        (45, down(1)),
        (45, view(&[("missing_observers", missing)])),
        (7200, view(&[("backup_advice", postponed)])),
        (79_045, view(&[])),
    ];

    let mut play = Play::default();
    for _ in 0..7 {
        day.iter().for_each(|(seconds, view)| play.run(*seconds, view, true));
        play.restart();
    }
    assert_eq!((play.second, &*play.attempts()), (7 * 86_400, ""));

    play.run(61, &down(0), true);
    assert_eq!(play.sent.len(), 1);
}

#[test]
fn each_kind_of_problem_has_one_way_to_the_operator() {
    for Case { status, problem, .. } in Case::all() {
        let of_cluster = notices::of_cluster(&status).notices.into_values();
        let mut all = Vec::from_iter(of_cluster.map(|it| it.facts));
        all.extend(notices::of_lost_quorum(&status).map(|it| it.facts));
        all.extend(notices::of_this_host(&status));

        let is_of_sendmail = problem.message.contains("cannot send a message");
        let words = Vec::from_iter(all.iter().map(|it| (&it.message, &it.remedy)));
        assert_eq!(
            words,
            Vec::from_iter((!is_of_sendmail).then_some((&problem.message, &problem.remedy)))
        );
    }
}

#[test]
fn a_problem_keeps_its_key_while_its_figures_change() {
    let keys = |status: &Value| {
        let status = serde_json::from_value(status.clone()).unwrap();
        Vec::from_iter(crate::report::problems::find(&status).iter().map(|it| it.key()))
    };

    for Case { status, problem, .. } in Case::all() {
        let mut status = json!(status);
        let before = keys(&status);

        let figures = ["/commit", "/members/0/behind", "/stalled_disks/0/seconds"];
        let more = ["/disks/0/free_bytes", "/reached/0/secs_ago", "/signaled_processes/0/pid"];
        for path in figures.into_iter().chain(more) {
            if let Some(figure) = status.pointer_mut(path).filter(|it| it.is_u64()) {
                *figure = json!(figure.as_u64().unwrap() + 100);
            }
        }
        status["members"][0]["heard_secs_ago"] = json!(99.0);
        assert_eq!(keys(&status), before, "{}", problem.message);
    }
}

#[test]
fn the_leader_sends_if_it_can_and_otherwise_the_first_replica_that_can() {
    // The replica `c` decides.
    for (leader, has_reported, routes, is_b_up, expected) in [
        ("c", false, json!({"b": "mail"}), true, true),
        ("d", true, json!({"c": "mail", "d": "command"}), true, false),
        ("b", true, json!({"b": "mail", "c": "mail"}), false, false),
        ("d", true, json!({"c": "mail"}), true, true),
        ("d", false, json!({"c": "mail"}), true, false),
        ("d", true, json!({"b": "mail", "c": "mail"}), true, false),
        ("d", true, json!({"b": "mail", "c": "mail"}), false, true),
    ] {
        let mut status = cases::with(&[
            ("name", json!("c")),
            ("leader", json!(leader)),
            ("notify_routes", routes.clone()),
            ("members/0/reachable", json!(is_b_up)),
        ]);
        status.health.listeners.extend(has_reported.then(|| (leader.into(), Default::default())));
        assert_eq!(super::is_sender(&status), expected, "{leader} {routes}");
    }
}

#[test]
fn names_stay_text_in_a_mail() {
    for name in ["x\nBcc: y\n.\n~!id", "=?utf-8?q?=0ABcc:_y?=", "größe", &"x".repeat(9000)] {
        let sent = Facts { message: name.into(), remedy: name.into(), ..Facts::default() };
        let facts = notices::relayed("g", [sent]).remove(0);
        let items = vec![Item { event: Event::Problem, facts }];
        let mail = Message { recipient: Recipient::Operator, items }.letter("a").mail();

        let (headers, _) = mail.split_once("\n\n").unwrap();
        assert!(mail.is_ascii() && !headers.contains("=?utf-8?q?=0A"), "{mail}");
        for line in mail.lines() {
            let is_command = line == "." || line.starts_with("Bcc") || line.starts_with('~');
            assert!(line.len() < 998 && !is_command, "{mail}");
        }
    }
}
