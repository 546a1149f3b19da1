//! Several hosts that operate on the same names concurrently.

use super::HOST;
use super::{hosts, together};
use crate::support::SetOnDrop;
use crate::support::system::{self, errno};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// **N2** When several hosts rename the same source, one succeeds and the others get ENOENT.
#[test]
fn n2_one_of_several_concurrent_renames_succeeds() {
    let Some(hosts) = hosts("n2-claims") else { return };
    let jobs = 60;
    fs::create_dir(hosts.a.join("jobs")).unwrap();
    (0..jobs).for_each(|job| drop(File::create(hosts.a.join(format!("jobs/{job}"))).unwrap()));
    let taken = together(&hosts, |index, host| {
        let own = host.join(format!("own{index}"));
        fs::create_dir(&own).unwrap();
        let take = |job: &i32| {
            let claimed = fs::rename(host.join(format!("jobs/{job}")), own.join(job.to_string()));
            let errno = errno(claimed);
            assert!(errno == 0 || errno == libc::ENOENT, "{errno}");
            errno == 0
        };
        (0..jobs).filter(take).collect::<Vec<i32>>()
    });
    let mut all: Vec<i32> = taken.iter().flatten().copied().collect();
    all.sort_unstable();
    assert_eq!(
        all,
        (0..jobs).collect::<Vec<_>>(),
        "each job must be claimed by exactly one host: {taken:?}"
    );
    for (index, taken) in taken.iter().enumerate() {
        assert_eq!(fs::read_dir(hosts.b.join(format!("own{index}"))).unwrap().count(), taken.len());
    }
}

/// **F5** Three hosts that each append 1,000 lines produce 3,000 intact lines.
#[test]
fn f5_concurrent_appends_stay_intact() {
    let Some(hosts) = hosts("f5-thousand") else { return };
    together(&hosts, |index, host| {
        let mut log = OpenOptions::new().append(true).create(true).open(host.join("log")).unwrap();
        // Vary the line length, so that a truncated line is detected.
        (0..1000).for_each(|line| {
            let text = format!("{index} {line} {}\n", "x".repeat(line % 97));
            log.write_all(text.as_bytes()).unwrap();
        });
    });
    let text = fs::read_to_string(hosts.c.join("log")).unwrap();
    let expected = |index: usize| {
        (0..1000).map(move |line| format!("{index} {line} {}", "x".repeat(line % 97)))
    };
    assert_eq!(text.lines().count(), 3000);
    for index in 0..3 {
        let host_lines = text.lines().filter(|line| line.starts_with(&format!("{index} ")));
        assert!(
            host_lines.eq(expected(index)),
            "the lines of host {index} must be intact and in order"
        );
    }
}

/// **N1** While `rename` replaces a file, a reader gets the complete old or new version, whatever
/// its length.
#[test]
fn n1_no_file_is_read_half_replaced() {
    let Some(hosts) = hosts("n1-halves") else { return };
    let done = AtomicBool::new(false);
    let text = |round: usize| format!("{round} ").repeat(1000 + round * 977 % 20_000);
    fs::write(hosts.a.join("f"), text(1)).unwrap();
    std::thread::scope(|scope| {
        let running = SetOnDrop(&done);
        for host in [&hosts.b, &hosts.c] {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let read = fs::read_to_string(host.join("f")).unwrap();
                    let round = read
                        .split(' ')
                        .next()
                        .unwrap()
                        .parse()
                        .expect("the file starts with a round number");
                    assert!(read == text(round), "{} bytes of round {round}", read.len());
                }
            });
        }
        for round in 2..80 {
            fs::write(hosts.a.join("new"), text(round)).unwrap();
            fs::rename(hosts.a.join("new"), hosts.a.join("f")).unwrap();
        }
        drop(running);
    });
}

/// **N1** `RENAME_EXCHANGE` swaps two directories atomically. The name always exists, and all files
/// in an opened directory have one version.
#[test]
fn n1_two_directories_are_exchanged_atomically() {
    let Some(hosts) = hosts("n1-trees") else { return };
    let files = ["a", "b", "deep/c"];
    for (tree, version) in [("live", "1"), ("next", "2")] {
        fs::create_dir_all(hosts.a.join(tree).join("deep")).unwrap();
        files.iter().for_each(|file| fs::write(hosts.a.join(tree).join(file), version).unwrap());
    }
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let running = SetOnDrop(&done);
        for host in hosts.all() {
            scope.spawn(|| {
                let mut seen = BTreeSet::new();
                while !done.load(Ordering::Relaxed) {
                    let tree = File::open(host.join("live")).expect("the name always exists");
                    let inside = PathBuf::from(format!("/proc/self/fd/{}", tree.as_raw_fd()));
                    let read = |file: &&str| fs::read_to_string(inside.join(file)).unwrap();
                    let versions: BTreeSet<String> = files.iter().map(read).collect();
                    assert_eq!(versions.len(), 1, "the directory mixes two versions");
                    seen.extend(versions);
                }
                assert_eq!(seen.len(), 2, "the reader must see both versions");
            });
        }
        for _ in 0..100 {
            let (live, next) = (hosts.b.join("live"), hosts.b.join("next"));
            system::rename(&live, &next, libc::RENAME_EXCHANGE).unwrap();
        }
        drop(running);
    });
}

/// **N1** When two hosts concurrently move two directories into each other, exactly one succeeds,
/// so no detached cycle forms.
#[test]
fn n1_concurrent_renames_create_no_cycle() {
    let Some(hosts) = hosts("n1-rings") else { return };
    let rename =
        |host: &Path, from: &str, to: &str| errno(fs::rename(host.join(from), host.join(to)));
    for round in 0..40 {
        let names = ["x", "y"].map(|name| format!("{name}{round}"));
        names.iter().for_each(|name| fs::create_dir_all(hosts.a.join(name).join("in")).unwrap());
        let [x, y] = &names;
        let outcomes = together(&hosts, |index, host| match index {
            0 => rename(host, x, &format!("{y}/in/{x}")),
            1 => rename(host, y, &format!("{x}/in/{y}")),
            _ => 0,
        });
        let errors = outcomes.iter().filter(|errno| **errno != 0).copied().collect::<Vec<_>>();
        assert!(matches!(errors[..], [libc::EINVAL | libc::ENOENT]), "{outcomes:?}");
        let exists = |path: String| hosts.c.join(path).is_dir();
        assert!(
            exists(format!("{y}/in/{x}/in")) || exists(format!("{x}/in/{y}/in")),
            "{outcomes:?}"
        );
    }
}

/// **C2** Contention between hosts disables name caching only in the contended directory. Other
/// names stay cached, so working directories keep resolving.
#[test]
fn c2_contention_in_one_directory_does_not_invalidate_others() {
    if !crate::support::can_mount() {
        return;
    }
    let cluster = HOST.mounted(2);
    let (calm, contested) = (cluster.fresh("calm"), cluster.fresh("contested"));
    let script = format!(
        "contend() {{ for at in {} {}; do (for i in $(seq 60); do
             mkdir $at/$BASHPID; rmdir $at/$BASHPID; done) & done; wait; }}
         cd {}; contend; test -d $PWD; contend & both=$!
         while kill -0 $both; do test -d $PWD; done &
         while kill -0 $both; do python3 -c 'import os; [os.getcwd() for _ in range(99999)]'; done",
        contested[0].display(),
        contested[1].display(),
        calm[0].display()
    );
    crate::support::shell::sh(&script);
}
