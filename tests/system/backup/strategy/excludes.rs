//! Tests of excludes, their preview in `keepfs backup check`, and skipping the cluster's key file.

use crate::system::backup::fixture::BackupFixture;

const RUN: &str = "$k backup run web --at $a";

fn stored_files(runs: &BackupFixture, path: &str) -> String {
    runs.sh(&format!("cd $a$n/snapshots/latest/files{path} && find . -type f | sort | xargs"))
}

#[test]
fn excludes_are_previewed_and_applied_and_mistyped_ones_are_warned_of() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("touch $s/{absolute,real,x.tmp} $s/sub/{nested,absolute}; ln -s $s $s.link
        printf '%s\n' \"path = $s.link\" \"path = $s.link/sub\" 'period = 0 2 29 2 *' \
            \"exclude = $s.link/absolute\" \"exclude = $s/real\" 'exclude = ./nested' \
            'exclude = *.tmp' 'exclude = x.tmp' 'exclude = *.bak' 'exclude = tpyo' \
            > $a/backup/strategy/own
        echo own > $a$n/strategy");
    let check = runs.sh("$k backup check --at $a");
    assert_eq!(check.matches("-02-29 02:00").count(), 3, "{check}");
    assert!(check.contains("exclude ./nested matches 1: /"), "{check}");
    assert!(check.contains("exclude *.bak matches nothing"), "{check}");
    assert_eq!(runs.sh("$k backup check --json --at $a"), "[]");
    let counts = "$k backup check web --json --at $a | jq -c '[.tasks[0].excludes[].matches]'";
    assert_eq!(runs.sh(counts), "[1,1,1,1,1,0,0]");

    let report = runs.sh(RUN);
    assert!(report.contains("\nwarning = exclude `tpyo` matches nothing\n"), "{report}");
    assert_eq!(stored_files(&runs, "$s.link"), "./one ./sub/absolute ./sub/two");
}

#[test]
fn exclude_lines_have_a_wider_limit_than_exclude_files() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("mkdir $s/home{1..1000}; seq 101 > $s/patterns");
    let run_with = |lines: &str| {
        runs.sh(&format!(
            "(echo \"path = $s/home*\"; {lines}) > $a/backup/strategy/own
            echo own > $a$n/strategy; {RUN} 2>&1 && echo succeeded || true"
        ))
    };

    let report = run_with("seq -f 'exclude = *.%g' 101");
    assert!(report.ends_with("succeeded"), "{report}");

    for lines in ["seq -f 'exclude = *.%g' 1001", "echo exclude_file = $s/patterns"] {
        let report = run_with(lines);
        assert!(report.contains("exceed the limit") && !report.ends_with("succeeded"), "{report}");
    }
}

/// B30: copies of the cluster key are skipped, unless a `path` names them explicitly.
#[test]
fn the_key_file_is_stored_only_if_it_is_named() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("set -e; key=$($k status --json $a | jq -r .key); cp $key $s/key; cp $key $s/copy
        tr '[:graph:]' x < $key > $s/similar");
    let report = runs.sh(&format!("echo full path=$s > $a$n/strategy; {RUN}"));
    assert_eq!(report.matches("\nskipped key = ").count(), 2, "{report}");
    assert_eq!(stored_files(&runs, "$s"), "./one ./similar ./sub/two");
    runs.sh(&format!("echo full path=$s path=$s/key > $a$n/strategy; {RUN}"));
    assert_eq!(stored_files(&runs, "$s"), "./key ./one ./similar ./sub/two");
}
