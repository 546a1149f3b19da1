//! The C promises: consistency between hosts.

use super::HOST;
use super::{hosts, support, together};
use crate::support::cluster::op_timeout;
use crate::support::has_linux;
use crate::support::mounted::Mounted;
use keepfs::tree::Command;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// **C1** When a change returns, it is visible on every mount that is in sync: data, names, absent
/// names, attributes and listings.
#[test]
fn c1_a_change_is_visible_everywhere_when_its_call_returns() {
    let Some(hosts) = hosts("c1") else { return };
    let [a, b, c] = hosts.all();
    let listed = |host: &Path, name: &str| {
        fs::read_dir(host).unwrap().any(|entry| entry.unwrap().file_name() == name)
    };
    for round in 0..15 {
        let name = format!("f{round}");
        // Each check also fills every kernel's cache before the next change, starting with a
        // negative entry.
        for host in hosts.all() {
            assert!(!host.join(&name).exists() && !listed(host, &name));
        }
        fs::write(a.join(&name), "one").unwrap();
        for host in hosts.all() {
            assert_eq!(fs::read(host.join(&name)).unwrap(), b"one");
            assert!(listed(host, &name));
        }
        fs::write(b.join(&name), "other data").unwrap();
        for host in hosts.all() {
            assert_eq!(fs::read(host.join(&name)).unwrap(), b"other data");
            assert_eq!(fs::metadata(host.join(&name)).unwrap().len(), 10);
        }
        fs::rename(c.join(&name), c.join("moved")).unwrap();
        for host in hosts.all() {
            assert!(!host.join(&name).exists() && host.join("moved").exists());
        }
        fs::remove_file(a.join("moved")).unwrap();
        for host in hosts.all() {
            assert!(!host.join("moved").exists() && !listed(host, "moved"));
        }
    }
}

/// **C1** Changes are visible on all hosts while all of them change one directory concurrently.
#[test]
fn c1_holds_while_all_hosts_change_one_directory() {
    let Some(hosts) = hosts("c1-together").filter(|_| has_linux([6, 16])) else { return };
    let start = Instant::now();
    together(&hosts, |index, host| {
        for round in 0..40 {
            let name = format!("{index}-{round}");
            fs::write(host.join(&name), &name).unwrap();
            for other in hosts.all() {
                assert_eq!(fs::read(other.join(&name)).unwrap(), name.as_bytes());
            }
            fs::remove_file(host.join(&name)).unwrap();
            for other in hosts.all() {
                assert!(!other.join(&name).exists(), "{name} still exists in {other:?}");
            }
        }
    });
    // If hosts blocked each other, each of the 240 changes would take `visibility_timeout`.
    assert!(start.elapsed() < Duration::from_secs(60), "{:?}", start.elapsed());
}

/// **C2** The kernel serves repeated `stat`, listings and negative lookups from its cache, without
/// a request to the daemon.
#[test]
fn c2_repeated_lookups_are_served_from_the_kernel_cache() {
    if !support::can_mount() {
        return;
    }
    let cluster = HOST.mounted(1);
    let root = cluster.fresh("c2").remove(0);
    fs::write(root.join("f"), "cached").unwrap();
    let mut probe = || {
        let listed = fs::read_dir(&root).unwrap().count();
        let size = fs::metadata(root.join("f")).unwrap().len();
        (listed, size, root.join("nothing").exists())
    };
    let expected = probe();

    // A read lease may end in any one attempt.
    let cached = (0..20).find_map(|_| {
        // After a read or a listing, the kernel requests the access time once more.
        (0..3).for_each(|_| _ = probe());
        answered_by_the_kernel(&cluster, &mut probe)
    });
    assert_eq!(cached, Some(expected));
}

/// Runs `probe` while the tree is locked, so that the daemon cannot answer. Returns `None` if
/// `probe` blocks, which means that it needed the daemon.
fn answered_by_the_kernel<T: Send>(
    cluster: &Mounted,
    probe: &mut (impl FnMut() -> T + Send),
) -> Option<T> {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    let node = cluster.client(0);
    let session = node.wait_for_session().unwrap();
    std::thread::scope(|scope| {
        let tree = node.tree();
        scope.spawn(|| node.submit_and_wait(session, Command::Probe { level: 1 }));
        support::events::wait_for_writer(&tree);

        scope.spawn(move || drop(sender.send(probe())));
        let answered = receiver.recv_timeout(Duration::from_secs(3)).ok();
        drop(tree);
        answered
    })
}

/// **C3** `fsync` is a barrier: when it returns, every change committed before the call is visible
/// on this host.
#[test]
fn c3_fsync_is_a_barrier() {
    let Some(hosts) = hosts("c3") else { return };
    let writer = File::create(hosts.a.join("f")).unwrap();
    let reader = OpenOptions::new().read(true).open(hosts.b.join("f")).unwrap();
    let directory = File::open(&hosts.c).unwrap();
    for round in 1..30_u64 {
        writer.write_at(&round.to_be_bytes(), 0).unwrap();
        let committed = hosts.cluster.client(0).tree().zxid();
        reader.sync_all().unwrap();
        directory.sync_all().unwrap();
        let mut buffer = [0; 8];
        reader.read_at(&mut buffer, 0).unwrap();
        assert_eq!(u64::from_be_bytes(buffer), round);
        for index in [1, 2] {
            assert!(hosts.cluster.client(index).tree().zxid() >= committed);
        }
    }
}

/// **C1** A change is visible on an idle mount too. It is read immediately afterwards.
#[test]
fn c1_an_idle_mount_shows_the_last_write() {
    let Some(hosts) = hosts("c1-idle") else { return };
    let all = hosts.all();
    for (index, writer) in all.iter().enumerate() {
        for round in 0..8 {
            let name = format!("by-{index}-{}", round / 2);
            let file = File::create(writer.join(&name)).unwrap();
            let start = Instant::now();
            let mut last = String::new();
            for number in 0.. {
                last = format!("{round:04} {number:08}");
                file.write_at(last.as_bytes(), 0).unwrap();
                // Write until the other mounts count as idle, then read them in the middle of the
                // burst.
                if start.elapsed() > Duration::from_millis(150) {
                    break;
                }
            }
            // The readers have not cached the file in even rounds, and have in odd ones.
            for reader in all.iter().filter(|reader| *reader != writer) {
                let content = fs::read_to_string(reader.join(&name)).unwrap();
                assert_eq!(content, last, "written by host {index} in round {round}");
            }
        }
    }
}

/// **C4**, **C7** Without a quorum, `statfs` and the status answer. Names do once it is offline.
#[test]
fn c4_only_reads_of_the_tree_wait_for_a_quorum() {
    if !support::can_mount() {
        return;
    }
    let mut cluster = HOST.mounted(3);
    let directories = cluster.fresh("c4");
    fs::write(directories[0].join("f"), "x".repeat(5000)).unwrap();
    fs::write(directories[0].join("g"), "never read before").unwrap();
    cluster.stop(0);
    cluster.stop(1);
    let survivor = &directories[2];
    let start = Instant::now();
    assert!(keepfs::util::statvfs::statvfs(&cluster.root(2).join(".")).unwrap().f_blocks > 0);
    assert!(fs::read_to_string(cluster.root(2).join(".keepfs/status")).is_ok());
    assert!(start.elapsed() < op_timeout() * 2 / 3, "the reads waited {:?}", start.elapsed());

    assert_eq!(fs::metadata(survivor.join("f")).unwrap().len(), 5000);
    assert_eq!(fs::read_dir(survivor).unwrap().count(), 2);
    assert!(fs::metadata(survivor).unwrap().is_dir());
    assert!(fs::metadata(survivor.join("f")).unwrap().ino() > 15);
}
