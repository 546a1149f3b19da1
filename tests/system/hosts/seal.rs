//! Tests of the bare directory under a mount.

use super::run_in_namespace;
use super::users::SETUP;
use crate::support::has_programs;

/// K8
#[test]
fn root_can_neither_write_nor_lock_a_file_in_the_bare_directory() {
    if !has_programs(&["chattr"]) {
        return;
    }

    let script = r#"up env
        $keepfs doctor --at k | grep -o 'is sealed'; $user ls k/lock

        ln -s $keepfs mount.keepfs; mkdir k/inner
        for point in extra k/inner; do ./mount.keepfs $PWD/data $point; umount $point; done
        flock extra/f true || echo refused; touch k/inner/f
        $keepfs stop k >&2
        touch k/f || mkdir k/d || flock k/f true || $user flock k true || echo refused

        chattr -i k; touch k/stray
        up env KEEPFS_PERSISTENT_MOUNT=true 2> log
        wait_until grep -o 'has files' log; $keepfs doctor --at k | grep -o 'has files'
        $keepfs stop k >&2

        chattr -i k; rm -r k
        up setpriv --bounding-set -linux_immutable env KEEPFS_PERSISTENT_MOUNT=true 2> log
        wait_until grep -o 'cannot be sealed' log; $keepfs doctor --at k | grep -o 'chattr +i'
    "#;
    let Some(output) = run_in_namespace(&format!("{SETUP}{script}")) else { return };
    assert_eq!(
        output,
        "is sealed\nrefused\nrefused\nhas files\nhas files\ncannot be sealed\nchattr +i\n"
    );
}

/// K8
#[test]
fn a_users_sealed_directory_can_be_mounted_again() {
    if !has_programs(&["fusermount3"]) {
        return;
    }

    let script = r#"mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse
        user='setpriv --reuid nobody --regid 65534 --clear-groups'; chown nobody home; cd home
        for flag in --persistent-mount --persistent-mount ''; do
            $user $keepfs up k --name one --data data --listen $address $flag >&2 &
            wait_until $user test -d k/lock; wait_until $user touch k/f
            $user $keepfs stop k >&2
            $user touch k/f || $user flock k true || echo refused
        done
        $user rmdir k
    "#;
    let Some(output) = run_in_namespace(&format!("{SETUP}{script}")) else { return };
    assert_eq!(output, "refused\n".repeat(3));
}
