//! Tests of how a restore selects snapshots and treats its destination.

use super::fixture::BackupFixture;
use crate::support::cluster::Cluster;
use crate::support::{can_mount, has_programs, is_root};

/// Defines `kb`, which is `keepfs backup`, and `lines LINE...`, which sets and runs a strategy.
const PRELUDE: &str = r#"kb() { $k backup --at $a "$@"; }
    lines() { printf '%s\n' "$@" > $a$n/strategy; echo auto > $a$n/run; }"#;

struct Host(BackupFixture);

impl Host {
    fn start() -> Option<Host> {
        can_mount().then(|| Host(BackupFixture::on(Cluster::start(1))))
    }

    fn sh(&self, script: &str) -> String {
        self.0.sh(&format!("set -e; {PRELUDE}\n{script}"))
    }

    fn fails(&self, script: &str, expected: &str) {
        self.0.fails(&format!("{PRELUDE}\n{script}"), expected);
    }
}

/// B14: a restore skips snapshots that lack the path or are suspect, and reports each one.
#[test]
fn a_path_comes_from_the_newest_snapshot_that_has_it() {
    // The `hold` file that the daemon creates belongs to root.
    let Some(host) = Host::start().filter(|_| is_root()) else { return };
    host.sh(r#"lines "full path=$s"; echo new > $s/one; lines "full path=$s"
        mv $s/one $s/uno; lines "full path=$s""#);
    let newest = host.sh("kb list web --json | jq -r '.[-1].snapshot'");
    let output = host.sh("kb restore web:$s/one $s.one 2>&1; test $(cat $s.one) = new");
    assert!(output.contains(&format!("skipped {newest}: it has no /")), "{output}");
    assert_eq!(output.matches("skipped").count(), 1, "{output}");
    host.sh("kb verify web:$s/one; echo :$s/one $s.again > $a$n/restore; cmp $s.one $s.again");
    assert!(host.sh("cat $a$n/restore").contains(&format!("skipped = {newest}")));
    host.fails(&format!("kb restore web@{newest}:$s/one -"), "there is no /");
    host.fails("kb restore web:$s/never -", "no complete snapshot of web has /");

    // The time in `status` selects the snapshot, and `hold` explains a refusal.
    host.0.until(&format!("grep {newest} $a$n/status"));
    host.sh(r"at=$(sed -n 's/^last good = \([^,]*\).*/\1/p' $a$n/status)
        kb restore web@$at:$s/uno - | grep new; kb hold web@latest");
    host.fails(
        "echo 24.12.1999 > $a$n/hold || { cat $a$n/hold; false; }",
        "\"24.12.1999\" selects",
    );
    assert!(host.sh("cat $a$n/hold").starts_with(&newest));

    host.sh("echo good > $a$n/backup; tar cf $a$n/backup $s /nowhere || :");
    host.0.until("$k backup list web --at $a | grep suspect");
    let output = host.sh("kb restore web - 2>&1");
    assert!(output.contains(": it is suspect") && output.ends_with("good"), "{output}");
}

/// B14: the snapshots of all tasks are merged, and the newer one wins where they overlap.
#[test]
fn the_paths_of_all_tasks_are_restored_as_one_tree() {
    let Some(host) = Host::start() else { return };
    // One inode has different contents in each snapshot, and `deleted` is only in the oldest one.
    host.sh(r#"cd $s; mkdir mail shop shop/db; echo rows > shop/db/rows; echo old > mail/inbox
        ln mail/inbox mail/copy; ln mail/inbox shop/orders; touch shop/deleted
        lines "increment path=$s/shop" "full path=$s/mail" "full path=$s/shop/db"
        rm shop/deleted; echo new > shop/orders; lines "full path=$s/shop exclude=db""#);
    let files = "./mail/copy:old\n./mail/inbox:old\n./shop/db/rows:rows\n./shop/orders:new";
    for (target, top) in [("web", "$s.1$s"), ("web@20", "$s.2$s"), ("web:$s", "$s.3")] {
        let output = host.sh(&format!("kb restore {target} {} 2>&1", &top[..4]));
        assert!(
            output.contains("from 3 snapshots") && output.contains("from the newer"),
            "{output}"
        );
        let restored = host.sh(&format!(
            "cd {top}; test ! -e shop/deleted; test mail/copy -ef mail/inbox; grep -r . . | sort"
        ));
        assert_eq!(restored, files, "{target}");
    }
    assert_eq!(host.sh("kb ls web:$s --json 2> /dev/null | jq -r .path"), "mail\nshop");
}

/// B14: the output of each command task has a name by which a restore selects it.
#[test]
fn dumps_are_named_listed_and_selected() {
    let Some(host) = Host::start() else { return };
    host.sh(r#"lines 'full command="echo first"' "full path=$s""#);
    assert_eq!(host.sh("kb restore web - 2>&1"), "first");
    host.sh(r#"lines 'full command="echo rows"' 'full name=roles command="echo users"'"#);
    let listed = host.sh("kb list web");
    assert!(listed.contains("echo-rows: echo rows") && listed.contains("roles: echo users"));
    host.fails("kb restore web -", "name one (web:roles, web:echo-rows)");
    host.fails("kb restore web:rolls -", r#"["echo-first", "echo-rows", "roles"]"#);
    let each = "for it in roles echo-rows 'echo first'; do kb restore \"web:$it\" -; done";
    assert_eq!(host.sh(each), "users\nrows\nfirst");
    let output = host.sh("kb verify web:roles; kb restore --verify web $s.back 2>&1");
    assert!(output.contains("[full echo first] is no longer in the node's strategy"), "{output}");
    assert_eq!(host.sh("cd $s.back; cat roles echo-rows .$s/one"), "users\nrows\none");
}

#[test]
fn dumps_whose_commands_differ_only_late_get_names_that_select_them() {
    let Some(host) = Host::start() else { return };
    let names = host.sh(r#"long=$(printf %070d 0)
        printf "full command='echo $long %s'\n" one two > $a$n/strategy; echo full > $a$n/run
        $k backup restore web - --at $a 2>&1 | grep -o 'web:[^,)]*' > $s.names || true
        for name in $(cat $s.names); do $k backup restore $name $s.$name/ --at $a > /dev/null; done
        cat $s.web*/* | cut -d ' ' -f 2 | sort"#);
    assert_eq!(names, "one\ntwo");
}

/// B14: node names that contain `@`, `:` or control characters can be selected.
#[test]
fn every_registered_name_can_be_restored() {
    let Some(host) = Host::start() else { return };
    host.sh(r#"cd $a/backup/node; echo web > web/backup
        for name in web@1999 $'-é root@db:5432\n:'; do
            mkdir -- "$name"; echo "$name" > "./$name/backup"; rm -f $s.back
            echo latest $s.back > "./$name/restore"; test "$(cat $s.back)" = "$name"
            for rest in '' @latest /:/backup; do
                test "$(kb restore -- "$name$rest" -)" = "$name"
            done
            kb verify -- "$name"; kb hold -- "$name@latest"
        done
        mkdir web@latest; echo other > web@latest/backup"#);
    host.fails("kb restore web@latest -", "end the node's name with a slash");
    assert_eq!(host.sh("kb restore web/@latest -; kb restore web@latest/ -"), "web\nother");
}

/// B14: restored files do not inherit the destination's default ACL, group or owner.
#[test]
fn the_destination_changes_no_permissions() {
    if !is_root() || !has_programs(&["setfattr", "getfattr"]) {
        return;
    }
    let Some(host) = Host::start() else { return };
    // user::rwx user:65534:rwx group::r-x mask::rwx other::r-x
    let acl = "0x0200000001000700ffffffff02000700feff000004000500ffffffff\
               10000700ffffffff20000500ffffffff";
    host.sh(&format!(
        r#"cd $s; mkdir -m 700 lost+found; mkfifo pipe; chmod 640 one
        setfattr -n system.posix_acl_default -v {acl} sub; lines "full path=$s"
        mkdir -m 2775 $s.share; setfattr -n system.posix_acl_default -v {acl} $s.share
        cd $s.share; mkdir theirs fresh fresh/lost+found kept; chown 1234:4321 theirs kept
        rights() {{
            cd $1; find . -printf '%p %m %U %G\n' | sort
            find . | sort | xargs getfattr -h -d -m system.posix_acl
        }}
        for to in new theirs fresh; do
            kb restore web:$s $to; diff <(rights $s) <(rights $to)
        done
        kb restore web:$s/one file; acl=$(getfattr -m system.posix_acl file); test -z "$acl"
        test $(stat -c %a file) = 640
        before=$(rights kept); kb restore web kept; diff <(rights $s) <(rights kept$s)
        rm -r kept/*; test "$(rights kept)" = "$before""#
    ));
}
