//! Tests of what a mount and a backup do to znodes with ACLs.

use crate::support::zookeeper::{has_kazoo, kazoo, start_cluster};
use crate::support::{can_mount, is_root};

#[test]
fn an_acl_is_not_bypassed_or_silently_dropped() {
    if !can_mount() || !is_root() || !has_kazoo() {
        return;
    }
    let cluster = start_cluster(1);
    let code = "from kazoo.security import make_digest_acl
zk.create('/app/open', makepath=True)
zk.create('/app/secret', acl=[make_digest_acl('app', 'word', all=True)])";
    kazoo(cluster.zookeeper(0), code);

    let refusal = cluster.sh("cd $a/zk/app; touch one two
        user='setpriv --reuid 4711 --regid 4711 --clear-groups'
        $user mv -f one secret 2>&1 || true
        $user mv -f one open; mv two secret");
    assert!(refusal.contains("not permitted"), "{refusal}");

    let run = "mkdir -p $a/backup/node/n; cd $a/backup/node/n; echo full path=$a/zk > strategy
        echo full > run; cat run";
    assert!(cluster.sh(run).contains("warning = the ACLs of znodes are not stored"));

    cluster.sh("! sed -i.bak s/a/b/ $a/zk/app/secret");
    cluster.replicas[0].wait_for_log("refused to move the znode /zk/app/secret");
    cluster.sh("rm $a/zk/app/secret");
    assert!(!cluster.sh(run).contains("ACLs"));
}
