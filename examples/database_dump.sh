#!/bin/sh
# Schedules a nightly database dump, and checks now that a dump can be loaded. DUMP writes a dump to
# standard output. LOAD reads one from standard input and fails if it is invalid.
#
#   examples/database_dump.sh /mnt/k/a app 'pg_dump app' 'psql -q -1 -v ON_ERROR_STOP=1 scratch'
set -eu
[ $# -ge 4 ] || { echo "usage: $0 MOUNT NAME DUMP LOAD" >&2; exit 2; }
mount=$1
name=$2
dump=$3
load=$4
node=$mount/backup/node/$name

# A named strategy gives each command its own line, which avoids quoting. `keepfs status` shows an
# alarm after a missed night. Every Sunday, a restore test loads the newest dump.
cat >"$mount/backup/strategy/$name" <<END
command = $dump
period = 1d at 02:00
jitter = 30m
keep = daily 7, weekly 4, monthly 12
alarm = 26h
drill = 1w at sun 05:00
check = $load
END
mkdir -p "$node"
grep -qsxF "$name" "$node/strategy" || echo "$name" >>"$node/strategy"

# Run the first backup now. It fails if the dump command fails, even after partial output.
echo "$name" >"$node/run" || {
    tail -n 1 "$node/run"
    exit 1
}
sh -c "$load" <"$node/backup"
echo "$name can be loaded"
