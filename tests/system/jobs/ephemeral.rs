//! Tests of overwritten entries in `ephemeral` directories, and of the file subcommands.

use super::no_mount::RemoteHost;
use super::{run_script, three_replicas};
use crate::support::can_mount;

/// R6: overwriting an entry binds it to the new process. The entry `mark` stays bound to the old
/// process, so its removal shows that the exit was noticed.
#[test]
fn an_entry_stays_with_the_process_that_wrote_it_last() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir -p $a/registry; $k role $a/registry ephemeral --bind process
        restart() {
            rm -f $t/*
            sh -c 'echo old >$0/web; : >$0/mark; touch $t/old; exec sleep 100' $a/registry & old=$!
            soon test -e $t/old
            f=$1/registry/web sh -c "$2; touch $t/new; exec sleep 100" & soon test -e $t/new
            kill $old; soon test ! -e $c/registry/mark; sync $1/registry
            echo $(ls -A $1/registry) $(cat $c/registry/web)
            kill $!; soon test ! -e $c/registry/web; soon test ! -e $a/registry/web
        }
        restart $at 'echo new >$f'
        restart $at '/bin/echo new >>$f'
        restart $at 'echo new | $k put $f'
        restart $at 'echo new | $k file put $f'"#;
    let cluster = three_replicas();
    for at in ["$a", "$b"] {
        let output = run_script(&cluster, &format!("at={at}; {script}"));
        assert_eq!(output, "web new\nweb old new\nweb new\nweb new", "{at}");
    }
}

/// R6, R3: a child process or `touch` does not take over an entry.
#[test]
fn neither_a_helper_nor_touch_takes_an_entry_from_its_service() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $a/helped; $k role $a/helped ephemeral --bind process
        echo one >$a/helped/web; sh -c 'echo two >$0/web; : >$0/mark' $a/helped
        sed -i s/two/three/ $a/helped/web; sh -c 'touch $0/web; : >$0/other' $b/helped
        soon test ! -e $c/helped/mark -a ! -e $c/helped/other; cat $c/helped/web"#;
    assert_eq!(run_script(&three_replicas(), script), "three");
}

/// R6: overwriting an entry transfers it to the writer's session.
#[test]
fn an_entry_passes_to_the_session_that_overwrites_it() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $a/hosts; $k role $a/hosts ephemeral
        owner() { getfattr --only-values -n user.keepfs.owner $c/hosts/$1; }
        echo a >$a/hosts/web; echo b >$b/hosts/mark; test $(owner web) != $(owner mark)
        echo b >$b/hosts/web; test $(owner web) = $(owner mark)
        echo far | $k put $far /hosts/web 2>/dev/null || cat $a/hosts/web"#;
    assert_eq!(RemoteHost::new("registrar").run_script(script), "b");
}

#[test]
fn file_commands_refuse_a_path_outside_every_mount() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $t/d; echo local >$t/d/f; ln -s $t/d/f $a/leads-out; ln -s $a $t/leads-in
        cd $t/d
        for use in 'put new' 'put --new new' 'create new x' 'cat f' 'ls .' 'role . ephemeral' \
            "put $a/leads-out" "create $a/../${t##*/}/d/new"; do
            if $k $use </dev/null 2>$t/said; then echo accepted $use; fi
            grep -q 'no.* keepfs mount' $t/said
        done
        ls -A; cat f; echo in | $k put $t/leads-in/came-in; $k cat $b/came-in"#;
    assert_eq!(run_script(&three_replicas(), script), "f\nlocal\nin");
}
