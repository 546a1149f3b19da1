#!/bin/sh
# Restarts a service on one host after the other: start this on all of them at once. If it fails or is
# killed on one, the others leave theirs alone, until somebody has looked and emptied the file,
# which says where.
#
#   examples/rolling_restart.sh /keep/restart-web sh -c 'systemctl restart web && curl -fs localhost'
file=$1
shift
# shellcheck disable=SC2016
exec keepfs lock "$file" -- sh -c 'test ! -s "$KEEPFS_LOCK" || exit 1
    hostname >"$KEEPFS_LOCK" && "$@" && truncate -s 0 "$KEEPFS_LOCK" || exit 1' restart "$@"
