//! Tests of what a daemon does about arguments and settings that would silently do harm.

use crate::hosts::run_in_namespace;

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
