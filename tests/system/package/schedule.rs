//! Tests of `keepfs backup schedule`.

use super::fixture::Site;

#[test]
fn a_schedule_runs_and_keeps_the_other_lines() {
    let Some(Site { hosts: [host, observer], .. }) = &Site::new() else { return };
    host.sh(r#"keepfs init; d="it's #1 [a] keep=x"; mkdir "$d"; touch "$d"/{page,a.tmp}"#);
    for (arguments, message) in [
        ("/missing", "cannot find /missing"),
        ("/srv --period sometimes", "sometimes"),
        ("/srv --exclude $'a\\nfull command=id'", "control characters"),
        ("/srv --node ../web1", "name"),
        ("/srv --node ..", "name"),
    ] {
        host.fails(&format!("keepfs backup schedule {arguments}"), message);
    }
    host.sh("test ! -e /keep/backup/node/web1");

    let schedule = "keepfs backup schedule it*/ --period 1m --exclude '*.tmp'";
    host.sh(schedule);
    host.sh("until keepfs backup restore \"web1:$(realpath it*)\" back; do sleep 1; done");
    assert_eq!(host.sh("ls back"), "page");

    let file = "/keep/backup/node/web1/strategy";
    let before = host.sh(&format!("printf '# no line end' >> {file}; cat {file}"));
    host.sh(schedule);
    host.fails("keepfs backup schedule it*", "with other settings");
    host.sh("keepfs backup schedule ../srv");
    let added = "auto path=/srv period='1d at 02:00' keep=all";
    assert_eq!(host.sh(&format!("cat {file}")), format!("{before}\n{added}"));

    // An unknown host is an error only in a node that has something to back up.
    host.sh("cd /keep/backup/node; mkdir db; echo web2 > db/host; echo full path=/a > db/strategy");
    host.fails("keepfs backup schedule /srv --node db", "backs up the files of web2");
    // The error of another node does not concern the command.
    assert!(host.sh("keepfs backup schedule /srv").ends_with("the strategy of web1 is valid"));
    host.sh("cd /keep/backup/node; rm db/strategy; echo web1 > db/host");

    host.sh("keepfs backup schedule /opt /srv; keepfs backup schedule /srv /opt");
    host.fails("keepfs backup schedule /srv /opt --period 6h", "with other settings");
    assert_eq!(host.sh(&format!("grep -c /opt {file}")), "1");

    let token = host.sh("keepfs token --role mount");
    observer.sh(&format!("setsid -f keepfs mount --backups {token} /keep &> /var/log/keepfs"));
    observer.sh("until mkdir /keep/backup/node/web2; do sleep 0.1; done");
    observer.fails("keepfs token list", "on a replica's host");

    // A failure on an observer is in the replica's metrics until a retry has succeeded.
    let command = "test -e /retry && until test -e /done; do touch /began; sleep 0.1; done && date";
    host.sh(&format!("echo \"full command='{command}'\" > /keep/backup/node/web2/strategy"));
    let gauge = |value| format!("grep 'failing{{node=\"web2\"}} {value}' /keep/.keepfs/metrics");
    let has_failed = "grep 'exit code 1' /keep/backup/node/web2/run";
    host.sh(&format!("until {has_failed}; do keepfs backup run web2 || sleep 1; done"));
    host.sh(&format!("until {}; do sleep 0.1; done", gauge(1)));
    observer.sh("touch /retry");
    host.sh("setsid -f keepfs backup run web2 &> run.log");
    observer.sh("until test -e /began; do sleep 0.1; done");
    host.sh("until grep 'state = running' /keep/backup/node/web2/status; do sleep 0.1; done");
    host.sh(&gauge(1));
    observer.sh("touch /done");
    host.sh(&format!("until {}; do sleep 0.1; done", gauge(0)));
}
