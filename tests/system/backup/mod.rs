//! Tests of scheduled and requested backup jobs on real clusters.

mod agents;
mod compare;
mod faults;
mod fixture;
mod health;
mod in_place;
mod metrics;
mod monitoring;
mod observers;
mod other_hosts;
mod postgresql;
mod prune;
mod restore;
mod retention;
mod s3;
mod scenarios;
mod secrets;
mod spool;
mod status;
mod store;
mod strategy;
mod streams;
mod tree;
mod warnings;

use crate::support::{self, can_mount, eventually, has_programs};
use fixture::{BackupFixture, CREATE_SPECIAL_FILES, LIST, SOON};

/// B10, B11: any host can request a job, the node's owner runs it, and `run` reports the result.
#[test]
fn a_job_is_requested_on_any_host_and_run_by_the_owner() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    assert_eq!(runs.sh("cat $c$n/host"), "a");
    runs.sh("echo 'exclude = *.tmp' > $b/backup/strategy/nightly");
    runs.sh("echo nightly path=$s > $b$n/strategy; touch $s/x.tmp; echo full > $c$n/run");
    assert!(runs.read("run").ends_with("\nok\n"), "{}", runs.read("run"));
    assert_eq!(runs.value("run", "copies").as_deref(), Some("a b c"));
    // The entries are `one`, `sub`, `sub/two` and the directory itself, but not the excluded file.
    assert_eq!(runs.value("run", "entries").as_deref(), Some("4"));
    eventually("`status` reports the job", SOON, || {
        runs.value("status", "state").as_deref() == Some("ok")
            && runs.read("status").contains("ago")
    });
    assert_eq!(runs.snapshots(), 1);

    let refused = runs.try_sh("echo weekly > $b$n/run");
    assert!(refused.code != Some(0) && refused.err.contains("Invalid argument"), "{refused:?}");
    assert!(runs.read("run").contains("this node has no strategy weekly"));

    runs.sh("echo nightly path=$s path=/nowhere/at/all > $a$n/strategy");
    let failed = runs.try_sh("echo nightly > $a$n/run");
    assert!(failed.code != Some(0) && failed.err.contains("Input/output error"), "{failed:?}");
    let report = runs.read("run");
    assert!(
        report.contains("missing = /nowhere/at/all: No such file or directory (os error 2)"),
        "{report}"
    );
    assert!(report.lines().last().unwrap().starts_with("failed: 1 of "), "{report}");
}

/// B15: a restore that includes a missing path fails, unless it selects the snapshot by name.
#[test]
fn an_incomplete_snapshot_is_suspect_and_a_restore_names_its_gap() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo full path=$s > $a$n/strategy; echo full > $a$n/run");
    // Snapshot names have a resolution of one second.
    runs.sh("sleep 1; echo full path=$s path=/nowhere/at/all > $a$n/strategy");
    assert_ne!(runs.try_sh("echo full > $a$n/run").code, Some(0));
    let keepfs = format!("keepfs() {{ {} backup \"$@\" --at $b; }}", support::KEEPFS);
    let rows = runs.sh(&format!("{keepfs}; keepfs list web --json"));
    let rows: serde_json::Value = serde_json::from_str(&rows).unwrap();
    assert_eq!((&rows[0]["state"], &rows[1]["state"]), (&"complete".into(), &"suspect".into()));
    let problem = rows[1]["problem"].as_str().unwrap();
    assert!(problem.contains("/nowhere/at/all: No such file"), "{problem}");
    let suspect = &rows[1]["snapshot"];

    runs.fails(&format!("{keepfs}; keepfs restore web $s.all"), "/nowhere/at/all");
    let chosen = runs.sh(&format!("{keepfs}; keepfs restore web:$s $s.good"));
    assert!(chosen.contains(suspect.as_str().unwrap()), "{chosen}");

    let script = format!("{keepfs}; keepfs restore web@{} $s.named", suspect.as_str().unwrap());
    let named = runs.try_sh(&script);
    assert_eq!(named.code, Some(0), "{named:?}");
    assert!(named.err.contains("is suspect: 1 of "), "{named:?}");
    assert_eq!(runs.sh("cat $s.named$s/one"), "one");
    let unknown = runs.try_sh(&format!("{keepfs}; keepfs list nobody"));
    assert!(unknown.err.contains("there is no nobody"), "{unknown:?}");
}

/// B12: an invalid write fails with EINVAL, is explained in `.errors`, and keeps the old text.
#[test]
fn invalid_text_is_rejected_and_leaves_a_strategy_unchanged() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("printf 'kind = auto\nperiod = 1d at 02:00\n' > $a/backup/strategy/nightly");
    for (at, text) in [("a", "pth = /srv"), ("b", "kind = ful"), ("c", "period = 1h at 02:00")] {
        let ran = runs.try_sh(&format!("echo '{text}' > ${at}/backup/strategy/nightly"));
        assert!(ran.code != Some(0) && ran.err.contains("Invalid argument"), "{text}: {ran:?}");
        let errors = runs.sh("cat $b/backup/strategy/.errors");
        assert!(errors.starts_with("/backup/strategy/nightly, line 1: "), "{errors}");
        assert_eq!(errors.lines().count(), 1);
    }
    assert!(runs.sh("cat $c/backup/strategy/nightly").ends_with("1d at 02:00"));
    let ran = runs.try_sh("echo nightly pth=/srv > $a$n/strategy");
    assert!(ran.code != Some(0), "{ran:?}");
    runs.sh(
        "echo 'kind = full' >> $b/backup/strategy/other; echo nightly path=/srv > $a$n/strategy",
    );
    runs.sh("echo 'kind = full' > $b/backup/strategy/nightly");
    eventually("the errors are cleared", SOON, || {
        runs.sh("cat $a/backup/strategy/.errors").is_empty()
    });
}

/// B10: canceling a job fails the waiting write, even if both come from the same host.
#[test]
fn a_job_can_be_canceled_on_the_host_that_waits_for_it() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo full 'command=\"echo begun; sleep 1000\"' > $a$n/strategy");
    let out = runs.cluster.dir.path().join("out");
    let request = format!("{{ echo full > $a$n/run || echo failed; }} > {} 2>&1", out.display());
    let _requester = runs.cluster.background(&runs.script(&request));
    eventually("the job starts", SOON, || runs.read("run").ends_with("running\n"));
    runs.sh("echo cancel > $a$n/run");
    assert!(runs.read("run").ends_with("failed: cancelled at a\n"), "{}", runs.read("run"));
    eventually("the waiting write fails", SOON, || {
        std::fs::read_to_string(&out).unwrap().contains("failed")
    });
    assert_eq!(runs.snapshots(), 0);

    // Interrupting the waiting write does not stop the job.
    let interrupted = runs.try_sh("timeout -s INT 5 bash -c \"echo full > $b$n/run\"");
    assert_ne!(interrupted.code, Some(0), "{interrupted:?}");
    eventually("the job's lock ticket is removed", SOON, || {
        runs.try_sh("rm $a/backup/lock/web").code == Some(0)
    });
    eventually("the job fails without its ticket", SOON, || {
        runs.read("run").contains("failed: its lock is lost")
    });
}

/// B11: a command that fails, even inside a pipeline, creates no snapshot.
#[test]
fn a_command_counts_only_if_it_succeeds() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo full command=\"'echo dump; echo broken >&2; exit 3'\" > $a$n/strategy");
    assert_ne!(runs.try_sh("echo full > $b$n/run").code, Some(0));
    assert!(runs.read("run").contains("failed with exit code 3: broken"), "{}", runs.read("run"));
    runs.sh("echo full command=\"'(echo dump; exit 4) | cat'\" > $a$n/strategy");
    assert_ne!(runs.try_sh("echo full > $b$n/run").code, Some(0), "the pipeline hid the failure");
    assert_eq!(runs.snapshots(), 0);
    runs.sh(
        "echo full command=\"'echo dump of \\$KEEPFS_NODE'\" > $a$n/strategy; echo full > $b$n/run",
    );
    assert_eq!(runs.sh("cat $c$n/backup"), "dump of web");
}

/// B13: a daemon restart does not repeat a scheduled job.
#[test]
fn a_due_job_runs_once_across_a_daemon_restart() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::start();
    runs.sh("echo auto path=$s period=1d > $b$n/strategy");
    eventually("the scheduled job succeeds", SOON, || runs.read("run").ends_with("\nok\n"));
    assert_eq!(runs.value("run", "asked").as_deref(), Some("by its period"));
    runs.cluster.replicas[0].kill();
    runs.cluster.run(&[0]);
    runs.cluster.wait_ready();
    runs.sh("echo auto > $b$n/run");
    assert_eq!(runs.snapshots(), 2, "expected one scheduled and one requested snapshot");
    eventually("a job reads no unchanged file", SOON, || {
        runs.sh("echo auto > $b$n/run");
        runs.value("run", "read").as_deref() == Some("0 B")
    });
    eventually("a job reads only the changed file", SOON, || {
        runs.sh("echo changed > $s/one; echo auto > $b$n/run");
        runs.value("run", "read").as_deref() == Some("8 B")
    });

    // Another host takes over.
    runs.sh("echo b > $a$n/host; echo auto > $a$n/run");
    eventually("the status names b as the owner", SOON, || {
        runs.value("status", "host").as_deref() == Some("b")
    });
}

/// `restic` restores all contents and metadata, so the repository does not depend on keepfs.
#[test]
fn restic_restores_files_with_all_their_metadata() {
    if !can_mount() || !has_programs(&["restic", "setfattr", "getfattr"]) {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh(CREATE_SPECIAL_FILES);
    runs.sh("ln -s $s $s.link; echo full path=$s.link > $a$n/strategy; echo full > $c$n/run");
    let data = runs.cluster.replicas[0].data.display();
    let password = format!("{} backup key password web --at $a", support::KEEPFS);
    let password = runs.sh(&password);
    runs.sh(&format!(
        "export RESTIC_PASSWORD={password}
         restic -q --no-cache -r {data}/backup/node/web restore latest --target $s.restored
         restic -q --no-cache -r {data}/backup/node/web check --read-data
         {LIST}
         diff <(list $s) <(list $s.restored$s.link); diff -r --no-dereference $s/sub $s.restored$s.link/sub",
    ));
}

/// B14: a restore reproduces contents and metadata, even while the node's owner is down.
#[test]
fn files_are_restored_exactly_while_their_host_is_down() {
    if !can_mount() || !has_programs(&["setfattr", "getfattr"]) {
        return;
    }
    let mut runs = BackupFixture::start();
    runs.sh(&format!(
        "{CREATE_SPECIAL_FILES}; chmod 2750 $s; echo full path=$s > $a$n/strategy; echo full > $c$n/run"
    ));
    runs.cluster.replicas[0].stop();
    let keepfs = format!("keepfs() {{ {} backup \"$@\" --at $c; }}", support::KEEPFS);
    let output = runs.sh(&format!("{keepfs}; keepfs restore --verify web:$s $s.back"));
    assert!(output.contains(" entries, 3.9 MiB, from 20"), "{output}");
    runs.sh(&format!(
        "{LIST}; diff <(list $s) <(list $s.back); diff -r --no-dereference $s/sub $s.back/sub"
    ));
    let blocks = runs.sh("stat -c %b $s.back/sparse");
    assert_eq!(blocks, "0", "the sparse file has allocated blocks");
    // A restore does not overwrite existing files.
    let again = runs.try_sh(&format!("{keepfs}; keepfs restore web $s.back"));
    assert!(again.code == Some(1) && again.err.contains("is not empty"), "{again:?}");
    assert_eq!(runs.sh(&format!("{keepfs}; keepfs restore web:$s/sub/two -")), "two");
    assert_eq!(runs.sh(&format!("{keepfs}; keepfs ls web:$s --json | grep -c path")), "8");
    eventually("the status reports that the owner is down", SOON, || {
        let status = runs.try_sh(&format!("{keepfs}; keepfs status"));
        status.code == Some(1) && status.out.contains("its host a is unavailable")
    });
}

/// B14: a restore continues past lost data, and renames the affected file to `*.damaged`.
#[test]
fn a_restore_continues_past_data_lost_on_all_replicas() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("head -c 3000000 /dev/urandom > $s/large
         echo full path=$s > $a$n/strategy; echo full > $a$n/run");
    let data = runs.cluster.dir.path().join("data");
    runs.sh(&format!(
        "packs=$(find {}/*/backup/repository -type f -size +1M); test $(wc -w <<< $packs) = 3
         for pack in $packs; do
             printf damaged | dd of=$pack bs=1 seek=1500000 conv=notrunc status=none
         done",
        data.display()
    ));
    let restore = format!("{} backup restore web:$s $s.back --at $b", support::KEEPFS);
    let ran = runs.try_sh(&restore);
    assert!(ran.code == Some(1) && ran.err.contains(" of its 3000000 bytes are lost"), "{ran:?}");
    assert_eq!(runs.sh("cat $s.back/one $s.back/sub/two"), "one\ntwo");
    assert_eq!(runs.sh("stat -c %s $s.back/large.damaged; ls $s.back | wc -l"), "3000000\n3");
}

/// B19, B20: pruning marks snapshots outside the `keep` rule for deletion, unless they are held.
#[test]
fn pruning_marks_snapshots_that_are_neither_kept_nor_held() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo full path=$s keep='last\\ 1' > $a$n/strategy
         for i in 1 2 3; do echo $i > $s/one; head -c 100000 /dev/urandom > $s/two; echo full > $b$n/run; sleep 1; done");
    let marked =
        || runs.try_sh("grep -l '\"going\"' $c$n/snapshots/*/manifest").out.lines().count();
    eventually("two snapshots are pending deletion", SOON, || marked() == 2);
    eventually("the prune plan lists both", SOON, || {
        runs.read("prune").matches("\ngoes = ").count() == 2
    });
    assert_eq!(runs.value("prune", "keep").as_deref(), Some("last 1"));
    let first = runs.sh("ls $c$n/snapshots | head -n 1").replace("-full", "");
    runs.sh(&format!("echo {} > $c$n/hold", &first[first.len() - 8..]));
    assert!(runs.sh("cat $a$n/hold").starts_with(&format!("{first} since ")));
    assert_eq!(marked(), 1);
    let keepfs = format!("keepfs() {{ {} backup \"$@\" --at $c; }}", support::KEEPFS);
    let plan = runs.sh(&format!("{keepfs}; keepfs prune web --dry-run"));
    assert!(plan.contains("\nfrees = ") && plan.ends_with("\nok"), "{plan}");
    assert!(plan.contains(&format!("stays = {first}: held")), "{plan}");
    runs.sh(&format!("{keepfs}; keepfs hold web@{first} --release"));
    runs.sh("echo yes > $c$n/prune");
    assert_eq!(marked(), 2);
    assert_eq!(runs.snapshots(), 3, "a snapshot was deleted within its grace period");
    let wrong = runs.try_sh("echo maybe > $b$n/prune");
    assert!(wrong.code != Some(0) && wrong.err.contains("Invalid argument"), "{wrong:?}");
    assert_ne!(runs.try_sh("echo nothing > $b$n/hold").code, Some(0));
}

/// B17: `verify` reads a snapshot back and reports the result. Lost data marks the snapshot as bad.
#[test]
fn verify_reports_its_result_and_marks_lost_snapshots_as_bad() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    let keepfs = format!("keepfs() {{ {} backup \"$@\" --at $b; }}", support::KEEPFS);
    runs.sh("head -c 3000000 /dev/urandom > $s/large; echo full path=$s > $a$n/strategy");
    runs.sh("echo full > $a$n/run; echo > $c$n/verify");
    let report = runs.read("verify");
    assert!(report.starts_with("host = c\n") && report.ends_with("\nok\n"), "{report}");
    let verified = runs.sh(&format!("{keepfs}; keepfs verify web"));
    assert!(verified.contains("2.9 MiB; complete"), "{verified}");
    eventually("every replica has a copy", SOON, || {
        let matrix = runs.try_sh(&format!("{keepfs}; keepfs matrix"));
        matrix.code == Some(0) && matrix.out.matches(" ok").count() == 3
    });
    // The command counts receipts. The file waits for each replica's own report.
    runs.until("grep '^web 20.* ok.* ok.* ok' $c/backup/matrix");

    // Delete the data packs on all replicas, so that none can repair the others.
    let packs = runs.cluster.replicas.iter().map(|it| it.data.join("backup/repository"));
    for repository in packs {
        runs.sh(&format!("find {}/*/data -type f -size +100k -delete", repository.display()));
    }
    let verified = runs.try_sh(&format!("{keepfs}; keepfs verify web"));
    assert!(verified.code == Some(1) && verified.err.contains("lost: "), "{verified:?}");
    let list = runs.sh(&format!("{keepfs}; keepfs list web"));
    assert!(list.contains(" bad ") && list.contains("parts of it are lost"), "{list}");
    assert_ne!(
        runs.try_sh("echo > $a$n/verify").code,
        Some(0),
        "verify succeeded without a complete snapshot"
    );
}

/// B17: an overdue backup runs `notify` once, and drill results appear separately in the status.
#[test]
fn an_overdue_backup_notifies_once_and_drills_report_their_own_status() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo stream alarm=1s notify=\"'echo \\$KEEPFS_ALARM >> $s/told'\" > $b$n/strategy");
    eventually("the notify command runs", SOON, || {
        runs.try_sh("cat $s/told").out.contains("web: stream: never")
    });
    let status = format!("{} status $c", support::KEEPFS);
    eventually("the cluster's status has the alarm", SOON, || {
        runs.sh(&status).contains("backup of web: stream: never")
    });
    eventually("the node's status has the alarm", SOON, || {
        runs.value("status", "state").as_deref() == Some("alarm")
    });
    let drill = |check: &str| {
        runs.sh(&format!("echo stream alarm=1d drill=1h check=\"'{check}'\" > $b$n/strategy"));
    };
    // With the short limit, the dump would soon be overdue too.
    runs.sh("echo stream alarm=1d notify=\"'echo again >> $s/told'\" > $b$n/strategy");
    runs.sh("echo dump > $a$n/backup");
    drill("grep -q other");
    eventually("a drill fails", SOON, || {
        runs.read("status").contains("Z: `grep -q other` failed with exit code 1")
    });
    assert_eq!(runs.value("status", "state").as_deref(), Some("failed"));
    runs.sh("echo > $b$n/strategy");
    eventually("the drill's result is cleared", SOON, || !runs.read("status").contains("drill"));
    drill("grep -q dump");
    eventually("a drill succeeds", SOON, || runs.read("status").contains("last drill = "));
    assert_eq!(runs.value("status", "state").as_deref(), Some("ok"));
    assert_eq!(runs.sh("cat $a/backup/alarms; wc -l < $s/told"), "1");
}

/// B14, B17: a write to `drill` or `restore` runs the operation on the responsible host, and
/// reading the file returns the result.
#[test]
fn a_drill_and_a_restore_are_requested_through_control_files() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo stream check=\"'grep -q dump'\" > $b$n/strategy; echo dump > $a$n/backup");
    runs.sh("echo yes > $c$n/drill");
    let report = runs.read("drill");
    assert!(report.starts_with("host = a\n") && report.ends_with("\nok\n"), "{report}");
    runs.sh("sleep 1; echo other > $a$n/backup");
    assert_ne!(runs.try_sh("echo yes > $b$n/drill").code, Some(0));
    let report = runs.read("drill");
    assert!(report.ends_with("failed: `grep -q dump` failed with exit code 1\n"), "{report}");
    assert!(runs.try_sh("echo maybe > $b$n/drill").err.contains("Invalid argument"));

    runs.sh("echo $s.back > $c$n/restore");
    assert_eq!(runs.sh("cat $s.back"), "other");
    let report = runs.read("restore");
    assert!(report.contains(".back, at c\n") && report.ends_with("\nok\n"), "{report}");
    for (request, expected) in [
        ("nowhere", "is not absolute"),
        ("2001 $s.none", "has no snapshot until 2001-12-31"),
        ("$b/in", "is in keepfs itself"),
        ("$s.back", "File exists"),
    ] {
        let ran = runs.try_sh(&format!("echo \"{request}\" > $c$n/restore"));
        assert_ne!(ran.code, Some(0), "{request}: {ran:?}");
        assert!(runs.read("restore").contains(expected), "{request}: {}", runs.read("restore"));
    }
}
