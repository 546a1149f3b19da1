//! Tests of daemons and commands that run without root.

use super::run_in_namespace;
use crate::support::has_programs;

/// Hides this host's other daemons, and sets `$user` to a wrapper that drops root. That user may
/// run `$keepfs` and write to `home`.
pub const SETUP: &str = r#"grep -w fuse.keepfs /proc/mounts | cut -d ' ' -f 2 | xargs -r umount -lnci
    mount -t tmpfs -o mode=755 none /run; unset KEEPFS_RUN XDG_RUNTIME_DIR
    chmod 755 .; install $keepfs .; keepfs=$PWD/keepfs; install -d -o 4711 home
    user='setpriv --reuid 4711 --regid 4711 --clear-groups'
"#;

/// Starts a daemon as root, and checks that each command tells a user that it needs root.
fn assert_needs_root(start: &str, commands: &[&str]) {
    let run = |command| format!("echo $($user $keepfs {command} 2>&1)\n");
    let runs: String = commands.iter().map(run).collect();
    let Some(output) = run_in_namespace(&format!("{SETUP}{start}\n{runs}")) else { return };

    assert_eq!(output.lines().count(), commands.len(), "{output}");
    for (command, answer) in commands.iter().zip(output.lines()) {
        let causes = ["belongs to another user", "only root", "but a daemon runs"];
        assert!(causes.iter().any(|cause| answer.contains(cause)), "{command}: {answer}");
    }
}

#[test]
fn a_user_is_told_that_the_daemon_of_a_mount_needs_root() {
    let commands = [
        "locks",
        "limits --inodes 5000",
        "member transfer one",
        "token",
        "backup status",
        "locks --at k",
    ];
    let start = "up env KEEPFS_RUN=$PWD/run
        $user $keepfs sessions | grep -w one >&2
        $user $keepfs member list | grep voter >&2
        $user $keepfs limits | grep inodes >&2";
    assert_needs_root(start, &commands);
}

#[test]
fn a_user_is_told_that_a_daemon_without_a_mount_needs_root() {
    let start = "$keepfs key > key
        $keepfs serve --name one --data data --key key --listen $address --bootstrap one=$address &
        wait_until $keepfs status one >&2
        wait_until sh -c '! ls /run/keepfs/*.starting'";
    let commands = [
        "status",
        "status one",
        "status data",
        "doctor",
        "sessions",
        "ls --at one x",
        "ls --at data x",
        "elect job -- true",
    ];
    assert_needs_root(&format!("{{ {start}; }} >&2"), &commands);
}

/// Before Linux 6.4, such a daemon can read its auxiliary vector neither with `prctl` nor in
/// `/proc`. The metric needs the page size, which is in that vector.
#[test]
fn a_users_daemon_measures_its_memory_before_linux_6_4() {
    if !has_programs(&["cc", "curl"]) {
        return;
    }

    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/hosts/old_kernel.c");
    let http = crate::support::free_address();
    let script = format!(
        "{SETUP}cc -shared -fPIC -o old.so '{source}'; cd home; $keepfs key > key; chown 4711 key
        WITHOUT=auxv LD_PRELOAD=../old.so env -u LD_PRELOAD $user $keepfs serve --name one \
            --data data --key key --listen $address --bootstrap one=$address --http {http} >&2 &
        until curl -s --noproxy '*' {http}/metrics | grep '^[a-z_]*resident[a-z_]* [1-9]'; do
            kill -0 $!; sleep 0.05
        done"
    );
    run_in_namespace(&script);
}

/// Kubernetes gives a volume to root and the pod's `fsGroup`, and widens all modes at each start.
#[test]
fn a_key_and_a_data_directory_may_be_shared_through_a_group() {
    let script = r#"$keepfs key > key; chgrp 4711 key; chmod 440 key; install -d -g 4711 -m 2775 data
        serve="$user $keepfs serve --name one --data data --listen $address --bootstrap one=$address"
        start() {
            $serve "$@" >&2 &
            until $user $keepfs status data >&2; do kill -0 $!; sleep 0.05; done
        }

        start --key key
        $user $keepfs doctor --at data | grep -c 'its mode is' || true
        kill $!; wait $!

        install -o 4711 -m 600 key data/key; chmod -R g+rwX data
        start; stat -c %a data data/identity data/key
        kill $!; wait $!

        chmod g+w key; $serve --key key 2>&1 | grep -o 'chmod 600'
        chmod o+w data; $serve 2>&1 | grep -o 'chmod o-w'
    "#;
    let Some(output) = run_in_namespace(&format!("{SETUP}{script}")) else { return };
    assert_eq!(output, "0\n2775\n600\n600\nchmod 600\nchmod o-w\n");
}
