//! Tests of what keepfs does about arguments and settings that would silently do harm.

use crate::system::hosts::run_in_namespace;

#[test]
fn a_token_leaves_the_command_line() {
    let script = r#"up env; token=$($keepfs token --at k --role observer --uses 2)
        shown() { tr '\0' '\n' < /proc/$!/cmdline | grep -A 1 keepfs-token | tr -s x | xargs; }
        $keepfs mount --state s1 --name o1 $token o >&2 &
        wait_until test -e o/lock; shown
        $keepfs lock --state s2 --name o2 --cluster=$token /f -- \
            sh -c 'touch held; until test -e done; do sleep 0.05; done' &
        wait_until test -e held; shown
        echo $token > token; grep -lsFf token /proc/[0-9]*/cmdline || true
        touch done; wait $!
    "#;
    let Some(output) = run_in_namespace(script) else { return };
    assert_eq!(output, "keepfs-token-x o\n--cluster=keepfs-token-x /f\n");
}

#[test]
fn settings_without_an_effect_are_named() {
    let script = r#"export KEEPFS_MAX_FILE_SIZE=2MiB
        up env 2> log; kill $!; wait $!
        up env KEEPFS_MAX_INODES=5000 2>> log
        wait_until grep -q max_inodes log; grep -o 'keepfs limits [^`]*' log

        mkdir etc; touch etc/keepfs.toml; mount --bind etc /etc
        for flag in '' --config=/etc/keepfs.toml; do
            $keepfs mount --state state $flag $address o 2>&1 | grep -c 'ignores /etc/' || true
        done
    "#;
    let Some(output) = run_in_namespace(script) else { return };
    assert_eq!(output, "keepfs limits --inodes 5000\n1\n0\n");
}

#[test]
fn an_undo_of_the_whole_tree_warns_if_it_brings_nothing_back() {
    let script = r#"up env; echo precious > k/f; rm k/f
        $keepfs undo -n k | grep -c warning || true
        echo later > k/log
        $keepfs undo k | grep -c warning
        $keepfs undo k/log >&2; $keepfs undo k/f >&2; cat k/f k/log
    "#;
    let Some(output) = run_in_namespace(script) else { return };
    assert_eq!(output, "0\n1\nprecious\nlater\n");
}
