//! Tests on hosts with older kernels, a restricted `/proc`, changed addresses or several mount
//! namespaces.

mod apt;
mod kernels;
mod seal;
pub mod users;

use crate::support::cluster::quoted;
use crate::support::events::WAIT_FOR_POLLS;
use crate::support::{self, KEEPFS, can_make_namespaces, can_mount, has_programs, shell};
use std::time::Duration;

/// The script prelude. `$keepfs` is the binary and `$address` is a free address. `up COMMAND...`
/// starts a single-replica cluster at `k`, wrapped in that command.
const PRELUDE: &str = r#"keepfs=$1 address=$2; export KEEPFS_RUN=$PWD/run
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
wait_until() { until "$@" 2>/dev/null; do sleep 0.05; done; }
up() {
    "$@" $keepfs up k --name one --data data --listen $address >&2 &
    wait_until grep -q '^level: *[2-9]' k/.keepfs/status
    wait_until grep -q '^session: *0x' k/.keepfs/status
}
"#;

/// Runs a script in an empty directory and a private mount namespace. Returns its output, or `None`
/// if this machine cannot run it.
pub fn run_in_namespace(script: &str) -> Option<String> {
    if !can_mount() || !can_make_namespaces() || !has_programs(&["setpriv", "flock"]) {
        return None;
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("script"), format!("{PRELUDE}{WAIT_FOR_POLLS}\n{script}"))
        .unwrap();
    let (here, address) = (quoted(dir.path()), support::free_address());
    let command = format!("cd {here}; unshare --mount bash -eu script {KEEPFS} {address}");
    let ran = shell::try_sh(&command, Duration::from_secs(120));
    assert_eq!(ran.code, Some(0), "{ran:#?}");
    Some(ran.out)
}

/// A process that `hidepid` hides keeps its locks until it exits. The daemon lacks
/// `CAP_SYS_PTRACE`, so it cannot see the script's processes.
#[test]
fn a_process_hidden_by_hidepid_counts_as_alive_until_it_exits() {
    let script = r#"mount -t proc -o hidepid=2,gid=54321 proc /proc
        blind='setpriv --bounding-set -sys_ptrace'
        $blind $keepfs up k --name one --data data --listen $address 2> log || echo "exit $?"
        # If the mount is refused before the first commit, a warning names the cause as well.
        grep '^keepfs: ' log | grep -o '(hidepid)'
        up $blind env KEEPFS_MOUNT_OPTIONS=noallow_other; daemon=$!
        $blind $keepfs doctor k/lock | grep -o 'warning .*(hidepid)' | cut -d ' ' -f 1

        exec 9> k/f; flock 9
        flock k/f echo granted 9>&- & wait_until grep -q " $! " k/.keepfs/locks
        wait_for_polls $daemon keepfs-interrupts; exec 9>&-; wait $!

        mkdir k/lock/l; mkfifo go
        bash -c 'echo $$ > k/lock/l/me; read x < go' &
        wait_until test -s k/lock/l/me
        mkdir k/lock/later; bash -c 'echo $$ > k/lock/later/me'
        wait_until test ! -e k/lock/later/me; ls k/lock/l
        echo > go; wait $!; wait_until test ! -e k/lock/l/me

        n=k/backup/node/n; mkdir $n; seq 10 > $n/backup
        wait_until sh -c "grep -ho 'hidepid hides' $n/snapshots/*/manifest"
    "#;
    let Some(output) = run_in_namespace(script) else { return };
    assert_eq!(output, "exit 1\n(hidepid)\nwarning\ngranted\nme\nhidepid hides\n");
}

#[test]
fn the_mount_helper_accepts_the_flags_that_mount_passes() {
    let script = r#"mkdir sbin m; ln -s $keepfs sbin/mount.keepfs; mount --bind sbin /sbin
        up env; echo text > k/f; ln -s f k/link; source=$PWD/data
        for flags in -sfnv '-f -f -vv' '-ft fuse.keepfs -oro -o user=me' -frw "-fN $$" \
            '-f -o nousers,noowner,nogroup,uhelper=x,helper=y,seclabel,private,x-a="b,c"'; do
            sbin/mount.keepfs $flags $source m >&2; sbin/mount.keepfs $source m $flags >&2
        done
        test ! -e m/f

        mount -n -t keepfs $source m -o defaults,_netdev,nofail,users,nosymfollow
        cat m/f; cat m/link || echo no links
        mount -o remount,symfollow m; cat m/link; umount m
        sbin/mount.keepfs -r $source m -o rw; touch m/f || echo read-only; umount m

        unshare --mount sh -c 'touch started; exec sleep 1000' & other=$!
        wait_until test -e started; there="nsenter --mount=/proc/$other/ns/mnt"
        mount -N $other -t keepfs $source $PWD/m -o ro
        test ! -e m/f; $there cat $PWD/m/f; $there touch $PWD/m/f || echo read-only
        mount -N $other -o remount,rw $PWD/m; $there touch $PWD/m/new; ls k/new
        sbin/mount.keepfs -N /dev/null $source m 2>&1 | grep -o 'not a namespace'
    "#;
    let Some(output) = run_in_namespace(script) else { return };
    let expected = "text\nno links\ntext\nread-only\ntext\nread-only\nk/new\nnot a namespace\n";
    assert_eq!(output, expected);
}
