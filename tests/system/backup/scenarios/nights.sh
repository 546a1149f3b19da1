# Helpers for routines that write into `backup` directories of `o`, whose clock they move.
. "$here/../backup/scenarios/common.sh"
. "$scenarios/oracle.sh"
first=$(date -ud 'tomorrow 00:00' +%s)
echo +0 >clock
cat >bin/shifted <<END
#!/bin/sh
export LD_PRELOAD='/usr/\$LIB/faketime/libfaketimeMT.so.1' FAKETIME_TIMESTAMP_FILE=$work/clock
export FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
TZ=UTC KEEPFS_GRACE=1h exec "\${PROGRAM:-keepfs}" "\$@"
END
chmod +x bin/shifted
RELEASE=shifted relaunch

# Sets the clock to day $1, $2 hours and $3 minutes.
set_clock() {
    local now=$((first + $1 * 86400 + $2 * 3600 + ${3:-0} * 60))
    printf '%+d\n' $((now - $(date +%s))) >clock.new && mv clock.new clock
    export DATE=$(date -ud @$now +%F) night=$1
    soon has_reached $now
}
has_reached() { echo >o/probe && (($(date -r o/probe +%s) >= $1)); }

# Makes a node with a `backup` directory for each of the names after the rule $1. Its `stream` line
# also has $settings.
directories() {
    for name in "${@:2}"; do node $name "stream keep='$1' ${settings-}"; mkdir $nodes/$name/backup; done
}
# Prunes the nodes on day $1, and again after the grace period.
prune() {
    for hour in 20 22; do
        set_clock $1 $hour
        for name in "${@:2}"; do backup prune $name >/dev/null; done
    done
}
# Prints each file that a restore of $1 gives, with its first line.
restored() {
    restore "$1"
    (cd back; for file in $(find * -type f | sort); do echo "$file=$(head -n 1 $file)"; done) | xargs
}
day() { date -ud @$((first + $1 * 86400)) +%F; }
is_ok() { has_health ok "$@"; }
has_failed() { has_health failed "$@"; }
has_health() {
    catch_up
    for name in "${@:2}"; do
        report=$(backup status $name --verbose) || :
        grep -qx "health = $1" <<<"$report" || fail "night $night: $name is not $1: $report"
    done
}
