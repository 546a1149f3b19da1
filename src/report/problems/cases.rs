//! A status for each kind of problem. The tests of every report go through all of them.

use super::{Kind, Problem, Status};
use serde_json::{Value, json};

/// On each line: the kind; the checks that fail, `data` for a loss, and `margin` if no replica may
/// fail any more; a field of the status, and its value.
const TABLE: &str = r#"
no_quorum        status,doctor,readyz,writes quorum false
not_serving      doctor,readyz,writes session null
not_serving      doctor,readyz,writes commit 20000
not_serving      doctor,readyz,writes is_behind true
own_disk_stalled status,doctor,readyz,margin stalled_disks [{"member":"a","data":"/d","seconds":3}]
own_mount_lost   doctor,readyz        lost_mounts [{"host":"a","path":"/k"}]
offline          doctor,readyz        offline_mounts [{"path":"/k","fails_reads":true}]
closed_listener  status,doctor,readyz closed_listener {"host":"a","reason":"busy"}
old_ensemble     status,doctor        old_ensemble {"leader":"zk1"}
following        status,doctor        following/digests "diverged"
following        status,doctor        following/reason "refused"
tree_full        status,doctor        full_tree ["locks"]
backup_lost      doctor,data          backup_advice [{"message":"gone","remedy":"again","lost":true}]
key_exposed      doctor,data          backup_advice [{"message":"key","remedy":"chmod","lost":false,"exposes_key":true}]
unreachable      doctor,margin        members/0/reachable false
unreachable      doctor,margin        blocked_links [{"from":"a","to":"b"}]
disk_stalled     doctor,margin        stalled_disks [{"member":"b","data":"/d","seconds":3}]
lagging          margin members/0/behind 20000
lagging          margin stuck_replicas ["b"]
lagging          margin slow_replicas ["b"]
backups_refused  - refused_backups "taken\n"
clone            - clones [{"machine":"x\n","original":"b","is_replica":true}]
clock            - members/0/clock_off_secs -2.5
disk_filling     - disks [{"member":"b","free_bytes":1,"size_bytes":99,"filling":true}]
key_file         - wrong_key_files [{"host":"b","path":"/key","reason":"empty"}]
setting          - differing_settings [{"host":"b","setting":"bucket"}]
mount_lost       - lost_mounts [{"host":"b","path":"/k"}]
subtree_replaced - replaced_subtrees [{"path":"/k\n","has_successor":true}]
observer_missing - missing_observers [{"host":"g","path":"/k\n","record":"/r"}]
tree_filling     - tree_percent/bytes 90
limit_reached    - reached [{"limit":"inodes","secs_ago":5,"says":"limited"}]
lock_holder      - signaled_processes [{"pid":7,"name":"sh","effect":"killed"},{"pid":8,"name":"cp","effect":"killed"}]
unsaved_file     - unsaved_files [{"path":"/d\n","why":"x"}]
unsaved_file     - unstored_files [{"path":"/d\n"}]
unsafe_lock      - unsafe_locks [{"path":"/d\n","hazard":"directory","pid":7}]
job              - overdue_jobs [{"running":true}]
job              - failed_jobs [{}]
watcher          - failed_watchers [{"path":"/d\n","hosts":["b"],"host_count":9}]
backup           - alarms ["db"]
too_few_replicas - vacancies ["c"]
too_few_replicas margin members/1/learner true
key_rotation     - differing_keys ["b"]
key_rotation     - rotating_key ["b"]
recovery         - lost_tree "t@1"
recovery         - rehearsal true
notify           - failed_notifications [{"host":"b"}]
notify           - failed_notifications [{"host":"b","node":"db\n"}]
upgrade          - newer_binary "/usr/bin/keepfs"
"#;

const HEALTHY: &str = r#"{
    "name": "a", "id": 1, "pid": 1, "data": "/d", "mounted": false, "level": 6, "role": "leader",
    "term": 1, "leader_since_secs": 0, "quorum": true, "applied": 1, "commit": 1, "log_first": 1,
    "snapshot": 0, "digest": "", "session": "1", "session_left_ms": 1, "session_timeout_ms": 1,
    "tree_percent": {"bytes": 89},
    "following": {"phase": "live", "heard_secs_ago": 0, "digests": "agree", "members": []},
    "members": [{
        "id": 2, "name": "b", "address": "", "learner": false, "is_self": false, "reachable": true
    }, {
        "id": 3, "name": "c", "address": "", "learner": false, "is_self": false, "reachable": true
    }, {
        "id": 1, "name": "a", "address": "", "learner": false, "is_self": true, "reachable": true
    }, {
        "id": 4, "name": "d", "address": "", "learner": true, "is_self": false, "reachable": true
    }]
}"#;

/// Returns the status of the healthy leader `a`, with other values at these paths.
pub(crate) fn with(changes: &[(&str, Value)]) -> Status {
    let mut status: Value = serde_json::from_str(HEALTHY).unwrap();

    for (path, value) in changes {
        let field = path.split('/').fold(&mut status, |parent, key| match key.parse::<usize>() {
            Ok(index) => &mut parent[index],
            Err(_) => &mut parent[key],
        });
        *field = value.clone();
    }
    serde_json::from_value(status).unwrap()
}

pub(crate) struct Case {
    pub status: Status,
    /// The only problem of `full`.
    pub problem: Problem,
    failing: &'static str,
}

impl Case {
    pub fn all() -> impl Iterator<Item = Case> {
        TABLE.trim().lines().map(Case::parse)
    }

    fn parse(line: &'static str) -> Case {
        let words = Vec::from_iter(line.split_whitespace());
        let [kind, failing, path, value] = words[..] else { panic!("{line}") };

        let status = with(&[(path, serde_json::from_str(value).unwrap())]);
        let [problem] = super::find(&status).try_into().expect(line);
        assert_eq!(json!(problem.kind), kind);
        Case { status, problem, failing }
    }

    pub fn fails(&self, check: &str) -> bool {
        self.failing.contains(check)
    }

    /// Returns the end of the first line of every report.
    pub fn margin(&self) -> &'static str {
        match self.problem.kind {
            Kind::NoQuorum => "this host cannot write",
            _ if self.fails("margin") => "replicas up, and the next failure stops writes",
            _ => "3 of 3 replicas up, and 1 may fail",
        }
    }

    pub fn severity(&self) -> &'static str {
        let is_critical = ["status", "readyz", "data"].iter().any(|check| self.fails(check));
        if is_critical { "critical" } else { "warning" }
    }
}

#[test]
fn the_metrics_count_each_problem() {
    for case in Case::all() {
        let page = super::metrics(&super::find(&case.status));
        let sample = format!("keepfs_problems{{severity=\"{}\"}} 1\n", case.severity());
        assert!(page.contains(&sample) && page.contains("} 0\n"), "{:?}", case.problem);
    }
}

#[test]
fn a_stopped_replica_is_not_told_to_look_for_the_others() {
    for (is_stopped, remedy) in [(true, "check this replica's disk"), (false, "start or reconnect")]
    {
        let status = with(&[
            ("quorum", json!(false)),
            ("members/0/reachable", json!(false)),
            ("reason", json!("cannot write the log: Disk quota exceeded")),
            ("replica_stopped", json!(is_stopped)),
        ]);

        let problem = &super::find(&status)[0];
        assert!(problem.remedy.starts_with(remedy), "{problem:?}");
    }
}

#[test]
fn a_problem_is_related_only_to_the_absence_that_it_waits_for() {
    let record =
        |host, lost| json!({"message": "", "remedy": "", "lost": lost, "absent_host": host});
    let records = json!([record("b", true), record("b", false), record("c", false)]);
    let related = |quorum| {
        super::related_to(&super::find(&with(&[
            ("quorum", json!(quorum)),
            ("members/0/reachable", json!(false)),
            ("backup_advice", records.clone()),
        ])))
    };

    // The loss, replica b, and the nodes that wait for b and for c.
    assert_eq!(related(true), [None, None, Some(1), None]);
    assert_eq!(related(false), [None, None, Some(0), Some(0), None]);
}

#[test]
fn a_remedy_is_repeated_only_by_a_message_with_all_its_commands() {
    let repeats = |remedy| Kind::Backup.problem("run `a`, or `b c`", remedy).repeats_remedy();

    assert!(repeats("try `a`") && repeats("`b c`, then `a`"));
    assert!(!repeats("`a`, then `b`") && !repeats("run a"));
}

#[test]
fn each_alert_has_the_severity_of_its_problem() {
    let rules = include_str!("../../../examples/monitoring/alerts.yml");

    for rule in rules.split("- alert: Keepfs").skip(1) {
        let kind = match rule.lines().next().unwrap() {
            "NoQuorum" | "HostCutOff" | "ClusterDown" | "Critical" => Kind::NoQuorum,
            "OldEnsembleServing" => Kind::OldEnsemble,
            "BackupFilesLost" => Kind::BackupLost,
            "DiskStalled" => Kind::OwnDiskStalled,
            "MountLost" => Kind::OwnMountLost,
            "HostDown" | "MemberDown" => Kind::Unreachable,
            "BackupAlarm" | "BackupFailing" | "BackupSuspect" => Kind::Backup,
            _ => {
                assert!(rule.contains("severity: warning"), "{rule}");
                continue;
            }
        };
        let label = format!("severity: {}", kind.severity().word().to_lowercase());
        assert!(rule.contains(&label), "{rule}");
    }

    let threshold = format!("_max) >= 0.{}\n", super::NEARLY_FULL_PERCENT);
    assert_eq!(rules.matches(&threshold).count(), 2);
}
