# Helpers for routines that write into `backup` directories of `o`, whose clock they move.
. "$here/../backup/scenarios/common.sh"
first=$(date -ud 'tomorrow 00:00' +%s)
echo +0 >clock
cat >bin/shifted <<EOF
#!/bin/sh
export LD_PRELOAD='/usr/\$LIB/faketime/libfaketimeMT.so.1' FAKETIME_TIMESTAMP_FILE=$work/clock
export FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
TZ=UTC KEEPFS_GRACE=1h exec "\${PROGRAM:-keepfs}" "\$@"
EOF
chmod +x bin/shifted
RELEASE=shifted relaunch

# Sets the clock to day $1, $2 hours and $3 minutes.
set_clock() {
    local now=$((first + $1 * 86400 + $2 * 3600 + ${3:-0} * 60))
    printf '%+d\n' $((now - $(date +%s))) >clock.new && mv clock.new clock
    export DATE=$(date -ud @$now +%F) DAY=$(date -ud @$now +%a) night=$1
    soon has_reached $now
}
has_reached() { echo >o/probe && (($(date -r o/probe +%s) >= $1)); }

# Makes a node with a `backup` directory for each of the names after the rule $1.
directories() {
    for name in "${@:2}"; do node $name "stream keep='$1'"; mkdir $nodes/$name/backup; done
}
# Prints the night, and then $1 KiB.
dump() { echo $night; head -c $(($1 * 1024)) /dev/urandom; }
broken() { dump 50; sleep 1; false; }
# A pause that is long enough for a snapshot.
pause() { soon is_stored; }
is_stored() { [ -z "$(find "$directory" -type f)" ]; }
export -f dump broken pause is_stored soon fail

# Takes pairs of a node and a script. Runs each in that node's `backup`, detached as by cron.
cron() {
    local jobs=
    while (($#)); do
        directory=$work/$nodes/$1/backup setsid -w bash -c "cd \$directory; $2; pause" & jobs+=" $!"
        shift 2
    done
    for job in $jobs; do wait $job; done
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
    rm -rf back
    backup restore "$1" back >restore.out 2>&1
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
