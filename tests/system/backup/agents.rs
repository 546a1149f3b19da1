//! Tests of observers that run the strategies of their own nodes.
//!
//! All hosts share one disk here, so a command's parent process shows where it ran.

use super::fixture::{BackupFixture, CREATE_SPECIAL_FILES, LIST};
use crate::support::can_mount;
use crate::support::guest::{ObserverProcess, token};

/// Starts an observer with `--backups`, and waits until a replica has admitted it.
fn agent(runs: &BackupFixture, name: &'static str) -> ObserverProcess {
    let observer = ObserverProcess::start(&runs.cluster, name, &["--backups"]);
    runs.until(&format!("ls $a/backup/.orders/{name}@*"));
    observer
}

/// Prepares a script in which `$g` is the observer's mount, `$pid` its process, and `$w` the
/// directory of the node `own`, relative to a mount.
fn on(observer: &ObserverProcess, script: &str) -> String {
    let (mount, pid) = (observer.mount.display(), observer.pid());
    format!("g={mount} pid={pid} w=/backup/node/own\n{script}")
}

/// B50: paths, commands, hooks and checks run on the observer, on schedule and on request.
#[test]
fn an_observer_runs_its_own_strategies() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let observer = agent(&runs, "g");
    let sh = |script: &str| runs.sh(&on(&observer, script));
    runs.sh(CREATE_SPECIAL_FILES);
    sh("sleep 3; mkdir $g$w; echo increment path=$s period=1d > $g$w/strategy");
    runs.until(&on(&observer, "tail -1 $a$w/run | grep -x ok && grep -x 'host = g' $a$w/status"));
    sh("echo increment > $g$w/run; grep -x 'read = 0 B' $a$w/run");
    sh("$k backup status own --at $a");
    sh("echo more >> $s/sub/two; echo increment > $a$w/run; grep -x 'read = 9 B' $a$w/run");
    sh(&format!(
        "{LIST}; $k backup restore own:$s $s.back --at $a; diff <(list $s) <(list $s.back)
         diff -r -x pipe $s $s.back"
    ));

    sh(r#"cat > $g$w/strategy <<END
command = echo \$PPID
before = echo before \$PPID >> $s.log
after = test -n "\$KEEPFS_SNAPSHOT" && echo after \$PPID >> $s.log
check = echo check \$PPID \$(cat) >> $s.log
verify = yes
END
        echo full > $a$w/run; echo yes > $a$w/drill
        diff $s.log <(echo before $pid; echo after $pid; echo check $pid $pid)"#);
    runs.fails(&on(&observer, "echo full colour=red > $g$w/strategy"), "Invalid argument");
    sh("grep colour $a/backup/strategy/.errors; sed -i 's/^command.*/&; exit 7/' $g$w/strategy");
    runs.fails(&on(&observer, "$k backup run own --at $a"), "exit code 7");

    // Other observers can read backups, so these must not contain this host's certificate.
    sh(r#"echo "full path=${g%/*} exclude=/* exclude=!/g.*" > $g$w/strategy; echo full > $g$w/run
        cd $a$w/snapshots/*$(sed -n 's/^snapshot = .*-//p' $a$w/run)/files
        test -e .$g.log; test ! -e .$g.state"#);
}

/// B51: an observer edits only its own strategies, and no other host runs what it wrote.
#[test]
fn an_observers_edits_stay_on_that_observer() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let (observer, other) = (agent(&runs, "g"), agent(&runs, "h"));
    let sh = |script: &str| runs.sh(&on(&observer, script));
    sh(r#"echo full path=$s > $a$n/strategy; mkdir $g$w
        echo "full command='echo \$PPID | tee $s.ran'" > $g$w/strategy"#);
    for script in [
        "echo full command=id > $g$n/strategy",
        "mv $g$w/strategy $g$n/strategy",
        "mv $g$w/strategy $g$w/host",
        "echo a > $g$w/host",
        "rm $g$w/.unreviewed",
        "echo h > $g$w/.unreviewed",
        "rm $g/backup/strategy/.observer-h",
    ] {
        runs.fails(&on(&observer, script), "Permission denied");
    }
    runs.fails(&on(&other, "echo full command=id > $g$w/strategy"), "Permission denied");
    for host in ["h", "a"] {
        sh(&format!("echo {host} > $a$w/host"));
        runs.fails(&on(&observer, "echo full > $g$w/run"), "Invalid argument");
        runs.until(&on(&observer, "grep 'the observer g has edited it' $a$w/status"));
    }
    sh("test ! -e $s.ran; rm $a$w/.unreviewed; echo full > $a$w/run");
    assert_eq!(sh("cat $s.ran"), runs.cluster.replicas[0].pid().to_string());

    sh(r#"echo g > $a$w/host; echo "notify = echo \$PPID > $s.shared" > $a/backup/strategy/shared
        echo "full command=id alarm=1s notify='echo \$PPID >> $s.own'" > $g$w/strategy
        echo shared command=id alarm=1s >> $g$w/strategy"#);
    runs.until("test -s $s.own -a -s $s.shared");
    assert_eq!(sh("sort -u $s.own"), observer.pid().to_string());
    runs.until("cmp $s.shared $s.ran");
}

/// B51: the name of a replica or of another observer gives no rights. Also covers token files.
#[test]
fn a_taken_name_runs_no_backups() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let _first = agent(&runs, "g");
    for (name, refusal) in [("a", "is the name of a replica"), ("g", "another certificate")] {
        runs.sh(&format!("echo {} > $s.token; chmod 644 $s.token", token(&runs.cluster, 0)));
        let mount = format!(
            "m=$s.{name}
             $k mount --backups --name {name} --token-file $s.token --state $m.state $m"
        );
        runs.fails(&mount, "chmod 600");
        let script = format!(
            "chmod 600 $s.token; {mount} > $m.log 2>&1 &
             trap \"kill $!; wait\" EXIT
             until grep -qs '{refusal}' $m.log; do sleep 0.1; done
             mkdir $m$n.{name}; echo full command=id > $m$n.{name}/strategy"
        );
        runs.fails(&script, "strategy: Permission denied");
    }
    runs.fails("$k mount --token-file $s/one --state $s.state $s.mount", "it has no token");
}

/// B52: a `keep` rule that an observer adds or changes deletes nothing until it is reviewed.
#[test]
fn an_observer_cannot_shorten_retention() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let observer = agent(&runs, "g");
    let sh = |script: &str| runs.sh(&on(&observer, script));
    let going = |edit: &str| {
        let plan = sh(&format!("{edit}; echo yes > $g$w/prune; cat $a$w/prune"));
        plan.matches("\ngoes = ").count()
    };
    sh(r#"mkdir $g$w; echo "full path=$s keep='last 3'" > $a$w/strategy
        for _ in 1 2 3 4; do echo full > $g$w/run; done"#);
    assert_eq!(going("echo full command=id >> $g$w/strategy"), 1, "the reviewed rule applies");
    assert_eq!(going("sed -i 's/last 3/last 1/' $g$w/strategy"), 0);
    runs.until(&on(&observer, "grep '^unreviewed = ' $a$w/status"));
    assert_eq!(going("rm $a$w/.unreviewed"), 3);
}

/// B50: observers share the default lock, and a run ends on a cancel or with either host.
#[test]
fn observers_run_at_once_and_survive_the_loss_of_a_replica() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::start();
    let mut observers = ["own", "h", "i"].map(|name| agent(&runs, name));
    // Each run waits under its lock until all three have begun.
    runs.sh(r#"mkdir $s.in; cat > $a/backup/strategy/meet <<END
before = cd $s.in; touch \$KEEPFS_NODE; until ls own h i; do sleep 0.1; done
END"#);
    for observer in &observers {
        let node = "node=$g/backup/node/${g##*/}; mkdir $node";
        runs.sh(&on(observer, &format!("{node}; echo meet path=$s period=1d > $node/strategy")));
    }
    runs.until("test $(cat $a/backup/node/{own,h,i}/run | grep -cx ok) = 3");

    let [own, other, _] = &mut observers;
    other.kill();
    runs.until("grep 'the host is not connected' $a/backup/node/h/status");
    runs.fails("$k backup status h --at $a", "its host h is unavailable");

    let begin = |name| {
        let line = format!(r#"full name={name} period=1d command='echo \$\$ > $s.pid; sleep 600'"#);
        runs.sh(&on(own, &format!("rm -f $s.pid; echo \"{line}\" > $g$w/strategy")));
        runs.until("test -s $s.pid");
        format!("! kill -0 {}", runs.sh("cat $s.pid"))
    };
    let has_ended = begin("one");
    runs.sh(&on(own, "echo cancel > $b$w/run"));
    runs.until(&has_ended);
    let has_ended = begin("two");
    let scheduler = runs.sh(&on(own, "sed -n 's/^scheduler = //p' $g$w/status"));
    runs.cluster.replicas.iter_mut().find(|it| it.name == scheduler).unwrap().kill();
    runs.until(&has_ended);
    runs.until(&on(own, "echo full path=$s > $g$w/strategy && echo full > $g$w/run"));
}
