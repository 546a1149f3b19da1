#!/usr/bin/env bash
# Measures how a replica's CPU time grows with its backup nodes and with a node's snapshots, and
# compares an unchanged stream with restic. Prints Markdown.
#
# Usage: benches/backup_scale.sh KEEPFS [nodes] [snapshots] [stream]
# NODES and SNAPSHOTS list the sizes, of which the first is the base. RESTIC names that program.
set -euo pipefail
export KEEPFS_NOTIFY=off
keepfs=$(realpath "$1")
parts=${*:2}
work=$(mktemp -d)
cd "$work"
daemon= nodes=mount/backup/node address=127.0.0.1:${PORT:-27100}
trap 'stop; chattr -i mount 2>/dev/null || :; rm -rf --one-file-system "$work"' EXIT

start() {
    rm -rf data key
    (umask 077; "$keepfs" key >key 2>/dev/null)
    "$keepfs" serve --config /dev/null --name a --data data --key key \
        --listen "$address" --bootstrap "a=$address" \
        --mount "$work/mount" >log 2>&1 & daemon=$!
    until touch mount/backup/strategy/nightly 2>/dev/null; do
        kill -0 $daemon || { cat log >&2; daemon=; exit 1; }
        sleep 0.2
    done
}
stop() { [ -z "$daemon" ] || { kill $daemon; wait $daemon; }; daemon=; }

# Runs a command $1 times, and prints the daemon's CPU milliseconds for each.
cost() {
    local before=$(ticks)
    for _ in $(seq "$1"); do "${@:2}" >/dev/null; done
    awk "BEGIN { printf \"%.1f\", ($(ticks) - $before) * 1000 / $(getconf CLK_TCK) / $1 }"
}
ticks() { awk '{ print $14 + $15 }' /proc/$daemon/stat; }
row() { awk "BEGIN { printf \"| $1 | %.1f | %.1f | %.2f |\n\", $2, $3, $2 / $3 }"; }
await_copies() { until [ "$(grep -c '^n[0-9].* ok' mount/backup/matrix 2>&1)" = "$1" ]; do sleep 1; done; }

nodes() {
    local count=0 base_run= base_idle= size run idle
    mkdir -p source && echo x >source/file
    echo "path=$work/source period='1d at $(date -d '12 hours' +%H:00)' keep='daily 7'" \
        >mount/backup/strategy/nightly

    for size in ${NODES:-20 200 1000}; do
        while ((count < size)); do
            mkdir $nodes/n$((++count))
            echo x >$nodes/n$count/backup
            echo nightly >$nodes/n$count/strategy
        done
        await_copies $count
        sleep 5

        idle=$(cost "${IDLE_SECONDS:-600}" sleep 1)
        run=$(cost 30 "$keepfs" backup --at mount run n$count)
        [ -n "$base_run" ] || { base_run=$run base_idle=$idle base=$size; continue; }
        row "One small backup among $size nodes, against $base" $run $base_run
        row "An idle second with $size nodes, against $base" $idle $base_idle
    done
}

snapshots() {
    local count=0 base_cost= base_idle= size one idle
    store() { date +%s%N >$nodes/n1/backup; }
    mkdir $nodes/n1

    for size in ${SNAPSHOTS:-30 1000}; do
        for (( ; count < size; count++)); do store; done
        sleep 15

        idle=$(cost "${IDLE_SECONDS:-600}" sleep 1)
        one=$(cost 50 store)
        count=$((count + 50))
        [ -n "$base_cost" ] || { base_cost=$one base_idle=$idle base=$size; continue; }
        row "One more backup after $size snapshots, against $base" $one $base_cost
        row "An idle second with $size snapshots, against $base" $idle $base_idle
    done
}

stream() {
    local TIMEFORMAT='(%U + %S) * 1000' restic=${RESTIC:-restic} theirs
    export RESTIC_PASSWORD=benchmark RESTIC_REPOSITORY=restic RESTIC_CACHE_DIR=cache
    head -c 1G /dev/urandom >stream
    mkdir $nodes/n1
    cp stream $nodes/n1/backup
    "$restic" -q init
    "$restic" -q backup --stdin <stream

    theirs=$({ time "$restic" -q backup --stdin <stream; } 2>&1)
    row "An unchanged GiB, against $("$restic" version | cut -d' ' -f1,2)" \
        "$(cost 2 cp stream $nodes/n1/backup)" "($theirs)"
}

echo '| CPU time of | ms | Base | Ratio |'
echo '|---|---|---|---|'
for part in ${parts:-nodes snapshots stream}; do start; "$part"; stop; done
