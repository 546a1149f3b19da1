//! Tests of `keepfs put`.

use super::at::sh;
use crate::support::cluster::Cluster;
use crate::support::{can_make_namespaces, can_mount, is_root};

#[test]
fn it_changes_nothing_but_the_contents() {
    if !can_mount() || !is_root() {
        return;
    }
    let cluster = Cluster::start(2);
    let script = r#"trap 'echo "$way, $prepare: $BASH_COMMAND" >&2' ERR
        chmod 755 .; touch keepfs; mount --bind $k keepfs
        $k limits --at a --file-size 4MiB
        remote="--cluster $($k token --at a --role mount) --state state"
        mount_put() { $k file put a/d/f; }
        user_put() { setpriv --reuid 7 --regid 7 --groups 9 ./keepfs file put a/d/f; }
        remote_put() { $k file put $remote /d/f; }
        mkdir mapped; (exec -a mount.keepfs $k -o uid=7,umask=022 $PWD/data/a $PWD/mapped)
        mapped_put() { $k file put mapped/d/f; }
        state() {
            ls -A b/d; stat -c '%a %u %g %h' b/d/f; getfattr -d b/d/f
            for name in fence holder owner; do getfattr -n user.keepfs.$name b/d/f 2>&1 || :; done
        }
        mkdir a/queue a/lock/q; $k role a/queue queue; touch a/lock/q/me

        while read -r way lines prepare; do
            mkdir -m 777 a/d; echo old > a/d/f; setfattr -n user.note -v kept a/d/f
            eval "$prepare"
            before=$(state)
            seq $lines | $way
            seq $lines | cmp - b/d/f
            diff <(echo "$before") <(echo "$(state)")
            exec 9<&-; rm -r a/d
        done <<'END'
            mount_put  300000 chown 5:9 a/d/f; chmod 6750 a/d/f
            mount_put  9      ln a/d/f a/d/link
            mount_put  0      ln a/d/f a/d/link
            mount_put  150000 exec 9< b/d/f; flock 9
            mount_put  9      setfattr -n user.keepfs.fence -v /lock/q a/d/f
            mount_put  9      mv a/d/f a/queue; mv a/queue/f a/d
            mount_put  9      $k role a/d sequential
            mapped_put 9      chown 5:9 a/d/f; chmod 600 a/d/f
            user_put   9      chown 5:9 a/d/f; chmod 664 a/d/f
            user_put   9      chown 7:9 a/d/f; chmod 440 a/d/f
            user_put   9      chown 7:7 a/d/f; chmod 755 a/d
            remote_put 9      chown 5:9 a/d/f; chmod 6750 a/d/f
            remote_put 300000 ln a/d/f a/d/link; exec 9< b/d/f; flock 9
END

        umount mapped; mkdir -m 777 a/d; ln -s missing a/d/f
        echo old | mount_put; chgrp 9 a/d/f; chmod 4644 a/d/f
        echo new | user_put
        test "$(stat -c '%a %u %g' b/d/f)" = '644 7 9'
        ln a/d/f a/link
        seq 300000 | mount_put 2>&1 | grep 'warning.*several names.*1020 KiB'
        test "$(ls -A b/d) $(wc -l < b/d/f) $(cat b/link)" = 'f 300000 new'"#;

    sh(&cluster, script);
}

/// L10.
#[test]
fn it_fails_rather_than_lose_a_fence() {
    if !can_mount() || !is_root() {
        return;
    }
    let cluster = Cluster::start(2);
    let script = r#"trap 'echo "$way, $prepare: $BASH_COMMAND" >&2' ERR
        chmod 755 .; touch keepfs; mount --bind $k keepfs
        $k limits --at a --file-size 4MiB
        root_put() { $k file put a/d/f; }
        user_put() { setpriv --reuid 7 --regid 7 --clear-groups ./keepfs file put a/d/f; }
        mkdir mapped; (exec -a mount.keepfs $k -o uid=7,umask=022 $PWD/data/a $PWD/mapped)
        mapped_put() { $k file put mapped/d/f; }
        fence() { setfattr -n user.keepfs.fence -v /lock/q "$@"; }
        mkdir a/lock/q a/fenced; touch a/lock/q/me; fence a/fenced

        while read -r way lines outcome prepare; do
            mkdir -m 777 a/d; echo old > a/d/f
            eval "$prepare"
            seq $lines > new
            if $way < new 2> error; then
                test $outcome = replaced; cmp new b/d/f
            else
                test $outcome = refused; grep 'it has a fence' error
                test -p b/d/f || test "$(cat b/d/f)" = old
            fi
            test "$(ls -A b/d)" = f
            test $outcome = replaced || { rm b/d/f 2>&1 || :; } | grep 'No locks'
            rm -rf a/d a/link a/fenced/link
        done <<'END'
            user_put   9      refused  fence a/d/f; chown 7 a/d/f; chmod 444 a/d/f
            user_put   9      refused  fence a/d/f; chmod 600 a/d/f
            user_put   9      refused  fence a/d/f; $k role a/d --atomic
            user_put   9      refused  ln a/d/f a/fenced/link
            root_put   300000 refused  fence a/d/f
            root_put   300000 refused  fence a/d/f; ln a/d/f a/link
            root_put   300000 refused  fence a/d/f a/d
            root_put   9      refused  rm a/d/f; mkfifo a/d/f; ln a/d/f a/fenced/link
            user_put   9      replaced fence a/d; chmod 600 a/d/f
            root_put   300000 replaced fence a/d; ln a/d/f a/link
            root_put   300000 replaced fence a/d/f; $k role a/d --atomic
            mapped_put 300000 replaced :
            mapped_put 300000 refused  fence a/d/f
END
        umount mapped"#;

    sh(&cluster, script);
}

#[test]
fn it_fails_rather_than_replace_a_locked_file() {
    if !can_mount() || !is_root() {
        return;
    }
    let cluster = Cluster::start(2);
    let script = r#"trap 'echo "$way, $prepare: $BASH_COMMAND" >&2' ERR
        chmod 755 .; touch keepfs; mount --bind $k keepfs
        $k limits --at a --file-size 4MiB
        root_put() { $k file put a/d/f; }
        user_put() { setpriv --reuid 7 --regid 7 --clear-groups ./keepfs file put a/d/f; }

        while read -r way lines prepare; do
            mkdir -m 777 a/d; echo old > a/d/f
            eval "$prepare"
            seq $lines > new
            exec 9< b/d/f; flock 9
            { $way < new 2>&1 || :; } | grep 'cannot write.*it is locked'
            test "$(ls -A b/d) $(cat b/d/f)" = 'f old'

            flock -u 9; exec 9<&-
            $way < new; cmp new b/d/f
            rm -rf a/d a/link
        done <<'END'
            user_put 9      :
            user_put 9      chmod 600 a/d/f
            user_put 9      $k role a/d --atomic
            root_put 300000 :
            root_put 300000 ln a/d/f a/link
END"#;

    sh(&cluster, script);
}

#[test]
fn a_reader_finishes_the_version_that_it_began() {
    if !can_mount() {
        return;
    }
    let script = "seq 3 | $k put a/f; exec < a/f; read first; seq 10 15 | $k put a/f; cat";

    assert_eq!(sh(&Cluster::start(1), script), "2\n3\n");
}

#[test]
fn processes_with_one_pid_share_no_temporary_name() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let script = r#"mkdir a/d; workers=
        for host in a b c; do
            for round in {10..25}; do
                echo $host $round | unshare --pid --fork --mount-proc $k put $host/d/$host
                test "$(cat a/d/$host)" = "$host $round"
            done & workers+=" $!"
        done
        for worker in $workers; do wait $worker; done
        ls -A a/d"#;

    assert_eq!(sh(&Cluster::start(3), script), "a\nb\nc\n");
}
