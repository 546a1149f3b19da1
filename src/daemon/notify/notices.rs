//! Turns the problems of a status into the notices of each desk. Messages have no other source of
//! words, so they show nothing that the status hides.

use super::message::{Recipient, cut};
use super::rule::{Notice, View};
use crate::backup::run::subscriptions::Subscription;
use crate::cluster::Status;
use crate::cluster::notifications::{Facts, Urgency};
use crate::report::problems::{self, Kind, Problem, Severity};
use crate::util::escape;

/// The limit of a problem's message, and of its remedy.
const TEXT_BYTES_MAX: usize = 4000;
/// The same for those that a host passes on.
const RELAYED_BYTES_MAX: usize = 500;
/// The most problems that one host passes on.
const RELAYED_MAX: usize = 8;

fn facts(problem: &Problem) -> Facts {
    let kind = serde_json::json!(problem.kind);
    Facts {
        key: problem.key(),
        kind: kind.as_str().unwrap_or_default().to_owned(),
        is_critical: problem.severity == Severity::Critical,
        host: problem.host.clone(),
        message: cut(&problem.message, TEXT_BYTES_MAX),
        remedy: cut(&problem.remedy, TEXT_BYTES_MAX),
        related: Vec::new(),
    }
}

fn for_operator(facts: Facts, urgency: Urgency) -> Notice {
    Notice { facts, urgency, recipient: Recipient::Operator }
}

/// Returns the problems of the cluster, and those that its hosts have passed on.
pub(super) fn of_cluster(status: &Status) -> View {
    let mut found = problems::find(status);
    // A command that fails cannot be told so. The message would only arrive when that has ended.
    found.retain(|it| !it.kind.is_local() && (it.kind != Kind::Notify || it.host.is_none()));

    let mut notices = Vec::from_iter(found.iter().map(|it| for_operator(facts(it), it.urgency)));
    for (index, cause) in problems::related_to(&found).into_iter().enumerate() {
        if let Some(cause) = cause {
            notices[index].urgency = Urgency::Explained;
            let message = notices[index].facts.message.clone();
            notices[cause].facts.related.push(message);
        }
    }

    let relayed = status.health.host_problems.iter().cloned();
    notices.extend(relayed.map(|facts| for_operator(facts, Urgency::AfterAMinute)));

    let unlisted = status.tree.unlisted_advice.iter().filter(|it| it.counts_now());
    let unlisted = unlisted.cloned().map(problems::of_backup);
    notices.extend(unlisted.map(|it| for_operator(facts(&it), it.urgency)));

    let absent_hosts = found.into_iter().filter_map(|problem| problem.absent).collect();
    View { absent_hosts, ..View::new(notices) }
}

/// Returns the one notice of a replica without a quorum, which lists its other problems.
pub(super) fn of_lost_quorum(status: &Status) -> Option<Notice> {
    let mut found = problems::find(status);
    let lost = found.remove(found.iter().position(|it| it.kind == Kind::NoQuorum)?);

    let related = found.iter().map(|problem| facts(problem).message).collect();
    Some(for_operator(Facts { related, ..facts(&lost) }, Urgency::AfterAMinute))
}

/// Returns the failures and the alarms that the commands of strategies wait for.
pub(super) fn of_tasks(subscriptions: &[Subscription]) -> View {
    let notices = subscriptions.iter().flat_map(|subscription| {
        let current = subscription.problems.iter().filter(|(_, advice)| advice.counts_now());
        current.map(move |(key, advice)| {
            let facts = facts(&problems::of_backup(advice.clone()));
            let is_explained = advice.urgency == Urgency::Explained;

            Notice {
                facts: Facts { key: key.clone(), ..facts },
                urgency: if is_explained { Urgency::Explained } else { Urgency::AtOnce },
                recipient: Recipient::of(subscription),
            }
        })
    });

    View { tasks: subscriptions.iter().map(Recipient::of).collect(), ..View::new(notices) }
}

/// Returns the problems that only this host can see. Without a quorum there are none: a replica
/// then sends for itself, and the cluster misses an observer.
pub(crate) fn of_this_host(status: &Status) -> Vec<Facts> {
    let found = problems::find(status);
    let local = found.iter().filter(|it| status.quorum && it.kind.is_local());

    relayed(&status.name, local.map(facts))
}

/// Makes problems those of `host`, within the limits. An observer can send anything.
pub(crate) fn relayed(host: &str, problems: impl IntoIterator<Item = Facts>) -> Vec<Facts> {
    let host = escape::line(host);
    let prefix = format!("{host}\n");
    let text = |text: &str| cut(&escape::line(text), RELAYED_BYTES_MAX);

    let adopt = |facts: Facts| Facts {
        key: prefix.clone() + &text(facts.key.strip_prefix(&prefix).unwrap_or(&facts.key)),
        kind: text(&facts.kind),
        is_critical: facts.is_critical,
        host: Some(host.clone()),
        message: text(&facts.message),
        remedy: text(&facts.remedy),
        related: Vec::new(),
    };
    problems.into_iter().take(RELAYED_MAX).map(adopt).collect()
}
