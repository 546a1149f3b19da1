//! Tests of saving and restoring the tree itself.

mod automatic;
mod recovery;

use super::fixture::{BackupFixture, LIST};
use crate::support::cluster::Cluster;
use crate::support::shell::Background;
use crate::support::{KEEPFS, free_address};
use std::path::Path;

/// Fills `$a/app` with every kind of entry and setting.
const FILL: &str = r"mkdir -p $a/app/{conf,gpu,services,seq,state}; cd $a/app
    echo v1 > conf/x; ln conf/x hard; ln -s conf/x link; mkfifo pipe; mknod device c 1 300
    truncate -s 500K sparse; echo end >> sparse; printf x > $'odd \xff\n name'; touch z.lck
    setfattr -n user.color -v blue conf/x; chown 1234:4321 conf conf/x; chmod 2750 conf conf/x
    $k role gpu lock --slots 3; $k role services ephemeral --bind process --lease 1h
    $k role seq sequential; $k create seq/n-; rm $($k create seq/n-)
    echo 1 > state/count; setfattr -n user.keepfs.fence -v /app/z.lck state";

/// Defines `show DIRECTORY`, which prints all that a restore of [`FILL`] must bring back.
fn with_show(script: &str) -> String {
    format!(
        "{LIST}
         show() {{ (cd $1; list . | grep -av '^./gpu \\|^./services ' | sort; cksum hard sparse
             stat -c %t:%T device; $k role gpu; $k role services) }}
         fence() {{ getfattr --only-values -n user.keepfs.fence $1; }}
         {script}"
    )
}

/// Fills the tree and writes its listing to `$s.shown`. Then starts a process that has a ticket and
/// an ephemeral entry.
fn fill(runs: &BackupFixture) -> Background {
    runs.sh(&with_show(&format!("{FILL}; show $a/app > $s.shown")));
    let user = "echo up > $a/app/services/web; echo me > $a/app/gpu/holder; exec sleep 900";
    let user = runs.cluster.background(user);
    runs.until("test -s $a/app/gpu/holder");
    user
}

const REMOVE_APP: &str = "setfattr -x user.keepfs.fence $a/app/state; rm -r $a/app";

/// S1: a saved tree comes back as new changes, without tickets and ephemeral entries.
#[test]
fn a_saved_tree_is_restored_into_a_running_cluster() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let _user = fill(&runs);
    runs.sh("echo TOP-SECRET > $a/other; $k tree save $s.all --at $a; grep -q TOP-SECRET $s.all
         test $(stat -c %a $s.all) = 600; $k tree save - --path $a/app > $s.app");
    runs.fails("grep -c TOP-SECRET $s.app", "0");
    runs.sh(REMOVE_APP);
    let plan = runs.sh("$k tree restore $s.all $a --dry-run; test ! -e $a/app");
    assert!(plan.contains("create /app/conf/x\n"), "{plan}");
    runs.sh(&with_show(
        "$k tree restore $s.all $a; show $a/app | diff -a - $s.shown
         $k tree restore - $a/copy < $s.app; show $a/copy | diff -a - $s.shown
         test $(fence $a/app/state),$(fence $a/copy/state) = /app/z.lck,/copy/z.lck",
    ));
    assert!(runs.sh("$k tree restore $s.all $a").ends_with("0 created, 0 updated, 0 removed"));
    assert!(runs.sh("$k create $a/app/seq/n-").ends_with("n-0000000002"));

    runs.sh("echo v2 > $a/app/hard; flock $a/app/z.lck sh -c \"echo 2 > $a/app/state/count\"");
    runs.fails("$k tree restore $s.app $a/app", "a fence protects it");
    assert_eq!(runs.sh("cat $a/app/hard"), "v2");
    runs.sh("flock $a/app/z.lck $k tree restore $s.app $a/app; test -e $a/app/seq/n-0000000002");
    assert_eq!(runs.sh("cat $a/app/{hard,state/count}"), "v1\n1");
    let report = runs.sh("$k tree restore $s.all $a/app/seq --path /app/seq --delete --json");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&report).unwrap()["removed"], 1);
    assert!(runs.sh("$k create $a/app/seq/n-").ends_with("n-0000000003"));
    runs.fails("$k tree restore $s.app $a --path / --delete", "is not in this copy of /app");
    runs.fails("$k tree restore $s.app $a/app --path $a/app", "without the mount point");
    runs.fails("$k tree restore $s.all $a/app --path /other --delete", "cannot replace each other");
}

/// S2: a damaged file changes nothing; a sound one starts a new cluster.
#[test]
fn a_saved_tree_starts_a_new_cluster_unless_it_is_damaged() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let _user = fill(&runs);
    let mut new = Cluster::prepare(Path::new(KEEPFS), vec![(free_address(), None)], &[]);
    let (data, mount) = (new.replicas[0].data.clone(), new.path(0, ""));
    let (data, mount) = (data.display(), mount.display());
    runs.sh("$k tree save $s.all --at $a; head -c -1 $s.all > $s.cut
         sed s/blue/blur/ $s.all > $s.changed");
    for file in ["$s.cut", "$s.changed"] {
        runs.fails(&format!("$k tree restore {file} $a/new"), "is damaged");
        runs.fails(&format!("$k tree restore {file} --data $s.new"), "is damaged");
    }
    runs.fails("$k tree restore /dev/zero $a/new", "was not written by");
    runs.fails("$k tree restore $s.all $s.new", "is not in a keepfs mount");
    runs.fails("$k tree restore $s.all --data $s", "is not empty");
    runs.sh(&format!("test ! -e $a/new -a ! -e $s.new; $k tree restore $s.all --data {data}"));
    new.run(&[0]);
    new.wait_ready();
    runs.sh(&with_show(&format!(
        "show {mount}/app | diff -a - $s.shown; test $(fence {mount}/app/state) = /app/z.lck
         for i in {{1..100}}; do echo $i > $a/later; done
         zxid() {{ getfattr --only-values -n user.keepfs.zxid $1; }}
         test $(zxid {mount}) -gt $(zxid $a)"
    )));
}

/// S4: a path in the mount keeps its roles, and leaves out what is not the users' lasting data.
#[test]
fn a_strategy_backs_up_a_path_in_the_mount() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let _user = fill(&runs);
    runs.sh("touch $a/x.tmp; echo increment path=$a exclude=x.tmp > $a$n/strategy");
    let run = "$k backup run web --at $a | grep ^entries";
    assert_eq!(runs.sh(run), runs.sh(run));
    runs.sh(
        "test -e $a$n/snapshots/latest/files$a/app -a ! -e $a$n/snapshots/latest/files$a/x.tmp",
    );
    runs.sh(REMOVE_APP);
    runs.sh(&with_show(
        "$k backup restore --at $a web:$a/app $a/app; show $a/app | diff -a - $s.shown
         test $(fence $a/app/state) = /app/z.lck",
    ));

    // A walk through the kernel would find the file twice or not at all.
    runs.sh("mkdir -p $a/d/{a,m,z}; touch $a/d/a/ball $a/d/m/{1..50}
         echo full path=$a/d > $a$n/strategy");
    let _mover = runs.cluster.background("cd $a/d; while mv a/ball z; do mv z/ball a; done");
    (0..5).for_each(|_| assert_eq!(runs.sh(run), "entries = 55"));
}

#[test]
fn a_host_without_a_mount_changes_saves_and_restores_the_tree() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("$k token --at $a --role mount --name far > $s.token");
    let far = "k() { $k \"$@\" --cluster $(cat $s.token) --state $s.state --name far; }";
    for k in [far, "k() { $k \"$@\" --at $a; }"] {
        let script = |script: &str| format!("{k}; {script}");
        runs.sh(&script(
            "k mkdir -p /d/e/f /d/e; echo 1 > $a/d/one; echo 2 > $a/d/two; ln -s e $a/d/link
             k mv /d/one /d/uno; k mv /d/uno /d/two /d/e/f; k rm /d/link; k rm -f /d/none
             k tree save $s.d --path /d",
        ));
        runs.fails(&script("k mkdir /d"), "File exists");
        runs.fails(&script("k mv -n /d/e/f/uno /d/e/f/two"), "File exists");
        runs.fails(&script("k rm /d"), "not empty");
        runs.fails(&script("k rm -r /d/e/.. /"), "keepfs: ");
        runs.sh(&script("test -e $a/d/e; k rm -r /d; test ! -e $a/d; k tree restore $s.d /d"));
        assert_eq!(runs.sh("cat $a/d/e/f/{uno,two}; rm -r $a/d"), "1\n2");
    }
    runs.sh("mkdir $a/q; $k role $a/q queue; touch $a/job; mv $a/job $a/q");
    runs.fails(&format!("{far}; k mv /q/job /mine"), "needs a mount");
    runs.sh("$k tree save $s.all --at $a; rm $a/backup/strategy/full");
    runs.fails(&format!("{far}; k tree restore $s.all /"), "only on a replica's host");
}
