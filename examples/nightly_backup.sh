#!/bin/sh
# Schedules nightly backups of this host's directories, keeping 7 daily, 4 weekly and 12 monthly
# snapshots. Then runs the first backup and checks that it can be restored.
#
#   examples/nightly_backup.sh /mnt/k/a /etc /srv/app
set -eu
[ $# -ge 2 ] || { echo "usage: $0 MOUNT DIRECTORY..." >&2; exit 2; }
mount=$1
first=$2
shift
name=$(hostname)
node=$mount/backup/node/$name

# All hosts share the schedule, excludes and retention, so these go in a named strategy.
if [ ! -e "$mount/backup/strategy/nightly" ]; then
    cat >"$mount/backup/strategy/nightly" <<END
period = 1d at 02:00
jitter = 1h
exclude = *.tmp
keep = daily 7, weekly 4, monthly 12
END
fi

mkdir -p "$node"
line=nightly
for directory; do
    line="$line 'path=$directory'"
done
# The node may have other tasks, which stay.
grep -qsxF "$line" "$node/strategy" || echo "$line" >>"$node/strategy"

# Run the first backup now. If the write fails, the last line of `run` gives the reason.
echo nightly >"$node/run" || {
    tail -n 1 "$node/run"
    exit 1
}

# Restore the first directory and compare it with the original, apart from the excluded files.
back=$(mktemp -d)
trap 'rm -rf "$back"' EXIT
keepfs backup restore --at "$mount" --verify "$name:$first" "$back"
diff -r --no-dereference -x '*.tmp' "$first" "$back" && echo "$first is as it was"
