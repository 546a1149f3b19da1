#!/bin/sh
# Shows how a directory changed between a node's last two backups. Runs on any host.
#
#   examples/what_changed.sh /mnt/k/a web1 /etc
set -eu
[ $# -ge 3 ] || { echo "usage: $0 MOUNT NODE DIRECTORY" >&2; exit 2; }
snapshots=$1/backup/node/$2/snapshots
directory=$3

# Snapshot names begin with a timestamp, so they sort by age. Those of other tasks lack the directory.
set -- "$snapshots"/*/files"$directory"
[ $# -ge 2 ] || { echo "fewer than two snapshots have $directory" >&2; exit 1; }
shift $(($# - 2))

before=${1#"$snapshots"/}
echo "since ${before%%/*}:"
diff -r --no-dereference "$1" "$2" || [ $? = 1 ]
