//! Common file-watching tools, triggered by changes on another host.

use super::HOST;
use crate::support::{can_mount, eventually, has_programs};
use std::fs;
use std::time::Duration;

/// Pairs of a tool and a script that uses it to copy `f` to `$out/f` on each change.
///
/// `cp` fails if the file is replaced during the copy. Another event then follows.
const TOOLS: [(&str, &str); 6] = [
    (
        "inotifywait",
        "inotifywait -qmr -e close_write,moved_to . | while read -r _; do cp f $out || :; done",
    ),
    ("tail", "tail -F f > $out/f"),
    ("entr", "echo f | entr -n -a cp f $out"),
    (
        "fswatch",
        "fswatch -l 0.1 --event Updated --event MovedTo . | while read -r _; do cp f $out || :; done",
    ),
    (
        "lsyncd",
        r#"echo "sync{default.rsync, source='$PWD', target='$out', delay=0, rsync={checksum=true}}" > $out.lua
           lsyncd -nodaemon $out.lua"#,
    ),
    (
        "incrond",
        r#"mkdir $out.system $out.users; echo "$PWD IN_CLOSE_WRITE,IN_MOVED_TO,loopable=true cp $PWD/f $out" > $out.system/t
           printf '%s\n' system_table_dir=$out.system user_table_dir=$out.users lockfile_dir=$out > $out.conf
           incrond -n -f $out.conf"#,
    ),
];

/// W1, W2: each tool notices a remote append and a remote replacement by rename.
#[test]
fn watching_programs_follow_a_file_that_another_host_writes_and_replaces() {
    if !can_mount() || !has_programs(&TOOLS.map(|(tool, _)| tool)) {
        return;
    }
    let (cluster, timeout) = (HOST.cluster(2), Duration::from_secs(30));
    for (tool, script) in TOOLS {
        let out = cluster.dir.path().join(tool);
        cluster.sh(&format!("mkdir $a/{tool} {}; echo first > $a/{tool}/f", out.display()));
        let _tool = cluster.background(&format!("cd $b/{tool}; out={}; {script}", out.display()));
        let has =
            |line: &str| fs::read_to_string(out.join("f")).is_ok_and(|text| text.contains(line));
        let change = |command: &str| cluster.sh(&format!("cd $a/{tool}; {command}"));
        eventually(&format!("{tool} is watching"), timeout, || {
            change("echo begun >> f; sleep 0.5");
            has("begun")
        });
        change("echo appended >> f");
        eventually(&format!("{tool} notices the write"), timeout, || has("appended"));
        change("echo replaced > new; mv new f");
        eventually(&format!("{tool} notices the rename"), timeout, || has("replaced"));
    }
}

/// Each server's command line, its configuration with `$1` as the response body, and its reload
/// signal.
const SERVERS: [(&str, &str, &str); 2] = [
    (
        "nginx -p $PWD -c f -e stderr",
        "daemon off; pid $out.pid; user root; events {} \
         http { access_log off; server { listen unix:$out; return 200 $1; } }",
        "HUP",
    ),
    (
        "haproxy -W -f f",
        "frontend f\n mode http\n timeout client 9s\n bind unix@$out\n \
         http-request return content-type text/plain string $1",
        "USR2",
    ),
];

/// W1, W2: `inotifywait` can reload a server when another host writes or replaces its
/// configuration.
#[test]
fn servers_are_reloaded_when_another_host_changes_their_settings() {
    if !can_mount() || !has_programs(&["nginx", "haproxy", "inotifywait", "curl"]) {
        return;
    }
    let (cluster, timeout) = (HOST.cluster(2), Duration::from_secs(30));
    for (number, (server, settings, signal)) in SERVERS.into_iter().enumerate() {
        let out = format!("out={}", cluster.dir.path().join(format!("socket{number}")).display());
        let configure = |command: &str| {
            cluster
                .sh(&format!("{out}; cd $a/{number}; say() {{ echo \"{settings}\"; }}; {command}"))
        };
        let request = format!("{out}; curl -s -m 5 --unix-socket $out http://x/");
        let answers = |word: &str| cluster.try_sh(&request, timeout).out == word;
        cluster.sh(&format!("mkdir $a/{number}"));
        configure("say first > f");
        // The event of that write may still come, and its signal would kill a server that starts.
        let _server = cluster.background(&format!(
            "cd $b/{number}; PATH=$PATH:/usr/sbin; {server} & server=$!
             until {request} > /dev/null; do sleep 0.1; done
             inotifywait -qm -e close_write,moved_to --include '/f$' . |
                 while read -r _; do kill -{signal} $server; done"
        ));
        eventually(&format!("{server} runs"), timeout, || answers("first"));
        for (word, redirection) in [("written", "> f"), ("renamed", "> new; mv new f")] {
            // Repeat the change, because a server ignores the signal while it is still reloading.
            eventually(&format!("{server} serves the {word} configuration"), timeout, || {
                configure(&format!("say {word} {redirection}; sleep 0.3"));
                answers(word)
            });
        }
    }
}
