//! The Overview page's data: health, members, usage and recent activity.

mod alarms;
mod backups;

use crate::cluster::MemberStatus;
use crate::cluster::Status;
use crate::cluster::following::FollowStatus;
use crate::cluster::health::unsaved_files::OpenDraft;
use crate::console::call::Call;
use crate::console::health;
use crate::console::member_view::MemberView;
use crate::console::reply::{self, Reply};
use crate::console::route::Route;
use crate::console::sampler::Sample;
use crate::report::problems;
use crate::report::rows;
use alarms::Alarms;
use backups::BackupCounts;
use serde::Serialize;
use std::collections::VecDeque;
use std::time::Duration;

pub(super) const ROUTES: &[Route] = &[Route::slow("overview", overview)];

#[derive(Serialize)]
struct Overview<'a> {
    #[serde(flatten)]
    alarms: Alarms,
    open_drafts: &'a [OpenDraft],
    host: &'a str,
    observer: bool,
    cluster: Option<&'a str>,
    feature_level: u8,
    term: u64,
    leader: Option<&'a str>,
    leader_seconds: u64,
    members: Vec<Member<'a>>,
    members_seen_by: &'a str,
    sessions: usize,
    backups: Option<BackupCounts>,
    following: Option<FollowStatus>,
    memory_bytes: u64,
    limits: rows::Limits,
    samples: VecDeque<Sample>,
}

#[derive(Serialize)]
struct Member<'a> {
    name: &'a str,
    address: &'a str,
    learner: bool,
    version: Option<&'a str>,
    /// `None` if this host cannot tell.
    reachable: Option<bool>,
    impaired: bool,
    other_key: bool,
    disk_stalled: bool,
    disk_free_bytes: Option<u64>,
    disk_filling: bool,
    lag_entries: Option<u64>,
    round_trip_seconds: Option<f64>,
    silent_seconds: Option<f64>,
}

impl<'a> Member<'a> {
    fn new(member: &'a MemberStatus, view: &MemberView, status: &Status) -> Member<'a> {
        let works = problems::working_voters(status).contains(&&member.name);
        let round_trip = view.round_trips.get(&member.id);
        let disk = view.health.disks.iter().find(|it| it.member == member.name);
        Member {
            name: &member.name,
            address: &member.address,
            learner: member.learner,
            version: member.version.as_deref(),
            reachable: (member.reachable || view.is_complete).then_some(member.reachable),
            impaired: status.knows_members() && member.reachable && !member.learner && !works,
            other_key: status.health.other_keys.iter().any(|key| key.member == member.id),
            disk_stalled: view.stalled_disks.iter().any(|stall| stall.member == member.name),
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_filling: disk.is_some_and(|disk| disk.filling),
            lag_entries: member.behind,
            round_trip_seconds: round_trip.filter(|_| member.reachable).map(Duration::as_secs_f64),
            silent_seconds: member.heard_secs_ago,
        }
    }
}

/// Returns the state of the cluster, with these fields:
///
/// - `health`: `healthy`; `degraded` with an open alarm; `unavailable` if this host cannot write or
///   is far behind
/// - `verdict`, `margin`: As in `keepfs status --json`. The margin has the number of `voters`, of
///   those that are `working`, and of those that are `spare`, and so may fail. It is `null` without
///   a quorum, or if the state of the replicas is unknown.
/// - `summary`: The first line of `keepfs status`
/// - `alarms`: Each with a `severity` (`warning`, `critical`), a `message`, a `remedy`, and a
///   `kind`: `readiness`, `member`, `mount`, `disk`, `observer`, `job`, `clock`, `limit`, `backup`,
///   `following` or `upgrade`. `page` names the page with the details: `backups`, `jobs`, `locks`
///   or null. `related_to` is the index of the alarm below which the page lists it, or null.
///   `repeats_remedy` says that the message has the remedy's commands.
/// - `open_drafts`: The drafts that this host's status lists, each with `path`, `pid`, `command`
///   and `open_secs`
/// - `host`, `observer`: The daemon's name, and whether it is an observer
/// - `cluster`, `feature_level`, `term`: The cluster's id, feature level and Raft term
/// - `leader`, `leader_seconds`: The leader's name, and the time since it became known or was lost
/// - `members`: Each with `name`, `address`, `learner`, `version`, `reachable`, `disk_stalled`,
///   `disk_free_bytes`, `disk_filling`, `lag_entries`, `round_trip_seconds` and `silent_seconds`.
///   A voter is `impaired` if it is reachable, but does not count as working.
///   `other_key` says that a member cannot connect, because it has another cluster key.
/// - `members_seen_by`: The source of `members`: the leader, at most 5 seconds ago, or else this
///   host
/// - `sessions`, `memory_bytes`: The number of sessions, ZooKeeper clients included; the daemon's
///   resident memory
/// - `backups`: The number of backup `nodes`, and of those that are `ok`, `failed` and `waiting`
///   for a first backup. `lacking_copy` counts those that have a good copy, and no other problem
///   than a missing one. Without a current report it is `null`, which is an alarm if this host has
///   a quorum.
/// - `following`: While the cluster follows ZooKeeper, as in `keepfs status --json`; else `null`
/// - `limits`: The tree's limits and usage, as in `.keepfs/limits.json`
/// - `samples`: One for every 2 seconds of the last 10 minutes, the oldest first
///
/// A sample has its `time`, the cluster's log `entries_per_second`, and this host's
/// `changes_per_second`, mean `change_seconds` and mean `log_sync_seconds`. A change counts if the
/// cluster has made or refused it, and not if it has failed for lack of a quorum.
fn overview(call: &Call) -> Reply {
    let status = call.status();
    let activity = call.cluster().activity();
    let (usage, sessions) = {
        let tree = call.cluster().tree();
        (tree.usage(), tree.session_count() + tree.znodes().session_count())
    };
    let view = call.state.members.get(&**call.cluster(), &call.host().dial, status);
    let backups = BackupCounts::of(&*call.host().backups);
    let samples = call.state.samples.recent.lock().clone();

    let mut status = Status::examine(&**call.cluster());
    view.apply_to(&mut status);
    let problems = health::with_daemon(&call.state, problems::find(&status));
    let lacks_backups = backups.is_none() && call.cluster().tree().has_all_of(b"/backup");

    reply::json(&Overview {
        alarms: Alarms::new(&status, problems, call.is_admin(), lacks_backups),
        open_drafts: &status.host.open_drafts,
        host: &status.name,
        observer: status.is_of_observer(),
        cluster: status.cluster.as_deref(),
        feature_level: status.level,
        term: status.term,
        leader: status.leader.as_deref(),
        leader_seconds: status.leader_since_secs,
        members: view.members.iter().map(|member| Member::new(member, &view, &status)).collect(),
        members_seen_by: &view.host,
        sessions,
        backups,
        following: status.tree.following,
        memory_bytes: activity.resident_bytes,
        limits: rows::limits(&usage),
        samples,
    })
}
