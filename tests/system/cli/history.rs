//! Tests of `keepfs history`, `keepfs undo` and `.keepfs/history`.

use crate::support::cluster::{Cluster, quoted};
use crate::support::guest::{ObserverProcess, token};
use crate::support::needs::{is_root, needs};
use crate::support::zookeeper::{Client, Mode, start_cluster_as};
use crate::support::{KEEPFS, can_mount, eventually, has_programs};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);
const PRELUDE: &str = r#"
    trap 'echo "failed: $BASH_COMMAND" >&2' ERR
    get() { getfattr --absolute-names --only-values -n "user.keepfs.$1" "$2"; }
    is() { [ "$1" = "$2" ] || { echo "'$1' is not '$2'" >&2; false; }; }
    fails() { ! out=$("${@:2}" 2>&1) && [[ $out == *"$1"* ]] || is "${*:2}: $out" "$1"; }
    rows() { "$@" | awk '{ print $3, $4, $5, $6 }' | paste -sd,; }
    other() { setpriv --reuid 4321 --regid 4321 --clear-groups "$@"; }
    sync $a; past=$a/.keepfs/history
"#;

pub(super) fn can_run() -> bool {
    can_mount() && needs("root", is_root()) && has_programs(&["setpriv", "getfattr"])
}

/// Runs a script that must succeed in the cluster's directory, with `$k` set to the program.
pub(super) fn sh(cluster: &Cluster, script: &str) {
    let has_level =
        || cluster.replicas[0].status().is_some_and(|it| it["level"].as_u64() >= Some(4));
    eventually("feature level 4", TIMEOUT, has_level);
    let directory = quoted(cluster.dir.path());
    let ran = cluster.try_sh(&format!("cd {directory}; k={KEEPFS}\n{PRELUDE}\n{script}"), TIMEOUT);
    assert_eq!(ran.code, Some(0), "{}\n{}", ran.out, ran.err);
}

/// H1, H2
#[test]
fn changes_are_listed_and_the_past_can_be_copied() {
    if !can_run() {
        return;
    }
    let script = r#"
        mkdir -p $a/d/sub; echo one > $a/d/f; seq 50000 > $a/d/sub/big; ln -s f $a/d/link
        setfattr -n user.x -v y $a/d/f; cp -a $a/d kept; z=$(get zxid $a); t=$(date -u +%FT%T.%NZ)
        echo two > $a/d/f; chmod 600 $a/d/f; mv $a/d/f $a/d/g; echo more >> $a/d/sub/big
        is "$(rows $k history --since $z $a/d)" \
            'a root move-out /d/f,a root move-in /d/g,a root chmod /d/f,a root write /d/f'
        is $($k history -r --since $t --json $a/d | grep -c '"uid":0') 5
        is "$($k history --diff --since $z $a/d/f | tail -2 | xargs)" '-one +two'
        diff -r kept $past/$z/d; diff -r kept $past/$t/d; cp -a $past/$z copy; diff -r kept copy/d
        is $(getfattr --only-values -n user.x copy/d/f) y
        for change in rm touch 'chmod 0' 'truncate -s0'; do fails permitted $change $past/$z/d/f; done
        fails permitted mkdir $past/$z/new; fails permitted ln $past/$z/d/f $a/new
        for when in 99999999 2999-01-01 nonsense; do fails 'No such' ls $past/$when; done
        fails future $k undo --to 99999999 $a/d; fails 'write a zxid' $k undo --to soon $a/d
        is "$(find $a/.keepfs $past -mindepth 1 -path '*history*')" ''
        is $($k status $a | grep -c '^history: *back to') 1
        mv $a/d $a/e; is "$(rows $k history $a/e/sub/big)" 'a root move-in /e/sub/big'"#;
    sh(&Cluster::start(1), script);
}

/// H3
#[test]
fn undo_reverts_the_last_change() {
    if !can_run() {
        return;
    }
    let script = r#"
        mkdir -p $a/d/{sub,gate,alive,seq}; cd $a/d; echo 1 > f; z=$(get zxid .); echo 2 > f
        $k undo f; is $(cat f) 1; $k undo f; is $(cat f) 2
        dd if=/dev/zero of=f bs=5000 count=9 status=none; $k undo f; is $(cat f) 2
        echo 3 > new; mv new f; $k undo f; is "$(cat f new | xargs)" '2 3'; rm new
        mv f f~; echo 4 > f; rm f~; $k undo f; is $(cat f) 2
        mv f g; $k undo g; is "$(echo ?)" f
        $k role gate lock; setfattr -n user.keepfs.slots -v 3 gate; $k role alive ephemeral
        $k role seq sequential; touch alive/me sub/{1..70} gone; first=$($k create seq/n); rm gone
        rm sub/*; $k undo sub; is $(ls sub | wc -l) 70
        version=$(get version f); cd /; rm -rf $a/* 2>/dev/null || true
        $k undo --dry-run $a; test ! -e $a/d; $k undo $a; cd $a/d
        is "$(echo * $(ls alive) $(ls sub | wc -l) $(get slots gate))" 'alive f gate seq sub 70 3'
        test -s $a/backup/strategy/full; [[ $($k create seq/n) > $first ]]
        cd /; rm -r $a/d; $k undo --to $z $a/d/f
        is $(cat $a/d/f) 1; test $(get version $a/d/f) -ge $version
        mkdir $a/q $a/q/{todo,doing,gate}; cd $a/q; $k role todo queue; $k role gate lock
        touch todo/job gate/me; mv todo/job doing; z=$(get zxid .)
        rm doing/job gate/me; $k undo --to $z .; is "$(echo */*)" todo/job
        fails 'no last change' $k undo $a/never"#;
    sh(&Cluster::start(1), script);
}

#[test]
fn the_exit_code_tells_whether_an_undo_or_erasure_happened() {
    if !can_run() {
        return;
    }
    let script = r#"
        mkdir $a/d; touch $a/d/{1..9}; z=$(get zxid $a); rm $a/d/*
        mkfifo pipe; exec 7<>pipe 8>pipe 7<&-; $k undo $a/d >&8; is $(ls $a/d | wc -l) 9
        fails 'neither now nor' $k undo --to $z $a/typo
        fails 'no such path' $k history --erase $a/typo
        $k history --erase $a/d/1; rm -r $a/d; $k history --erase $a/d/2
        is "$($k history --erase --json $a/d/2)" "{\"erased\":\"$a/d/2\"}""#;
    sh(&Cluster::start(1), script);
}

/// H4
#[test]
fn a_user_needs_the_permission_then_and_now() {
    if !can_run() {
        return;
    }
    let script = r#"
        chmod 755 .; exec 9<$k; k=/proc/self/fd/9; mkdir -m777 $a/d; cd $a/d; mkdir closed vault
        for f in open then now gone moved swapped closed/f; do echo text > $f; done
        chmod 600 then; chmod 700 vault; z=$(get zxid .); chmod 644 then; chmod 600 gone; rm gone
        other cat $past/$z/d/now; other ls $past/$z/d/closed
        chmod 600 now; chmod 711 closed; mv moved vault; install -m600 /dev/null swapped
        is $(other cat $past/$z/d/open) text; fails denied other ls $past/$z/d/closed
        for f in then now gone moved swapped; do
            cat $past/$z/d/$f; fails denied other cat $past/$z/d/$f
            fails denied other $k undo --to $z $f
        done
        is "$(other $k history -r . | awk '{ print $6 }' | sort -u | xargs)" '/d /d/open /d/then'
        other sh -c 'echo 1 > own; echo 2 > own; rm own'; other $k undo own; is $(cat own) 2
        is "$($k history own | awk '{ print $4 }' | uniq)" 4321
        echo changed > open; fails 'nothing was changed' other $k undo open
        fails 'only root' other $k history --erase own"#;
    sh(&Cluster::start(1), script);
}

/// H4
#[test]
fn a_user_gets_nothing_that_the_kernel_has_cached_for_another() {
    if !can_run() {
        return;
    }
    let script = r#"
        chmod 755 .; mkdir -p $a/d/sub $a/vault; chmod 700 $a/vault; cd $a/d
        echo text | tee f moved sub/f; ln -s f sub/link; z=$(get zxid .); cd $past/$z/d
        refused() { "$@"; fails denied other "$@"; }
        other cat f moved sub/link; other ls -l sub
        chmod 600 $a/d/f; mv $a/d/moved $a/vault; chmod 700 $a/d/sub
        refused cat f; refused stat moved; refused stat sub/f; refused readlink -v sub/link
        refused ls sub; cd sub; refused ls; refused stat f; refused cat f"#;
    sh(&Cluster::start(1), script);
}

/// H6
#[test]
fn an_erasure_reaches_the_files_that_the_kernel_has_cached() {
    if !can_run() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_observer(None, Vec::new());
    let script = r#"
        echo hunter2 > $a/key; z=$(get zxid $a); rm $a/key; sync $b; key=.keepfs/history/$z/key
        exec 8<$a/$key 9<$b/$key; is $(head -c3 <&8)$(head -c3 <&9) hunhun
        $k history --erase $a/key; sync $b
        for fd in 8 9; do fails Stale dd bs=1 count=1 <&$fd; fails Stale cat <&$fd; done
        for m in $a $b; do fails 'No such' stat $m/$key; done"#;
    sh(&cluster, script);
}

/// H5, H6
#[test]
fn history_and_erasure_reach_every_host_and_survive_a_restart() {
    if !can_run() {
        return;
    }
    let mut cluster = Cluster::start_with(3, &[("KEEPFS_OP_TIMEOUT", "60s")]);
    let observer = ObserverProcess::start(&cluster, "web", &[]);
    let names = format!("o={}; token={}", quoted(&observer.path("")), token(&cluster, 0));
    let script = r#"
        mkdir $a/d; echo old > $a/d/f; echo hunter2 > $a/new; mv $a/new $a/d/key; get zxid $a > z
        z=$(cat z); rm $a/d/key; sync $o; echo new > $o/d/f
        for m in $a $b $c $o; do
            sync $m; is $(cat $m/.keepfs/history/$z/d/key) hunter2
            is "$(rows $k history --since $z $m/d)" 'web root write /d/f,a root remove /d/key'
        done
        $k undo $o/d/f; is $(cat $o/d/f) old
        $k undo --cluster $token --state state /d/f; sync $a; is $(cat $a/d/f) new
        is $(grep -rl hunter2 data/*/history | wc -l) 3
        fails replica $k history --erase $o/d/key; $k history --erase $a/d/key
        sync $o; is "$(ls $o/.keepfs/history/$z/d)" f; fails erased $k undo --to $z $a/d/key"#;
    sh(&cluster, &format!("{names}\n{script}"));
    let check = r#"
        for m in $a $b $c; do sync $m; is "$(cat $m/.keepfs/history/$(cat z)/d/*)" old; done
        is "$(grep -rl hunter2 data/*/history)" ''"#;
    sh(&cluster, check);
    cluster.replicas[2].kill();
    cluster.run(&[2]);
    cluster.wait_ready();
    sh(&cluster, check);
}

/// H5
#[test]
fn the_history_outlasts_the_raft_log() {
    if !can_run() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let fill =
        "for _ in {1..70}; do dd if=/dev/zero of=$a/big bs=1M count=1; done; $k history $a/f";
    sh(&cluster, &format!("echo old > $a/f; echo new > $a/f; {fill}"));
    let has_snapshot =
        || cluster.replicas[0].status().is_some_and(|it| it["snapshot"].as_u64() > Some(50));
    eventually("a Raft snapshot", TIMEOUT, has_snapshot);
    cluster.replicas[0].kill();
    cluster.run(&[0]);
    cluster.wait_ready();
    sh(&cluster, "$k undo $a/f; is $(cat $a/f) old");
}

#[test]
fn a_zookeeper_clients_changes_are_listed_and_undone() {
    if !can_run() {
        return;
    }
    let cluster = start_cluster_as(KEEPFS.as_ref(), 1, &[]);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/app", b"one", Mode::Persistent);
    client.create("/app/child", b"", Mode::Persistent);
    client.create("/app/alive", b"", Mode::Ephemeral);
    let version = client.set("/app/child", b"two").version;
    ["/app/child", "/app/alive", "/app"].into_iter().for_each(|path| client.delete(path));
    let script = r#"
        is "$($k history $a/zk/app/child | awk '$3 ~ /^127/ { print $4, $5 }' | xargs)" \
            'world:anyone remove world:anyone write world:anyone create'
        $k undo $a/zk/app"#;
    sh(&cluster, script);
    let mut client = Client::connect(cluster.zookeeper(0));
    assert_eq!(client.sync().children("/app"), ["child"]);
    assert_eq!([client.get("/app"), client.get("/app/child")], [b"one", b"two"]);
    assert!(client.stat("/app/child").unwrap().version >= version);

    client.set("/app/child", b"wrong");
    client.create("/app/stray", b"", Mode::Persistent);
    client.set("/app/child", b"worse");
    sh(&cluster, r#"[[ $($k undo $a/zk/app) == *"reverted: zookeeper by world:anyone"* ]]"#);
    assert_eq!(client.sync().children("/app"), ["child"]);
    assert_eq!(client.get("/app/child"), b"two");
}
