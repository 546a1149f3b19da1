//! Quotas, root's reserve and the limit on locks, against an ordinary user on an observer.

use crate::support::cluster::{Cluster, quoted};
use crate::support::guest::ObserverProcess;
use crate::support::{KEEPFS, can_mount, eventually, has_programs, is_root};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A replica at `$a`, and an observer at `$o`. `user` runs a command as the owner of `home`.
struct Hosts {
    observer: ObserverProcess,
    cluster: Cluster,
}

impl Hosts {
    fn start() -> Option<Hosts> {
        if !(can_mount() && is_root() && has_programs(&["setpriv", "setfattr", "python3"])) {
            return None;
        }

        let cluster = Cluster::start(1);
        eventually("the cluster is at the latest level", TIMEOUT, || {
            cluster.replicas[0].status().is_some_and(|it| it["level"] == keepfs::tree::LEVEL)
        });
        cluster.sh("chmod 755 $a/..; mkdir $a/home; chown 1000:1000 $a/home");

        Some(Hosts { observer: ObserverProcess::start(&cluster, "o", &[]), cluster })
    }

    fn script(&self, script: &str) -> String {
        let observer = quoted(&self.observer.mount);
        format!(
            "k={KEEPFS}; o={observer}; cd /
             user() {{ setpriv --reuid 1000 --regid 1000 --clear-groups \"$@\"; }}
             {script}"
        )
    }

    fn sh(&self, script: &str) -> String {
        self.cluster.sh(&self.script(script))
    }

    fn fails(&self, script: &str, expected: &str) {
        let ran = self.cluster.try_sh(&self.script(script), TIMEOUT);
        let is_explained = ran.err.contains(expected) || ran.out.contains(expected);
        assert!(ran.code == Some(1) && is_explained, "{script}: {ran:#?}");
    }
}

/// **M8** A quota gives EDQUOT, shows in `df`, and is root's to set.
#[test]
fn m8_a_directory_has_a_quota() {
    let Some(hosts) = Hosts::start() else { return };
    let over = "Disk quota exceeded";
    hosts.sh("$k limits $a/home --size 64KiB; $k limits $o/home --inodes 3; seq 30000 > $a/large");
    assert_eq!(hosts.sh("stat -f -c '%b %c %d' $o/home"), "16 3 2");
    assert_eq!(hosts.sh("getfattr -d $a/home"), "");

    hosts.fails("user cp $o/large $o/home/f", over);
    hosts.fails("mv $a/large $a/home/", over);
    hosts.fails("user touch $o/home/{f,g,h}", over);
    hosts.fails("user mkdir $o/home/d", over);
    hosts.fails("user setfattr -n user.a -v $(printf %05000d 0) $o/home/f", "No space left");
    hosts.fails("user setfattr -x user.keepfs.quota $o/home", "not permitted");
    hosts.fails("$k limits $a/.. --size 1MiB", "not a directory in a keepfs mount");
    assert!(hosts.sh("cat $o/.keepfs/status").contains("keepfs limits DIR"));

    let shown: serde_json::Value =
        serde_json::from_str(&hosts.sh("$k limits $a/home --json")).unwrap();
    assert_eq!([&shown["bytes"], &shown["inodes"], &shown["inodes_used"]], [65_536, 3, 3]);

    let options = ["-o", "subtree=/home"];
    let subtree = ObserverProcess::start(&hosts.cluster, "subtree", &options);
    assert_eq!(hosts.sh(&format!("stat -f -c '%b %d' {}", quoted(&subtree.mount))), "16 0");

    hosts.sh("$k limits $a/home --size 0");
    hosts.fails("user setfattr -n user.a -v 1 $o/home/f", over);
    hosts.sh("$k limits $a/home --no-quota; user cp $o/large $o/home/h");
}

/// **M9** Root's backups and jobs work in a tree that a user has filled, and `status` fails.
#[test]
fn m9_root_has_a_reserve() {
    let Some(hosts) = Hosts::start() else { return };
    hosts.sh("$k limits --at $a --tree-size 1MiB; mkdir $a/backup/node/db $a/lock/deploy
              $k status $a");

    for size in [65_536, 4096, 64, 1] {
        let fill =
            format!("user dd if=/dev/zero of=$o/home/log bs={size} oflag=append conv=notrunc");
        hosts.fails(&fill, "No space left");
    }
    hosts.fails("$k status $a", "the tree is full: users have no bytes left");
    assert_eq!(hosts.sh("stat -f -c '%a %f' $a"), "0 12");

    hosts.sh("echo dump > $a/backup/node/db/backup; $k lock $o/lock/deploy -- true
              $k once job --per 1h --at $a -- true; $k limits --at $a --tree-size 2MiB; $k status $a");
}

/// **M10** A user's locks end at the host's limit, and root can still lock.
#[test]
fn m10_locks_are_limited() {
    let Some(hosts) = Hosts::start() else { return };
    let limits = hosts.sh("$k limits --at $a --inodes 1000");
    assert!(limits.contains("host locks           1024"), "{limits}");

    let hoard = r#"
import errno, fcntl, os, sys
files = [open(f"{sys.argv[1]}/home/{n}", "w") for n in range(20)]
os.seteuid(1000)
try:
    for count in range(2000):
        fcntl.lockf(files[count % 20], fcntl.LOCK_EX, 1, count)
except OSError as error:
    print(count, errno.errorcode[error.errno])
os.seteuid(0)
fcntl.lockf(files[0], fcntl.LOCK_EX, 1, 5000)"#;
    assert_eq!(hosts.sh(&format!("python3 -c '{hoard}' $o")), "973 ENOLCK");
}
