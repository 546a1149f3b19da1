#!/bin/sh
# Runs a backup script so that its files become one snapshot, and prints the lines for a crontab.
# The script writes into MOUNT/backup/node/NAME/backup, which it finds in $KEEPFS_BACKUP_DIR. Each
# run replaces the files of the last. Give `store` the flag --add if the script rotates them itself.
#
#   examples/backup_script.sh /mnt/k/a app /usr/local/bin/nightly-backup
set -eu
[ $# = 3 ] || { echo "usage: $0 MOUNT NAME SCRIPT" >&2; exit 2; }
node=$1/backup/node/$2
script=$3

# `keepfs status` shows an alarm after a missed night.
mkdir -p "$node/backup"
[ -s "$node/strategy" ] || echo 'stream keep="daily 7, weekly 4" alarm=26h' >"$node/strategy"

# This fails, and so does the node, if the script fails or writes no file.
keepfs backup store "$node" -- "$script"

keepfs backup ls "$node"
echo PATH=/usr/local/bin:/usr/bin:/bin
echo "0 2 * * *  keepfs backup store $node -- $script"
