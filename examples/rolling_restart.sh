#!/bin/sh
# Restarts a service on one host at a time. Start this on all hosts at once. If a restart fails or
# is killed, the lock file keeps that host's name, and other hosts refuse to restart until an
# operator empties the file.
#
#   examples/rolling_restart.sh /keep/restart-web sh -c 'systemctl restart web && curl -fs localhost'
[ $# -ge 2 ] || { echo "usage: $0 FILE COMMAND..." >&2; exit 2; }
file=$1
shift
# Without -o, a daemon that the command starts would keep the lock.
# shellcheck disable=SC2016
exec keepfs lock "$file" -o -- sh -c 'test ! -s "$KEEPFS_LOCK" || exit 1
    hostname >"$KEEPFS_LOCK" && "$@" && truncate -s 0 "$KEEPFS_LOCK" || exit 1' restart "$@"
