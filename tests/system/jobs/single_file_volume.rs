//! Tests of files that are replaced or removed while a bind mount refers to them.

use super::run_script;
use crate::support::cluster::Cluster;
use crate::support::{can_make_namespaces, can_mount};

/// N9: the volumes are in another mount namespace. The other replaced files are freed, which also
/// shows that the release of the volumes' files was due.
#[test]
fn a_bind_mounted_file_stays_readable_and_is_freed_with_its_mount() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let mut cluster = Cluster::start(2);
    cluster.add_observer(None, Vec::new());

    let script = r#"cd $t; mkdir $a/d; touch 1 2 3 4; for i in 1 2 3 4; do echo old$i >$a/d/$i; done
        orphans() { soon grep -x "keepfs_tree_orphans $1" $a/.keepfs/metrics; }
        unshare --mount sh -ec 'mount --bind $a/d/1 1; mount --bind $b/d/2 2; mount --bind $c/d/3 3
            mount --bind $b/d/4 4; touch up; exec sleep 100' & container=$!
        soon test -e up; sed -i s/old/new/ $a/d/[123]; rm $a/d/4
        for i in $(seq 10); do cat {$a,$b,$c}/d/1 >/dev/null; sed -i s/x/y/ $a/d/1; done
        orphans 4; echo $(nsenter --mount --target $container cat $t/[1-4]) $(cat $b/d/*)
        kill $container; orphans 0"#;
    assert_eq!(run_script(&cluster, script), "old1 old2 old3 old4 new1 new2 new3");
}
