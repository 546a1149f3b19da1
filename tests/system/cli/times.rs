//! Tests that every command reads a time as its user means it.

use crate::support::cluster::{Cluster, quoted};
use crate::support::{KEEPFS, can_mount};
use std::time::Duration;

/// The commands run in a zone in which it is early afternoon, and which is not the daemon's.
const SCRIPT: &str = r#"
    trap 'echo "failed: $BASH_COMMAND" >&2' ERR
    fails() { ! out=$("${@:2}" 2>&1) && [[ $out == *"$1"* ]] || { echo "${*:2}: $out" >&2; false; }; }
    next_second() { local now=$EPOCHSECONDS; until ((EPOCHSECONDS > now)); do sleep 0.1; done; }
    hour=$(date -u +%-H); export TZ=LOC$((hour == 14 ? -1 : hour - 14))

    mkdir $a/backup/node/db; echo good | tee $a/conf > $a/backup/node/db/backup; next_second
    next_second; echo > $a/mark; then=$EPOCHSECONDS; next_second
    next_second; echo bad | tee $a/conf > $a/backup/node/db/backup

    printed=$($k history $a/mark | head -1 | cut -d' ' -f1)
    for when in "$(date -d @$then +%T)" "$(date -d @$then)" "$(date -ud @$then)" @$then \
        "$(date -Rd @$then)" "$(date -d @$then '+%F %T')" "$printed" "${printed%.*}"; do
        $k undo $a/conf --to "$when" > /dev/null 2> said; test $(cat $a/conf) = good
        grep -q "means $(date -d @$then +%FT%H)" said; echo bad > $a/conf

        test $($k backup restore --at $a "db@$when:/backup" - 2> said) = good
        grep -q "means $(date -d @$then +%FT%H)" said
    done
    test $($k backup restore --at $a db@today -) = bad

    fails 'has not come yet' $k undo $a/conf --to 23:59
    fails 'has not come yet' $k backup restore --at $a db@23:59:00:/backup -
    fails 'leading zeros' $k undo $a/conf --to 0016
    TZ=Europe/Berlni fails 'unknown time zone' $k undo $a/conf --to 00:00
    TZ=Europe/Berlni fails 'unknown time zone' $k backup restore --at $a db@today -
    fails 'its oldest is' $k backup restore --at $a db@yesterday -
    first=$($k backup list --at $a db | grep -oEm1 '[0-9T-]+Z-[0-9a-f]{8}')
    in_utc=$(sed -E 's/T(..)-(..)-(..).*/ \1:\2:\3/' <<< $first)
    fails 'is ambiguous' $k backup restore --at $a "db@$in_utc" -
    test $($k backup restore --at $a "db@${in_utc}Z" -) = good

    $k backup hold --at $a db@@$then | grep -q "$first is held"
    fails "the newest before it is $first" $k backup hold --release --at $a db@$(date -d @$then +%T)
    fails "the newest before it is $first" $k backup forget --at $a db@@$then
"#;

#[test]
fn a_time_means_the_same_to_undo_and_to_a_restore() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);

    let script = format!("cd {}; k={KEEPFS}\n{SCRIPT}", quoted(cluster.dir.path()));
    let ran = cluster.try_sh(&script, Duration::from_secs(180));

    assert_eq!(ran.code, Some(0), "{}\n{}", ran.out, ran.err);
}
