//! Runs `docs/getting-started.md` on three hosts with a fresh package.

use super::fixture::{Site, TIMEOUT, join_line};
use crate::support::eventually;
use crate::support::transcript::matches;

const PAGE: &str = include_str!("../../../docs/getting-started.md");

pub fn follow<const N: usize>(site: &Site<N>) {
    let blocks: Vec<&str> = PAGE.split("```").skip(1).step_by(2).collect();
    assert_eq!(blocks.len(), 5);
    let mut printed: Option<String> = None;
    for block in blocks {
        let (typed, shown) = block.strip_prefix("console\n").unwrap().split_once('\n').unwrap();
        let (name, command) = typed.split_once("# ").unwrap();
        let host = site.host(name).unwrap();
        let pasted = printed.as_deref().filter(|line| matches(command, line));
        let output = host.sh(pasted.unwrap_or(command));
        assert!(matches(shown.trim_end(), &output), "{typed}\n{output}");
        printed = printed.or(join_line(&output));
    }
}

#[test]
fn five_commands_give_three_replicas_a_lock_and_a_backup() {
    let Some(site) = Site::<3>::new() else { return };
    follow(&site);

    let [web1, web2, web3] = &site.hosts;
    assert_eq!(web3.sh("keepfs member list | grep -c voter"), "3");
    assert!(web3.sh("keepfs console login").contains("http://127.0.0.1:7480/"));
    web2.sh("setsid -f keepfs lock /keep/job.lck -- sh -c 'touch held; sleep 1000' &> job.log
        until [ -e held ]; do sleep 0.1; done");
    assert_eq!(web3.sh("flock -n -E 75 /keep/job.lck true || echo $?"), "75");

    web1.sh("keepfs backup run web1");
    eventually("each replica has the backup", TIMEOUT, || {
        web3.sh("keepfs backup matrix > /dev/null || echo incomplete").is_empty()
    });
    web1.stop_daemon();
    web3.sh("keepfs backup restore web1:/etc /tmp/etc");
    assert_eq!(web3.sh("cat /tmp/etc/keepfs.toml"), web1.sh("cat /etc/keepfs.toml"));
    web3.sh("until echo still writable > /keep/file; do sleep 1; done");
    web3.sh("until keepfs init | grep 'Warning: web1 does not answer'; do sleep 1; done");
}
