#!/bin/sh
# Backs up a directory as a tar stream that other users cannot read. `store` returns once the
# snapshot is durable and verified on this host and its peers. Then reads the backup back, from
# another mount if one is given.
#
#   examples/backup.sh /mnt/k/a /etc           or, to read it back from b:
#   examples/backup.sh /mnt/k/a /etc /mnt/k/b
set -eu
[ $# -ge 2 ] || { echo "usage: $0 MOUNT DIRECTORY [OTHER-MOUNT]" >&2; exit 2; }
mount=$1
what=$2
other=${3:-$mount}

host=$(hostname)
mkdir -p "$mount/backup/node/$host"
keepfs backup store --at "$mount" "$host" -- tar -C / -c "${what#/}"

# shellcheck disable=SC2012
newest=$(ls -t "$mount/backup/node/$host/snapshots" | head -n 1)
echo "snapshot $newest"
tar -t <"$other/backup/node/$host/backup" | wc -l | sed 's/$/ entries, read back/'
