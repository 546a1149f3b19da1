//! Locks where a part of the tree is mounted, and in containers.

use super::support::can_mount;
use super::support::guest::Guest;
use super::{play, shared};

/// L10 and P1.
#[test]
fn the_path_of_a_fence_begins_at_the_root_of_the_mount() {
    if !can_mount() {
        return;
    }
    let cluster = shared();
    cluster.sh("mkdir $a/yard; touch $a/gate $a/yard/gate $a/yard/f");
    let _guest = Guest::start(&cluster, "yard", &["-o", "subtree=/yard"]);
    let script = "cd $a/../yard; setfattr -n user.keepfs.fence -v /gate f
        flock gate sh -c 'echo x >f'
        for f in f $a/yard/f; do getfattr --only-values -n user.keepfs.fence $f; echo; done
        setfattr -n user.keepfs.fence -v /gate $a/yard/f; ! getfattr -n user.keepfs.fence f";
    assert_eq!(play(&cluster, script), "/gate\n/yard/gate");
}
