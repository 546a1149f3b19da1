//! Tests of `keepfs backup schedule`.

use super::fixture::Site;

#[test]
fn a_schedule_runs_and_keeps_the_other_lines() {
    let Some(Site { hosts: [host], .. }) = &Site::new() else { return };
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

    host.sh("mkdir /keep/backup/node/db; echo web2 > /keep/backup/node/db/host");
    host.fails("keepfs backup schedule /srv --node db", "backs up the files of web2");
}
