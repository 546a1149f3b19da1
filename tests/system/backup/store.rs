//! Tests of `keepfs backup store`.

use super::fixture::BackupFixture;
use crate::support::guest::ObserverProcess;

const STORE: &str = "$k backup store web --at $a";

#[test]
fn only_a_complete_stream_succeeds() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let said = runs.sh(&format!("seq 300000 | {STORE}"));
    let target = said.split(' ').find(|word| word.starts_with("web@")).expect(&said);
    runs.sh(&format!("$k backup restore --at $a {target} - | cmp - <(seq 300000)"));
    runs.sh(&format!("{STORE} --json -- echo good | jq -e '.bytes == 5 and .copies == [\"a\"]'"));

    runs.fails(&format!("{STORE} -- sh -c 'echo half; exit 3'"), "failed with exit code 3");
    runs.fails(&format!("{STORE} < /dev/null"), "the input is empty");
    assert_eq!(runs.sh("ls $a$n/snapshots | wc -l"), "2");

    runs.fails(&format!("(seq 300000; exit 4) | {STORE}"), "failed with exit code 4");
    runs.fails(&format!("seq 99 | gzip > $s/z; truncate -s 50 $s/z; {STORE} < $s/z"), "is suspect");
    assert_eq!(runs.sh("cat $a$n/backup"), "good");
}

#[test]
fn an_outsider_is_told_so_until_it_is_trusted() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let observer = ObserverProcess::start(&runs.cluster, "web8", &[]);
    let backup = format!("$k backup --at {}", observer.mount.display());
    let store = || runs.sh(&format!("{backup} store web -- echo other 2>&1; cat $a$n/backup"));
    runs.sh(&format!("{STORE} -- echo own"));

    let said = store();
    assert!(said.contains("web8 is an outsider in web") && said.ends_with("own"), "{said}");

    runs.sh("$k role $a$n --trust web7,web8");
    let said = store();
    assert!(!said.contains("outsider") && said.ends_with("other"), "{said}");

    runs.fails(&format!("{backup} schedule $s"), "with --backups");
}

/// B22.
#[test]
fn dumps_are_created_with_private_modes() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    let modes = runs.sh(&format!(
        "umask 0; mkdir $a$n.run $a$n.file; $k file create $a$n.file/backup secret >&2
         {STORE} -- echo secret >&2
         echo \"full command='echo secret'\" > $a$n.run/strategy; echo full > $a$n.run/run
         $k backup restore --at $a web $s/restored >&2
         stat -c %a $a$n{{,.run}}/{{backup,snapshots/latest/stream}} $s/restored \
              $a$n.file/backup | xargs"
    ));
    assert_eq!(modes, "600 400 600 400 600 600");
}
